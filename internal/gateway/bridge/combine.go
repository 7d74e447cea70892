package bridge

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/leasemq/leasemq/client"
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

// laneRequests is how many requests of a lane may be in flight. Only further calls wait, so a light load has no delay.
const laneRequests = 2

// combiner lets concurrent calls with the same key, which form a lane, share requests to the broker. RocketMQ clients
// send and ack singly, and a request costs the gateway and the broker much more than one of its entries.
//
// A caller gets the result that it would get alone. It repeats an entry that was refused in a shared request, and a
// shared request runs until its last caller has left. The zero value is ready for use.
type combiner[K comparable, Entry, Result any] struct {
	mu    sync.Mutex
	lanes map[K]*lane[Entry, Result] // only those with requests in flight
}

type lane[Entry, Result any] struct {
	request  func(context.Context, []Entry) []Result
	inFlight int
	next     *sharedRequest[Entry, Result] // starts when a request ends; may be nil
}

type sharedRequest[Entry, Result any] struct {
	calls   []*sharedCall[Entry, Result]
	waiting int                // the callers that have not left since the start
	cancel  context.CancelFunc // nil before the start
	done    chan struct{}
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
	shared := c.join(key, call, request)
	if shared == nil {
		defer c.startNext(key)
		return request(ctx, entries)
	}
	select {
	case <-shared.done:
		if _, refused := errors.AsType[*client.StatusError](*errorOf(&call.result)); refused {
			return request(ctx, entries)
		}
		return []Result{call.result}
	case <-ctx.Done():
		if started := c.leave(shared, call); !started {
			return request(ctx, entries) // fails at once, and says whether the broker is unreachable
		}
		results := make([]Result, 1)
		*errorOf(&results[0]) = fmt.Errorf("%w: %w", client.ErrOutcomeUnknown, ctx.Err())
		return results
	}
}

// join adds a call to the next request of its lane. If it returns nil instead, the caller must make a request of its
// own, and then call startNext.
func (c *combiner[K, Entry, Result]) join(key K, call *sharedCall[Entry, Result],
	request func(context.Context, []Entry) []Result) *sharedRequest[Entry, Result] {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.lanes == nil {
		c.lanes = map[K]*lane[Entry, Result]{}
	}
	l := c.lanes[key]
	if l == nil {
		l = &lane[Entry, Result]{request: request}
		c.lanes[key] = l
	}
	if l.inFlight < laneRequests {
		l.inFlight++
		return nil
	}
	if l.next == nil {
		l.next = &sharedRequest[Entry, Result]{done: make(chan struct{})}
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

// startNext gives the place of a request that has ended to the waiting calls of its lane.
func (c *combiner[K, Entry, Result]) startNext(key K) {
	c.mu.Lock()
	defer c.mu.Unlock()
	l := c.lanes[key]
	r := l.next
	if r == nil || len(r.calls) == 0 {
		if l.inFlight--; l.inFlight == 0 {
			delete(c.lanes, key)
		}
		return
	}
	ctx, cancel := context.WithCancel(context.Background())
	l.next, r.cancel, r.waiting = nil, cancel, len(r.calls)
	go func() {
		defer cancel()
		entries := make([]Entry, len(r.calls))
		for i, call := range r.calls {
			entries[i] = call.entry
		}
		for i, result := range l.request(ctx, entries) {
			r.calls[i].result = result
		}
		c.startNext(key)
		close(r.done)
	}()
}
