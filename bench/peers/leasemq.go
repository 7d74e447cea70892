package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os/exec"
	"sync"
	"time"

	"github.com/leasemq/leasemq/bench"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/protocol"
)

// ours is leasemq as a peer. By default its binary is built from this repository.
type ours struct{ program string }

func (ours) name() string      { return "leasemq" }
func (ours) missing() string   { return "" }
func (o ours) version() string { return firstLine(o.program, "version") }

func (ours) ways(w workload) []string {
	switch {
	case w.onlySends():
		return w.inBatches(w.keys, postWindow)
	case w.onlyTakes():
		return w.inBatches(w.keys, protocol.MaxPopMessages)
	}
	return []string{""}
}

func (ours) warms() bool { return false }

func (ours) install(context.Context) error { return nil }

func (ours) durability(flushed bool) string {
	if flushed {
		return "before the answer"
	}
	return "every 100 ms"
}

// gatewaySuffix turns the path of the broker's program into that of the gateway.
const gatewaySuffix = "-gateway"

func build(root, program string) error {
	for _, suffix := range []string{"", gatewaySuffix} {
		c := exec.Command("go", "build", "-o", program+suffix, "./cmd/leasemq"+suffix)
		c.Dir = root
		if out, err := c.CombinedOutput(); err != nil {
			return fmt.Errorf("go build: %w\n%s", err, out)
		}
	}
	return nil
}

func (o ours) start(ctx context.Context, dir string, flushed bool) (broker, error) {
	policy := "interval"
	if flushed {
		policy = "always"
	}
	c := bench.ChildOptions{Program: o.program, Dir: dir, Args: []string{"--fsync", policy}}
	if tlsSetup.file != "" {
		c.Listen = "none"
		c.Args = append(c.Args, "--tls-listen", "127.0.0.1:0", "--tls-cert", tlsSetup.file, "--tls-key", tlsSetup.file)
	}
	child, err := bench.StartChild(ctx, c)
	if err != nil {
		return nil, err
	}
	return &oursRunning{child: child, options: c, addr: child.Addr, gatewayProgram: o.program + gatewaySuffix}, nil
}

type oursRunning struct {
	child          *bench.Child
	options        bench.ChildOptions
	addr           string
	gatewayProgram string
}

func (r *oursRunning) pids() []int { return []int{r.child.PID()} }
func (r *oursRunning) stop() error { return r.child.Stop(stopPatience) }

// dial returns a client that closes when ctx ends. Ctrl-C also stops the broker, for which calls would wait forever.
func (r *oursRunning) dial(ctx context.Context) (*client.Client, error) {
	options := client.Options{TLS: tlsSetup.client, ClientInfo: "peers", Logger: slog.New(slog.DiscardHandler)}
	c, err := client.Dial(ctx, r.addr, options)
	if err == nil {
		context.AfterFunc(ctx, func() { c.Close() })
	}
	return c, err
}

// oursQueues is the number of queues of a topic, the broker's default.
const oursQueues = 8

const oursGroup = "workers"

func (r *oursRunning) prepare(ctx context.Context, queue string) error {
	c, err := r.dial(ctx)
	if err != nil {
		return err
	}
	defer c.Close()
	if err := c.CreateTopicWith(ctx, queue, client.TopicOptions{Queues: oursQueues}); err != nil {
		return err
	}
	if err := c.CreateGroupWith(ctx, oursGroup, client.GroupOptions{}); err != nil {
		return err
	}
	s, err := c.Register(ctx, oursGroup, client.RegisterOptions{})
	if err != nil {
		return err
	}
	if _, err = s.Pop(ctx, client.PopOptions{Topic: queue, Start: client.StartEarliest}); err != nil {
		return err
	}
	return s.Close(ctx)
}

func (r *oursRunning) left(ctx context.Context, queue string) (int64, bool, error) {
	c, err := r.dial(ctx)
	if err != nil {
		return 0, true, err
	}
	defer c.Close()
	topics, err := c.ListTopics(ctx)
	if err != nil {
		return 0, true, err
	}
	group, err := c.ShowGroup(ctx, oursGroup)
	if err != nil {
		return 0, true, err
	}
	var n int64
	for _, t := range topics {
		if t.Name == queue {
			n += int64(t.Sent)
		}
	}
	for _, at := range group.Cursors { // a queue has no cursor until its first pop
		n += int64(at.Leased) + int64(at.Waiting) - int64(at.Next)
	}
	return n, true, nil
}

// oursRingBytes is the default size of the buffer in which the broker keeps the end of its log.
const oursRingBytes = 64 << 20

// emptyOwnCache pushes all earlier messages out of the broker's buffer, by filling it with messages of another topic.
func (r *oursRunning) emptyOwnCache(ctx context.Context) error {
	c, err := r.dial(ctx)
	if err != nil {
		return err
	}
	defer c.Close()
	p := c.Producer(client.ProducerOptions{Create: true, Compression: client.CompressNone})
	padding := &client.Message{Topic: "padding", Body: make([]byte, 1<<20)}
	for range oursRingBytes / len(padding.Body) {
		if _, err := p.Send(ctx, padding); err != nil {
			return err
		}
	}
	return nil
}

// oursProducer sends batches from a few goroutines, each of which waits for its answer.
type oursProducer struct {
	client   *client.Client
	producer *client.Producer
	paced    *client.SendGroup // the messages that are not sent in batches
	queue    string
	way      string
	batch    int
	next     []*client.Message // the incomplete batch

	work    chan []*client.Message
	senders sync.WaitGroup
	pending sync.WaitGroup
	mu      sync.Mutex
	err     error
}

