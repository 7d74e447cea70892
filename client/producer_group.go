package client

import (
	"context"
	"fmt"
	"sync"
)

// SendGroup is a set of asynchronous sends whose results are awaited together. Each handler call or goroutine that shares
// a producer makes its own group, so that it learns of its own failures and of no others. The messages of all groups share
// the producer's requests. A SendGroup is safe for concurrent use.
type SendGroup struct {
	producers []*Producer
	send      func(context.Context, *Message, asyncEntry) error

	mu         sync.Mutex
	numPending int           // sends whose callbacks have not returned
	idle       chan struct{} // if not nil, it is closed when numPending reaches 0
	failed     sendFailures
}

// NewSendGroup returns an empty group that sends through p.
func (p *Producer) NewSendGroup() *SendGroup {
	return &SendGroup{producers: []*Producer{p}, send: p.sendAsync}
}

// NewSendGroup returns an empty group that sends through p.
func (p *ShardedProducer) NewSendGroup() *SendGroup {
	return &SendGroup{producers: p.producers, send: p.sendAsync}
}

// SendAsync is like Producer.SendAsync, but a failure is reported by Wait, and not by Producer.Flush.
func (g *SendGroup) SendAsync(ctx context.Context, m *Message, done func(SendResult, error)) error {
	g.mu.Lock()
	g.numPending++
	g.mu.Unlock()
	topic := m.Topic
	err := g.send(ctx, m, asyncEntry{isGrouped: true, done: func(r SendResult, err error) {
		if done != nil {
			done(r, err)
		} else if err != nil {
			g.producers[0].logUnsent(topic, err)
		}
		g.finish(err)
	}})
	if err != nil {
		g.finish(nil) // the message was not queued, and the caller has the error
	}
	return err
}

func (g *SendGroup) finish(err error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if err != nil {
		g.failed.add(err)
	}
	g.numPending--
	if g.numPending == 0 && g.idle != nil {
		close(g.idle)
		g.idle = nil
	}
}

// Wait waits until all messages of the group have their results and their callbacks have returned. Do not call it from a
// callback.
//
// Wait fails if any message of the group has failed, and so does every later call. The error states their number, and
// wraps the first failure. If ctx ends first, the messages may still be stored.
func (g *SendGroup) Wait(ctx context.Context) error {
	if idle := g.whenIdle(); idle != nil {
		for _, p := range g.producers {
			p.async.mu.Lock()
			p.launchAll()
			p.async.mu.Unlock()
		}
		select {
		case <-idle:
		case <-ctx.Done():
			return fmt.Errorf("leasemq: waiting for a group of sends: %w", ctx.Err())
		}
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.failed.err()
}

// whenIdle returns a channel that is closed when no send is pending, or nil if none is pending now.
func (g *SendGroup) whenIdle() <-chan struct{} {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.numPending > 0 && g.idle == nil {
		g.idle = make(chan struct{})
	}
	return g.idle
}
