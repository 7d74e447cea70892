package main

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/leasemq/leasemq/client"
)

// The peak workloads imitate services that batch nothing themselves. Many callers send one message at a time, and each
// consumer pops a few messages and acks them singly and concurrently.
const (
	peakCallers   = 256
	peakProducers = 8 // the callers' connections to the gateway
	peakConsumers = 6
	peakPop       = 16
	peakBacklog   = 4000 // senders wait while so many messages are not acked
)

// peakClients are the connected clients of a peak workload.
type peakClients struct {
	producers []func(ctx context.Context, body []byte) error
	// A consumer pops once, and returns the number of messages after it has acked them.
	consumers []func(ctx context.Context) (int, error)
	gateway   []int // the gateway's process, if there is one
}

// peakThroughClient runs the peak load with one Go client.
func peakThroughClient(ctx context.Context, b *run) (metrics, error) {
	own, done, err := b.withOwnClient(ctx)
	if err != nil {
		return metrics{}, err
	}
	defer done()
	var clients peakClients
	clients.producers = append(clients.producers, own.send)
	for range peakConsumers {
		session, err := own.(*oursOwnClient).client.Register(ctx, oursGroup, client.RegisterOptions{})
		if err != nil {
			return metrics{}, err
		}
		clients.consumers = append(clients.consumers, func(ctx context.Context) (int, error) {
			return popAndAckSingly(ctx, session)
		})
	}
	return b.peak(ctx, &clients)
}

func popAndAckSingly(ctx context.Context, s *client.Session) (int, error) {
	batch, err := s.Pop(ctx, client.PopOptions{Topic: queueName, Max: peakPop, Await: 10 * time.Second})
	if err != nil {
		return 0, err
	}
	return len(batch.Deliveries), together(batch.Deliveries, func(_ int, d *client.Delivery) error {
		_, err := s.Ack(ctx, d)
		return err
	})
}

// peakThroughGateway runs the peak load with the gRPC client of rocketclient.go, over TLS.
func peakThroughGateway(ctx context.Context, b *run) (_ metrics, err error) {
	broker, ok := b.broker.(*oursRunning)
	if !ok || tlsSetup.client != nil {
		return metrics{}, errors.New("this workload runs neither with --cluster nor with --tls")
	}
	addr, _, err := freeAddr()
	if err != nil {
		return metrics{}, err
	}
	gateway, err := launch(ctx, addr, nil, broker.gatewayProgram, "--listen", addr, "--addr", broker.addr)
	if err != nil {
		return metrics{}, err
	}
	defer func() { err = errors.Join(err, gateway.stop()) }()

	clients := peakClients{gateway: gateway.pids()}
	selfSigned := grpc.WithTransportCredentials(credentials.NewTLS(&tls.Config{InsecureSkipVerify: true}))
	for i := range peakProducers + peakConsumers {
		c, err := grpc.NewClient(addr, selfSigned, grpc.WithDefaultCallOptions(grpc.ForceCodec(rawCodec{})),
			grpc.WithStaticStreamWindowSize(1<<20), grpc.WithStaticConnWindowSize(4<<20), grpc.WithDisableRetry())
		if err != nil {
			return metrics{}, err
		}
		defer c.Close()
		id := fmt.Sprint("client", i)
		if i < peakProducers {
			p := &rocketProducer{c: c, ctx: rocketIdentity(ctx, id), topic: queueName, id: id}
			clients.producers = append(clients.producers, func(_ context.Context, body []byte) error { return p.one(body) })
			continue
		}
		t := &rocketConsumer{c: c, topic: queueName}
		t.ctx, t.end = context.WithCancel(rocketIdentity(ctx, id))
		defer t.close()
		if err := t.introduce(rocketGroup); err != nil {
			return metrics{}, err
		}
		clients.consumers = append(clients.consumers, t.receiveAndAckSingly)
	}
	return b.peak(ctx, &clients)
}

func (t *rocketConsumer) receiveAndAckSingly(ctx context.Context) (int, error) {
	defer context.AfterFunc(ctx, t.end)()
	entries, err := t.receive(t.receiveRequest(peakPop), func([]byte) {})
	if err != nil {
		return 0, err
	}
	var acks [][]byte
	err = fields(entries, func(n protowire.Number, _ uint64, entry []byte) error {
		acks = append(acks, appendBytes(nil, n, entry))
		return nil
	})
	return len(acks), errors.Join(err, together(acks, func(_ int, entry []byte) error { return t.ack(entry) }))
}

// peak measures the time from the first send to the last ack, after a warm-up.
func (b *run) peak(ctx context.Context, clients *peakClients) (metrics, error) {
	ctx, stop := context.WithCancelCause(ctx)
	backlog, stopped := make(chan struct{}, peakBacklog), make(chan error)
	go func() {
		stopped <- together(clients.consumers, func(_ int, pop func(context.Context) (int, error)) error {
			stop(b.consumeBacklog(ctx, pop, backlog))
			return nil
		})
	}()
	defer func() {
		stop(nil)
		<-stopped
	}()

	if _, err := b.sendPeak(ctx, clients, backlog, b.seconds/10); err != nil {
		return metrics{}, err
	}
	before := b.sent.Load()
	gatewayBefore, err1 := cpuTimeOfAll(clients.gateway)
	c, err := b.measured(func() (time.Duration, error) { return b.sendPeak(ctx, clients, backlog, b.seconds) })
	gatewayAfter, err2 := cpuTimeOfAll(clients.gateway)
	n := b.sent.Load() - before
	f := c.perMessage(n)
	f.Taken = perSecond(n, c.took)
	f.Gateway = float64((gatewayAfter - gatewayBefore).Microseconds()) / float64(max(n, 1))
	return f, errors.Join(err, err1, err2)
}

// consumeBacklog pops until an error, and removes an element from backlog for each message.
func (b *run) consumeBacklog(ctx context.Context, pop func(context.Context) (int, error), backlog chan struct{}) error {
	for {
		n, err := pop(ctx)
		if err != nil {
			return err
		}
		for range n {
			select {
			case <-backlog:
			default:
				return errors.New("more messages were acked than sent")
			}
		}
		b.taken.Add(int64(n))
	}
}

// sendPeak sends for d, and returns the time until all messages are acked.
func (b *run) sendPeak(ctx context.Context, clients *peakClients, backlog chan struct{},
	d time.Duration) (time.Duration, error) {
	bodies, began := b.bodies(1), time.Now()
	more := onceThenUntil(began.Add(d))
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	together(make([]struct{}, peakCallers), func(i int, _ struct{}) error {
		for send := clients.producers[i%len(clients.producers)]; more(); i++ {
			select {
			case backlog <- struct{}{}:
			case <-ctx.Done():
				return nil
			}
			if err := send(ctx, bodies[i%len(bodies)]); err != nil {
				fail(err)
				return nil
			}
			b.sent.Add(1)
		}
		return nil
	})
	err := b.catchUp(ctx)
	return time.Since(began), errors.Join(context.Cause(ctx), err)
}