func (r *oursRunning) producer(ctx context.Context, queue, way string) (producer, error) {
	c, err := r.dial(ctx)
	if err != nil {
		return nil, err
	}
	p := &oursProducer{
		client: c, queue: queue, way: way, batch: batchOf(way, postBatch), work: make(chan []*client.Message),
		producer: c.Producer(client.ProducerOptions{}),
	}
	p.paced = p.producer.NewSendGroup()
	for range postWindow / p.batch {
		p.senders.Go(p.send)
	}
	return p, nil
}

func (p *oursProducer) send() {
	var results []client.SendResult
	for messages := range p.work {
		var err error
		results, err = p.producer.SendBatchInto(context.Background(), p.queue, messages, results[:0])
		p.note(err)
		p.pending.Done()
	}
}

func (p *oursProducer) note(err error) {
	if err == nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.err == nil {
		p.err = err
	}
}

func (p *oursProducer) post(bodies [][]byte) error {
	if len(bodies) < postBatch/4 { // a paced sender: send at once, and let the client batch
		for _, b := range bodies {
			m := &client.Message{Topic: p.queue, Body: b}
			err := p.paced.SendAsync(context.Background(), m, func(_ client.SendResult, err error) { p.note(err) })
			if err != nil {
				return err
			}
		}
		return nil
	}
	memory := make([]client.Message, len(bodies))
	setKeys(memory, p.way)
	for i, body := range bodies {
		memory[i].Body = body
		if p.next = append(p.next, &memory[i]); len(p.next) == p.batch {
			p.submit()
		}
	}
	return nil
}

// submit passes the next batch to a sender, and waits until one is free.
func (p *oursProducer) submit() {
	p.pending.Add(1)
	p.work <- p.next
	p.next = make([]*client.Message, 0, p.batch)
}

func (p *oursProducer) flush() error {
	if len(p.next) > 0 {
		p.submit()
	}
	err := p.paced.Wait(context.Background())
	p.pending.Wait()
	p.mu.Lock()
	defer p.mu.Unlock()
	return errors.Join(err, p.err)
}

func (p *oursProducer) one(body []byte) error {
	_, err := p.producer.Send(context.Background(), &client.Message{Topic: p.queue, Body: body})
	return err
}

func (p *oursProducer) close() {
	close(p.work)
	p.senders.Wait()
	p.client.Close()
}

type oursConsumer struct {
	client  *client.Client
	session *client.Session
	queue   string
	batch   int
}

func (r *oursRunning) consumer(ctx context.Context, queue, way string) (consumer, error) {
	c, err := r.dial(ctx)
	if err != nil {
		return nil, err
	}
	s, err := c.Register(ctx, oursGroup, client.RegisterOptions{})
	if err != nil {
		c.Close()
		return nil, err
	}
	return &oursConsumer{c, s, queue, min(batchOf(way, takeBatch), protocol.MaxPopMessages)}, nil
}

// drain runs as many pops at once as give it the peers' number of messages in flight.
func (c *oursConsumer) drain(ctx context.Context, take func([]byte)) error {
	return together(make([]struct{}, postWindow/c.batch), func(int, struct{}) error { return c.takeAll(ctx, take) })
}

func (c *oursConsumer) takeAll(ctx context.Context, take func([]byte)) error {
	var ack *client.PendingAck
	var before *client.Batch
	settle := func() error {
		if ack == nil {
			return nil
		}
		_, err := ack.Wait(context.Background())
		before.Release()
		ack = nil
		return err
	}
	for {
		batch, err := c.session.Pop(ctx, client.PopOptions{Topic: c.queue, Max: c.batch, Await: 10 * time.Second})
		if failed := settle(); failed != nil {
			return failed
		}
		if err != nil {
			if ctx.Err() != nil {
				return nil
			}
			return err
		}
		if len(batch.Deliveries) == 0 {
			continue
		}
		for _, d := range batch.Deliveries {
			body, err := d.Body()
			if err != nil {
				return err
			}
			take(body)
		}
		ack, before = c.session.BeginAck(batch.Deliveries...), batch
	}
}

func (c *oursConsumer) close() {
	c.session.Close(context.Background())
	c.client.Close()
}

type oursOwnClient struct {
	client   *client.Client
	producer *client.Producer
	queue    string
	reuses   bool
}

func (c *oursOwnClient) reuseMemory() { c.reuses = true }

func (r *oursRunning) ownClient(ctx context.Context, queue, _ string) (ownClient, error) {
	c, err := client.Dial(ctx, r.addr, client.Options{TLS: tlsSetup.client})
	if err != nil {
		return nil, err
	}
	return &oursOwnClient{client: c, producer: c.Producer(client.ProducerOptions{}), queue: queue}, nil
}

// work runs the worker from README.md.
func (c *oursOwnClient) work(ctx context.Context, handlers int, handle func([]byte)) error {
	worker := c.client.Consumer(oursGroup, c.queue, client.ConsumerOptions{
		Workers: handlers, Create: true, ReuseMemory: c.reuses,
	})
	return worker.Run(ctx, func(_ context.Context, d *client.Delivery) error {
		body, err := d.Body()
		if err != nil {
			return err
		}
		handle(body)
		return nil
	})
}

func (c *oursOwnClient) send(ctx context.Context, body []byte) error {
	_, err := c.producer.Send(ctx, &client.Message{Topic: c.queue, Body: body})
	return err
}

func (c *oursOwnClient) close() { c.client.Close() }
