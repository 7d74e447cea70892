package main

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/synadia-io/orbit.go/jetstreamext"
)

// These variables make this program run as a NATS server. They give its port, its directory, and whether it syncs every
// write.
const (
	natsEnv       = "PEERS_NATS_PORT"
	natsDirEnv    = "PEERS_NATS_DIR"
	natsSyncEnv   = "PEERS_NATS_SYNC"
	natsTLSEnv    = "PEERS_NATS_TLS"    // the file with the certificate and key; empty for no TLS
	natsRoutesEnv = "PEERS_NATS_ROUTES" // a cluster's route URLs, its own first; empty for one server
)

// serveNATS runs a NATS server until SIGTERM.
func serveNATS(port string) error {
	o := &server.Options{Host: "127.0.0.1", JetStream: true, StoreDir: os.Getenv(natsDirEnv), NoSigs: true}
	if _, err := fmt.Sscan(port, &o.Port); err != nil {
		return err
	}
	if os.Getenv(natsSyncEnv) != "" {
		o.SyncAlways = true // "sync_interval: always"
	}
	if file := os.Getenv(natsTLSEnv); file != "" {
		pair, err := tls.LoadX509KeyPair(file, file)
		if err != nil {
			return err
		}
		o.TLS, o.TLSConfig = true, &tls.Config{Certificates: []tls.Certificate{pair}}
	}
	if routes := os.Getenv(natsRoutesEnv); routes != "" {
		o.Routes = server.RoutesFromStr(routes)
		o.ServerName, o.Cluster = "127.0.0.1:"+port, server.ClusterOpts{Name: "peers", Host: "127.0.0.1"}
		if _, err := fmt.Sscan(o.Routes[0].Port(), &o.Cluster.Port); err != nil {
			return err
		}
	}
	s, err := server.NewServer(o)
	if err != nil {
		return err
	}
	s.Start()
	stop := make(chan os.Signal, 1)
	signal.Notify(stop, syscall.SIGTERM)
	<-stop
	s.Shutdown()
	s.WaitForShutdown()
	return nil
}

const (
	natsAsync   = "async publish"
	natsFast    = "fast batch"
	natsAtomic  = "atomic batch"
	natsFetch   = "fetch"
	natsConsume = "consume"
)

type natsPeer struct{}

func (natsPeer) name() string    { return "NATS JetStream" }
func (natsPeer) missing() string { return "" }
func (natsPeer) version() string {
	return "nats-server " + server.VERSION + ", nats.go " + nats.Version
}

func (natsPeer) warms() bool { return false }

func (natsPeer) install(context.Context) error { return nil }

func (natsPeer) durability(flushed bool) string {
	if flushed {
		return "before the answer"
	}
	return "every 2 min"
}

func (natsPeer) ways(w workload) []string {
	switch {
	case w.callers > 0 && w.takes:
		return []string{"Consume"}
	case w.callers > 0:
		return []string{"Publish"}
	case w.takes && w.sends && w.flushed:
		return []string{natsAsync + ", " + natsConsume, natsAtomic + ", " + natsConsume}
	case w.takes && w.sends:
		return []string{natsAsync + ", " + natsConsume}
	case w.takes:
		return append(w.inBatches(natsFetch, postWindow), natsConsume)
	case w.single:
		return []string{"publish"}
	case w.flushed: // a single server flushes each message separately, except in an atomic batch
		return []string{natsAsync, natsFast, natsAtomic}
	}
	return []string{natsAsync, natsFast}
}

func (natsPeer) start(ctx context.Context, dir string, flushed bool) (broker, error) {
	r, err := startNATS(ctx, dir, flushed, "")
	if err != nil {
		return nil, err
	}
	return r, nil
}

func startNATS(ctx context.Context, dir string, flushed bool, routes string) (*natsRunning, error) {
	addr, port, err := freeAddr()
	if err != nil {
		return nil, err
	}
	program, err := os.Executable()
	if err != nil {
		return nil, err
	}
	env := []string{fmt.Sprintf("%s=%d", natsEnv, port), natsDirEnv + "=" + dir, natsRoutesEnv + "=" + routes}
	if flushed {
		env = append(env, natsSyncEnv+"=1")
	}
	env = append(env, natsTLSEnv+"="+tlsSetup.file)
	p, err := launch(ctx, addr, env, program)
	if err != nil {
		return nil, err
	}
	return &natsRunning{p, addr, 1, flushed}, nil
}

