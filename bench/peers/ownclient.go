package main

import (
	"context"
	"errors"
	"os"
	"runtime"
	"runtime/debug"
	"time"
)

// ownClientBroker is a broker that is also measured with its usual Go client.
type ownClientBroker interface {
	broker
	// ownClient connects a client.
	ownClient(ctx context.Context, queue, way string) (ownClient, error)
	pids() []int
}

// ownClient is a broker's usual Go client. Its methods may be called from any goroutine.
type ownClient interface {
	// work calls handle with each body until ctx ends, and does not wait for each ack. It runs the given number of
	// handlers concurrently if the client allows that. It returns once all handled messages are acked.
	work(ctx context.Context, handlers int, handle func(body []byte)) error
	// send sends one message and waits until it is confirmed.
	send(ctx context.Context, body []byte) error
	close()
}

// memoryReuser is an ownClient with an option to reuse the memory of messages.
type memoryReuser interface{ reuseMemory() }

// usersGCPercent is Go's default GOGC, which a new user's program has. The rest of this program uses a higher one.
const usersGCPercent = 100

// withOwnClient connects a client, and sets the garbage collector to Go's default. done closes the client and restores
// the setting.
func (b *run) withOwnClient(ctx context.Context) (c ownClient, done func(), err error) {
	running, ok := b.broker.(ownClientBroker)
	if !ok {
		return nil, nil, errors.New("this peer has no client of its own here")
	}
	before := debug.SetGCPercent(usersGCPercent)
	runtime.GC() // collect the garbage from filling
	if c, err = running.ownClient(ctx, queueName, b.way); err != nil {
		debug.SetGCPercent(before)
		return nil, nil, err
	}
	if r, ok := c.(memoryReuser); ok && b.w.reuses {
		r.reuseMemory()
	}
	return c, func() {
		c.close()
		debug.SetGCPercent(before)
	}, nil
}

// measured calls work, which returns its own duration, and adds the CPU time that this process and the server used. The
// server's time is 0 if its processes are unknown.
func (b *run) measured(work func() (time.Duration, error)) (c cost, err error) {
	var server []int
	if running, ok := b.broker.(ownClientBroker); ok {
		server = running.pids()
	}
	clientBefore, err1 := cpuTimeOf(os.Getpid())
	serverBefore, err2 := cpuTimeOfAll(server)
	c.took, err = work()
	clientAfter, err3 := cpuTimeOf(os.Getpid())
	serverAfter, err4 := cpuTimeOfAll(server)
	c.client, c.server = clientAfter-clientBefore, serverAfter-serverBefore
	return c, errors.Join(err, err1, err2, err3, err4)
}

// perMessage returns the CPU time per message for n messages. The caller adds the rate.
func (c cost) perMessage(n int64) metrics {
	us := func(d time.Duration) float64 { return float64(d) / float64(time.Microsecond) / float64(max(n, 1)) }
	return metrics{Messages: n, Client: us(c.client), Server: us(c.server)}
}

// work measures one worker that handles previously sent messages.
func work(ctx context.Context, b *run) (metrics, error) {
	n, c, err := b.stretches(ctx, func(ctx context.Context, n int64) (cost, error) {
		client, done, err := b.withOwnClient(ctx)
		if err != nil {
			return cost{}, err
		}
		defer done()
		return b.measured(func() (time.Duration, error) {
			return b.takeWith(ctx, n, func(ctx context.Context, take func([]byte)) error { return client.work(ctx, b.w.callers, take) })
		})
	})
	f := c.perMessage(n)
	f.Taken = perSecond(n, c.took)
	return f, err
}

// sendSingly measures goroutines that each send one message at a time.
func sendSingly(ctx context.Context, b *run) (metrics, error) {
	var clients []ownClient
	for len(clients) == 0 || b.w.apart && len(clients) < b.w.callers {
		client, done, err := b.withOwnClient(ctx)
		if err != nil {
			return metrics{}, err
		}
		defer done()
		clients = append(clients, client)
	}
	send := func(d time.Duration) (time.Duration, error) {
		began := time.Now()
		err := b.sendEach(ctx, clients, b.w.callers, onceThenUntil(began.Add(d)))
		return time.Since(began), err
	}
	if _, err := send(b.seconds / 10); err != nil { // warm-up
		return metrics{}, err
	}
	before := b.sent.Load()
	c, err := b.measured(func() (time.Duration, error) { return send(b.seconds) })
	n := b.sent.Load() - before
	f := c.perMessage(n)
	f.Sent = perSecond(n, c.took)
	return f, err
}

// sendEach runs goroutines that each send one message at a time, while more returns true.
func (b *run) sendEach(ctx context.Context, clients []ownClient, goroutines int, more func() bool) error {
	bodies := b.bodies(1)
	return together(make([]struct{}, goroutines), func(i int, _ struct{}) error {
		for client := clients[i%len(clients)]; more(); i += goroutines { // concurrent bodies must differ
			if err := client.send(ctx, bodies[i%len(bodies)]); err != nil {
				return err
			}
			b.sent.Add(1)
		}
		return nil
	})
}
