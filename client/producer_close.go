package client

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/leasemq/leasemq/protocol"
)

// sendFailures counts the messages of SendAsync that were not confirmed.
type sendFailures struct {
	count   int
	unknown int // those among them that may be stored
	first   error
}

func (f *sendFailures) add(err error) {
	f.count++
	if errors.Is(err, ErrOutcomeUnknown) {
		f.unknown++
	}
	if f.first == nil {
		f.first = err
	}
}

// noteFailures counts the failed messages of a batch that has finished. The caller holds async.mu.
func (p *Producer) noteFailures(b *asyncBatch) {
	err := b.requestErr()
	for i, done := range b.callbacks {
		if err == nil && b.call.send.Results[i].Status == protocol.OK {
			continue
		}
		r := SendResult{Err: err}
		if err == nil {
			r.set(&b.call.send, i)
		}
		p.async.unchecked.add(r.Err)
		if sends := &p.link.asyncSends; done == nil || sends.closing.Load() {
			sends.addDropped(r.Err)
		}
	}
}

// FlushAndCheck is like Flush, but also returns an error if any message of SendAsync has failed since the previous call
// of FlushAndCheck, with or without a callback. The error states their number, and wraps the first failure. Each failure
// is reported once, so goroutines that need their own results should use separate producers.
func (p *Producer) FlushAndCheck(ctx context.Context) error {
	if err := p.Flush(ctx); err != nil {
		return err
	}
	a := &p.async
	a.mu.Lock()
	defer a.mu.Unlock()
	failed := a.unchecked
	a.unchecked = sendFailures{}
	if failed.count == 0 {
		return nil
	}
	return fmt.Errorf("leasemq: %d of the messages failed, the first with: %w", failed.count, failed.first)
}

// asyncSends lets Client.Close finish the messages of SendAsync. It knows only the producers that have unanswered
// messages, because producers are never closed. Its mutex is locked after async.mu.
type asyncSends struct {
	closing atomic.Bool // SendAsync accepts no more messages

	mu      sync.Mutex
	busy    map[*Producer]struct{}
	idle    chan struct{} // if not nil, it is closed when no producer is busy
	dropped sendFailures  // without a callback, or during Close; the process may end before either is reported
}

func (s *asyncSends) addBusy(p *Producer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.busy == nil {
		s.busy = map[*Producer]struct{}{}
	}
	s.busy[p] = struct{}{}
}

func (s *asyncSends) removeBusy(p *Producer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.busy, p)
	if len(s.busy) == 0 && s.idle != nil {
		close(s.idle)
		s.idle = nil
	}
}

func (s *asyncSends) addDropped(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.dropped.add(err)
}

// finish sends all queued messages, and returns a channel that is closed when they are answered, or nil if there are
// none. The channel does not wait for callbacks, because one of them may be the caller.
func (s *asyncSends) finish() (answered <-chan struct{}) {
	s.closing.Store(true)
	s.mu.Lock()
	busy := slices.Collect(maps.Keys(s.busy))
	if len(busy) > 0 && s.idle == nil {
		s.idle = make(chan struct{})
	}
	answered = s.idle
	s.mu.Unlock()
	for _, p := range busy {
		p.async.mu.Lock()
		p.launchAll()
		p.async.mu.Unlock()
	}
	return answered
}

// takeDropped returns the failures that Close must log, and forgets them.
func (s *asyncSends) takeDropped() sendFailures {
	s.mu.Lock()
	defer s.mu.Unlock()
	dropped := s.dropped
	s.dropped = sendFailures{}
	return dropped
}
