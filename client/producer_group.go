package client

import (
	"context"
	"fmt"
	"sync"
)

// SendGroup is a set of asynchronous sends whose results are awaited together. It can be used again after Wait.
//
// A SendGroup is safe for concurrent use, but each handler call needs its own: in a shared group, one caller's Wait can
// take the failure of another caller's message. Groups are cheap, and their messages share the producer's requests.
type SendGroup struct {
	producers []*Producer
	send      func(context.Context, *Message, asyncEntry) error

	mu         sync.Mutex
	numPending int           // sends whose callbacks have not returned
	idle       chan struct{} // if not nil, it is closed when numPending reaches 0
	failed     *sendFailures // replaced for each round, so that a Wait under way keeps the failures of its round
	isReported bool          // failed is not empty, and Wait has returned all of it
	// unreported has the failures without a callback that each client's Close would report, because Wait has not.
	unreported map[*asyncSends]sendFailures
}

// NewSendGroup returns an empty group that sends through p.
func (p *Producer) NewSendGroup() *SendGroup {
	return &SendGroup{producers: []*Producer{p}, send: p.sendAsync, failed: new(sendFailures)}
}

// NewSendGroup returns an empty group that sends through p.
func (p *ShardedProducer) NewSendGroup() *SendGroup {
	return &SendGroup{producers: p.producers, send: p.sendAsync, failed: new(sendFailures)}
}

// SendAsync is like Producer.SendAsync, but Wait waits for the message, and reports its failure. SendAsync makes the
// group forget the failures that Wait has reported.
func (g *SendGroup) SendAsync(ctx context.Context, m *Message, done func(SendResult, error)) error {
	return g.sendAsync(ctx, m, asyncEntry{done: done, hasCallback: done != nil})
}

func (g *SendGroup) sendAsync(ctx context.Context, m *Message, entry asyncEntry) error {
	g.mu.Lock()
	if g.isReported {
		g.failed, g.isReported = new(sendFailures), false
	}
	g.numPending++
	g.mu.Unlock()
	done := entry.done
	entry.group = g
	entry.done = func(r SendResult, err error) {
		if done != nil {
			done(r, err)
		}
		g.finish(err)
	}
	err := g.send(ctx, m, entry)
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
		g.isReported = false
	}
	g.numPending--
	if g.numPending == 0 && g.idle != nil {
		close(g.idle)
		g.idle = nil
	}
}

// noteUnreported notes a failure that sends has counted, and must forget when Wait reports it.
func (g *SendGroup) noteUnreported(sends *asyncSends, err error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.unreported == nil {
		g.unreported = map[*asyncSends]sendFailures{}
	}
	failed := g.unreported[sends]
	failed.add(err)
	g.unreported[sends] = failed
}

// Wait waits until all messages of the group have their results and their callbacks have returned. Do not call it from a
// callback.
//
// Wait fails if a message of the group has failed. The error states their number, and wraps the first failure. Later
// calls return it too, until the next SendAsync, so a loop can send the messages again until Wait succeeds. If ctx ends
// first, the messages may still be stored, and the next Wait reports their failures.
func (g *SendGroup) Wait(ctx context.Context) error {
	failed, idle := g.beginWait()
	if idle != nil {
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
	if failed == g.failed && failed.count > 0 {
		g.isReported = true
		for sends, reported := range g.unreported {
			sends.forget(reported)
		}
		g.unreported = nil
	}
	return failed.err()
}

// beginWait returns the failures of the current round, and a channel that is closed when no send is pending, or nil if
// none is pending now.
func (g *SendGroup) beginWait() (*sendFailures, <-chan struct{}) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.numPending > 0 && g.idle == nil {
		g.idle = make(chan struct{})
	}
	return g.failed, g.idle
}