func natsConnect(addr string, options ...nats.Option) (*nats.Conn, error) {
	if tlsSetup.client != nil {
		options = append(options, nats.Secure(tlsSetup.client))
	}
	return nats.Connect("nats://"+addr, options...)
}

type natsRunning struct {
	*process
	addr     string
	replicas int
	flushed  bool
}

// storesBatchesAsSingles lets batches fill a singly sent backlog. A stream is one sequence with a record for each
// message however it is sent, and a flush for each message would make a run take minutes.
func (*natsRunning) storesBatchesAsSingles() {}

// natsCacheExpiry is a little longer than the 10 s for which the server keeps an unused block of a stream in its heap.
const natsCacheExpiry = 11 * time.Second

func (*natsRunning) emptyOwnCache(ctx context.Context) error { return sleep(ctx, natsCacheExpiry) }

func (r *natsRunning) dial() (*nats.Conn, jetstream.JetStream, error) {
	nc, err := natsConnect(r.addr, nats.NoReconnect())
	if err != nil {
		return nil, nil, err
	}
	js, err := jetstream.New(nc, jetstream.WithPublishAsyncMaxPending(postWindow))
	return nc, js, err
}

func (r *natsRunning) prepare(ctx context.Context, queue string) error {
	nc, js, err := r.dial()
	if err != nil {
		return err
	}
	defer nc.Close()
	stream, err := js.CreateStream(ctx, jetstream.StreamConfig{
		Name: queue, Subjects: []string{queue}, Storage: jetstream.FileStorage, AllowBatchPublish: true,
		AllowAtomicPublish: true, Replicas: r.replicas,
	})
	if err != nil {
		return err
	}
	_, err = stream.CreateConsumer(ctx, jetstream.ConsumerConfig{
		Durable: natsWorkers, AckPolicy: jetstream.AckExplicitPolicy, MaxAckPending: 64 << 10, AckWait: 5 * time.Minute,
	})
	return err
}

const natsWorkers = "workers"

func (r *natsRunning) left(ctx context.Context, queue string) (int64, bool, error) {
	nc, js, err := r.dial()
	if err != nil {
		return 0, true, err
	}
	defer nc.Close()
	c, err := js.Consumer(ctx, queue, natsWorkers)
	if err != nil {
		return 0, true, err
	}
	i := c.CachedInfo()
	return int64(i.NumPending) + int64(i.NumAckPending), true, nil
}

type natsProducer struct {
	nc    *nats.Conn
	js    jetstream.JetStream
	queue string
	way   string
	fast  jetstreamext.FastPublisher
	async []jetstream.PubAckFuture
	batch []*nats.Msg // the next atomic batch
}

func (r *natsRunning) producer(_ context.Context, queue, way string) (producer, error) {
	nc, js, err := r.dial()
	if err != nil {
		return nil, err
	}
	way, _, _ = strings.Cut(way, ", ")
	if r.flushed && way != natsAsync && way != natsFast { // this also fills the queue for the consuming ways
		way = natsAtomic
	}
	return &natsProducer{nc: nc, js: js, queue: queue, way: way}, nil
}

func (p *natsProducer) post(bodies [][]byte) error {
	if p.way == natsAtomic {
		return p.postAtomic(bodies)
	}
	for _, b := range bodies {
		if p.way == natsFast {
			if err := p.add(b); err != nil {
				return err
			}
			continue
		}
		for {
			f, err := p.js.PublishAsync(p.queue, b)
			if errors.Is(err, jetstream.ErrTooManyStalledMsgs) {
				continue
			}
			if err != nil {
				return err
			}
			p.async = append(p.async, f)
			break
		}
	}
	return p.reap(len(p.async) - postWindow)
}

// postAtomic sends a whole window as one batch, because each batch costs the server several flushes.
func (p *natsProducer) postAtomic(bodies [][]byte) error {
	for _, b := range bodies {
		p.batch = append(p.batch, &nats.Msg{Subject: p.queue, Data: b})
	}
	if len(p.batch) < postWindow {
		return nil
	}
	return p.flush()
}

// reap waits for the outcomes of the oldest n messages, if that is at least a batch.
func (p *natsProducer) reap(n int) error {
	if n < postBatch {
		return nil
	}
	for _, f := range p.async[:n] {
		select {
		case <-f.Ok():
		case err := <-f.Err():
			return err
		}
	}
	p.async = append(p.async[:0], p.async[n:]...)
	return nil
}

