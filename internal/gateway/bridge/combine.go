package bridge

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/protocol"
)

// Send is like client.Producer.SendBatch. Single messages of concurrent callers may share a request.
func (c *Connection) Send(ctx context.Context, topic string, messages []*client.Message) []client.SendResult {
	send := func(ctx context.Context, messages []*client.Message) []client.SendResult {
		results, _ := c.Producer.SendBatch(ctx, topic, messages) // each result has its own error
		return results
	}
	return c.sends.do(ctx, topic, messages, send, func(r *client.SendResult) *error { return &r.Err })
}

// Ack is like client.Session.AckReceipts. Single entries of concurrent callers may share a request.
func (u *Upstream) Ack(ctx context.Context, s *client.Session, entries []client.AckEntry) []client.SettleResult {
	ack := func(ctx context.Context, entries []client.AckEntry) []client.SettleResult {
		results, _ := s.AckReceipts(ctx, entries) // each result has its own error
		return results
	}
	return u.acks.do(ctx, s, entries, ack, func(r *client.SettleResult) *error { return &r.Err })
}

const (
	// laneRequests is how many requests of a lane may be in flight before further calls wait to share the next one.
	laneRequests = 2
	// sharePatience is how long calls wait for that.
	sharePatience = 100 * time.Millisecond
)

// combiner lets concurrent calls with the same key, which form a lane, share requests to the broker. RocketMQ clients
// send and ack singly, and a request costs the gateway and the broker much more than one of its entries.
//
// Callers must not affect each other. So a shared request runs until its last caller has left, and a refused entry
// is repeated alone. A shared request starts only after a prompt success: while the broker is unreachable, each
// caller must learn the cause, and withdraw its entry when it leaves. The zero value is ready for use.
type combiner[K comparable, Entry, Result any] struct {
	mu    sync.Mutex
	lanes map[K]*lane[Entry, Result] // only those with requests in flight
}

type lane[Entry, Result any] struct {
	request  func(context.Context, []Entry) []Result
	errorOf  func(*Result) *error
	inFlight int
	next     *sharedRequest[Entry, Result] // may be nil
}

type sharedRequest[Entry, Result any] struct {
	calls    []*sharedCall[Entry, Result]
	patience *time.Timer
	waiting  int                // the callers that have not left since the start
	cancel   context.CancelFunc // nil unless the request has started
	done     chan struct{}      // closed when the request has ended, or will not start
}

type sharedCall[Entry, Result any] struct {
	entry  Entry
	result Result
}

// do returns one result for each entry, as request does. errorOf returns the place of a result's error.
func (c *combiner[K, Entry, Result]) do(ctx context.Context, key K, entries []Entry,
	request func(context.Context, []Entry) []Result, errorOf func(*Result) *error) []Result {
	if len(entries) != 1 {
		return request(ctx, entries)
	}
	call := &sharedCall[Entry, Result]{entry: entries[0]}
	shared := c.join(key, call, lane[Entry, Result]{request: request, errorOf: errorOf})
	if shared == nil {
		results := request(ctx, entries)
		c.startNext(key, results)
		return results
	}
	select {
	case <-shared.done:
		if shared.cancel == nil || maySucceedAlone(*errorOf(&call.result)) {
			return request(ctx, entries)
		}
		return []Result{call.result}
	case <-ctx.Done():
		results, err := make([]Result, 1), ctx.Err()
		if started := c.leave(shared, call); started {
			err = fmt.Errorf("%w: %w", client.ErrOutcomeUnknown, err)
		}
		*errorOf(&results[0]) = err
		return results
	}
}

// maySucceedAlone reports whether err is a refusal that other entries of the request may have caused.
func maySucceedAlone(err error) bool {
	refusal, ok := errors.AsType[*client.StatusError](err)
	return ok && !errors.Is(err, client.ErrOutcomeUnknown) && refusal.Status != protocol.Stale &&
		refusal.Status != protocol.AlreadySettled && refusal.Status != protocol.InvalidReceipt
}

// join adds a call to the next request of its lane, which begins as empty if it is new. If join returns nil instead,
// the caller must make a request of its own, and then call startNext.
func (c *combiner[K, Entry, Result]) join(key K, call *sharedCall[Entry, Result],
	empty lane[Entry, Result]) *sharedRequest[Entry, Result] {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.lanes == nil {
		c.lanes = map[K]*lane[Entry, Result]{}
	}
	l := c.lanes[key]
	if l == nil {
		l = new(empty)
		c.lanes[key] = l
	}
	if l.inFlight < laneRequests {
		l.inFlight++
		return nil
	}
	if l.next == nil {
		r := &sharedRequest[Entry, Result]{done: make(chan struct{})}
		l.next, r.patience = r, time.AfterFunc(sharePatience, func() {
			c.mu.Lock()
			defer c.mu.Unlock()
			if l.next == r {
				l.next = nil
				close(r.done)
			}
		})
	}
	l.next.calls = append(l.next.calls, call)
	return l.next
}

// leave withdraws a call if its request has not started yet, and reports whether it has.
func (c *combiner[K, Entry, Result]) leave(r *sharedRequest[Entry, Result], call *sharedCall[Entry, Result]) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if r.cancel == nil {
		i := slices.Index(r.calls, call)
		r.calls = slices.Delete(r.calls, i, i+1)
		return false
	}
	if r.waiting--; r.waiting == 0 {
		r.cancel()
	}
	return true
}

// startNext gives the place of a request that has ended with some results to the waiting calls of its lane.
func (c *combiner[K, Entry, Result]) startNext(key K, results []Result) {
	c.mu.Lock()
	defer c.mu.Unlock()
	l := c.lanes[key]
	if r := l.next; r != nil {
		l.next = nil
		r.patience.Stop()
		if len(r.calls) > 0 && *l.errorOf(&results[0]) == nil {
			ctx, cancel := context.WithCancel(context.Background())
			r.cancel, r.waiting = cancel, len(r.calls)
			go func() { c.startNext(key, r.run(ctx, l.request)) }()
			return
		}
		close(r.done)
	}
	if l.inFlight--; l.inFlight == 0 {
		delete(c.lanes, key)
	}
}

func (r *sharedRequest[Entry, Result]) run(ctx context.Context, request func(context.Context, []Entry) []Result) []Result {
	defer r.cancel()
	defer close(r.done)
	entries := make([]Entry, len(r.calls))
	for i, call := range r.calls {
		entries[i] = call.entry
	}
	results := request(ctx, entries)
	for i, result := range results {
		r.calls[i].result = result
	}
	return results
}
