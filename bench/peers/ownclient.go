package main

import (
	"context"
	"errors"
	"os"
	"runtime"
	"runtime/debug"
	"time"
)

// ownClientBroker is a broker that is measured with the Go client of its makers, too.
type ownClientBroker interface {
	broker
	// ownClient connects a client with its default settings.
	ownClient(ctx context.Context, queue string) (ownClient, error)
	pids() []int
}

// ownClient is used as the first examples of its documentation show it: what a new user writes. Its methods may be
// called from any goroutine.
type ownClient interface {
	// work calls handle with each body and settles each message by itself, until ctx ends. There are as many calls at
	// once as handlers, where the example has a choice. It returns when what was handled is settled.
	work(ctx context.Context, handlers int, handle func(body []byte)) error
	// send sends one message and waits until it is confirmed.
	send(ctx context.Context, body []byte) error
	close()
}

// memoryReuser is an ownClient with an option to reuse the memory of messages.
type memoryReuser interface{ reuseMemory() }

// usersGCPercent is Go's default, which the programs of new users run with; the rest of this program has a higher one.
const usersGCPercent = 100

// withOwnClient connects a client, and has the collector work as it does in a program that does nothing else. done
// ends both.
func (b *run) withOwnClient(ctx context.Context) (c ownClient, done func(), err error) {
	running, ok := b.broker.(ownClientBroker)
	if !ok {
		return nil, nil, errors.New("this peer has no client of its own here")
	}
	before := debug.SetGCPercent(usersGCPercent)
	runtime.GC() // what filling left behind
	if c, err = running.ownClient(ctx, queueName); err != nil {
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

// measured does some work, which says how long it took, and adds the processor time of this process and of the server.
func (b *run) measured(work func() (time.Duration, error)) (c cost, err error) {
	server := b.broker.(ownClientBroker).pids()
	clientBefore, err1 := processorTime(os.Getpid())
	serverBefore, err2 := processorTimeOfAll(server)
	c.took, err = work()
	clientAfter, err3 := processorTime(os.Getpid())
	serverAfter, err4 := processorTimeOfAll(server)
	c.client, c.server = clientAfter-clientBefore, serverAfter-serverBefore
	return c, errors.Join(err, err1, err2, err3, err4)
}

// perMessage are the figures of work that was measured, but for its rate.
func (c cost) perMessage(n int64) figures {
	us := func(d time.Duration) float64 { return float64(d) / float64(time.Microsecond) / float64(max(n, 1)) }
	return figures{Messages: n, Client: us(c.client), Server: us(c.server)}
}

// work has one client handle what was sent before.
func work(ctx context.Context, b *run) (figures, error) {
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

// sendSingly has goroutines share a client; each sends one message at a time.
func sendSingly(ctx context.Context, b *run) (figures, error) {
	client, done, err := b.withOwnClient(ctx)
	if err != nil {
		return figures{}, err
	}
	defer done()
	bodies := b.bodies(1)
	send := func(d time.Duration) (time.Duration, error) {
		began := time.Now()
		more := onceThenUntil(began.Add(d))
		err := together(make([]struct{}, b.w.callers), func(i int, _ struct{}) error {
			for ; more(); i++ {
				if err := client.send(ctx, bodies[i%len(bodies)]); err != nil {
					return err
				}
				b.sent.Add(1)
			}
			return nil
		})
		return time.Since(began), err
	}
	if _, err := send(b.seconds / 10); err != nil { // warms everything up
		return figures{}, err
	}
	before := b.sent.Load()
	c, err := b.measured(func() (time.Duration, error) { return send(b.seconds) })
	n := b.sent.Load() - before
	f := c.perMessage(n)
	f.Sent = perSecond(n, c.took)
	return f, err
}