// add adds a message to the fast batch, whose flow control allows two windows of 256 messages in flight.
func (p *natsProducer) add(b []byte) (err error) {
	if p.fast == nil {
		p.fast, err = jetstreamext.NewFastPublisher(p.js, jetstreamext.FastPublishFlowControl{Flow: postWindow / 2, MaxOutstandingAcks: 2})
		if err != nil {
			return err
		}
	}
	_, err = p.fast.Add(p.queue, b)
	return err
}

func (p *natsProducer) flush() error {
	if len(p.batch) > 0 {
		_, err := jetstreamext.PublishMsgBatch(context.Background(), p.js, p.batch)
		p.batch = p.batch[:0]
		return err
	}
	if p.fast != nil {
		_, err := p.fast.Close(context.Background())
		p.fast = nil
		return err
	}
	for _, f := range p.async {
		select {
		case <-f.Ok():
		case err := <-f.Err():
			return err
		}
	}
	p.async = p.async[:0]
	return nil
}

func (p *natsProducer) one(body []byte) error {
	_, err := p.js.Publish(context.Background(), p.queue, body)
	return err
}

func (p *natsProducer) close() { p.nc.Close() }

type natsConsumer struct {
	nc  *nats.Conn
	c   jetstream.Consumer
	way string
}

func (r *natsRunning) consumer(ctx context.Context, queue, way string) (consumer, error) {
	nc, js, err := r.dial()
	if err != nil {
		return nil, err
	}
	c, err := js.Consumer(ctx, queue, natsWorkers)
	if err != nil {
		nc.Close()
		return nil, err
	}
	return &natsConsumer{nc, c, way}, nil
}

func (c *natsConsumer) drain(ctx context.Context, take func([]byte)) error {
	var err error
	if strings.HasPrefix(c.way, natsFetch) {
		err = c.fetch(ctx, take)
	} else {
		err = consumeUntil(ctx, c.c, take, jetstream.PullMaxMessages(postWindow))
	}
	return errors.Join(err, c.nc.Flush()) // acks get no answer; Flush waits until the server has read them
}

func (c *natsConsumer) fetch(ctx context.Context, take func([]byte)) error {
	for ctx.Err() == nil {
		batch, err := c.c.Fetch(batchOf(c.way, takeBatch), jetstream.FetchMaxWait(time.Second))
		if err != nil {
			return err
		}
		for m := range batch.Messages() {
			take(m.Data())
			if err := m.Ack(); err != nil {
				return err
			}
		}
		if err := batch.Error(); err != nil && !errors.Is(err, nats.ErrTimeout) {
			return err
		}
	}
	return nil
}

// consumeUntil consumes and acks messages in a callback until ctx ends.
func consumeUntil(ctx context.Context, c jetstream.Consumer, take func([]byte), o ...jetstream.PullConsumeOpt) error {
	var failed atomic.Pointer[error]
	running, err := c.Consume(func(m jetstream.Msg) {
		take(m.Data())
		if err := m.Ack(); err != nil {
			failed.Store(&err)
		}
	}, o...)
	if err != nil {
		return err
	}
	<-ctx.Done()
	running.Stop()
	<-running.Closed()
	if err := failed.Load(); err != nil {
		return *err
	}
	return nil
}

func (c *natsConsumer) close() { c.nc.Close() }

type natsOwnClient struct {
	nc    *nats.Conn
	js    jetstream.JetStream
	queue string
}

func (r *natsRunning) ownClient(_ context.Context, queue, _ string) (ownClient, error) {
	nc, err := natsConnect(r.addr)
	if err != nil {
		return nil, err
	}
	js, err := jetstream.New(nc)
	return &natsOwnClient{nc, js, queue}, err
}

// work follows "Receive messages continuously in a callback" in the client's README. Consume calls its handler
// sequentially.
func (c *natsOwnClient) work(ctx context.Context, _ int, handle func([]byte)) error {
	consumer, err := c.js.CreateOrUpdateConsumer(ctx, c.queue, jetstream.ConsumerConfig{
		Durable: natsWorkers, AckPolicy: jetstream.AckExplicitPolicy,
	})
	if err != nil {
		return err
	}
	return errors.Join(consumeUntil(ctx, consumer, handle), c.nc.Flush())
}

func (c *natsOwnClient) send(ctx context.Context, body []byte) error {
	_, err := c.js.Publish(ctx, c.queue, body)
	return err
}

func (c *natsOwnClient) close() { c.nc.Close() }
