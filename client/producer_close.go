package client

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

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

// err returns nil if no message has failed.
func (f *sendFailures) err() error {
	if f.count == 0 {
		return nil
	}
	return fmt.Errorf("leasemq: %d of the messages failed, the first with: %w", f.count, f.first)
}

// noteFailures counts the failed messages of a batch that has finished. It also counts those with a callback, because
// Close does not wait for callbacks. The caller holds async.mu.
func (p *Producer) noteFailures(b *asyncBatch) {
	err := b.requestErr()
	sends := &p.link.asyncSends
	isAborting := sends.isAborted.Load() && !sends.closing.Load()
	for i := range b.callbacks {
		if err == nil && b.call.send.Results[i].Status == protocol.OK {
			continue
		}
		r := SendResult{Err: err}
		if err == nil {
			r.set(&b.call.send, i)
		}
		if entry := &b.callbacks[i]; !entry.hasCallback || !isAborting {
			entry.isCounted = true
			sends.addDropped(r.Err)
		}
	}
}

// asyncSends lets Client.Close finish the messages of SendAsync. It knows only the producers that have unanswered
// messages, because producers are never closed. Its mutex is locked after async.mu.
type asyncSends struct {
	closing atomic.Bool // SendAsync accepts no more messages
	logged  atomic.Bool // the dropped messages were logged
	// isAborted means that the owner has given up the unanswered messages, and learns of each from its callback.
	isAborted atomic.Bool

	mu      sync.Mutex
	busy    map[*Producer]struct{}
	idle    chan struct{} // if not nil, it is closed when no producer is busy
	dropped sendFailures  // those that neither a callback nor SendGroup.Wait has reported before Close began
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
// none. The channel does not wait for callbacks, because one of them may be the caller. giveUpAt is the end of the longest
// RetryFor, which also limits the wait for a broker that is connected but does not answer.
func (s *asyncSends) finish() (answered <-chan struct{}, giveUpAt time.Time) {
	s.closing.Store(true)
	s.mu.Lock()
	busy := slices.Collect(maps.Keys(s.busy))
	if len(busy) > 0 && s.idle == nil {
		s.idle = make(chan struct{})
	}
	answered = s.idle
	s.mu.Unlock()
	var longest time.Duration
	for _, p := range busy {
		longest = max(longest, p.maxOffline)
		p.async.mu.Lock()
		p.launchAll()
		p.async.mu.Unlock()
	}
	return answered, time.Now().Add(longest)
}

// forget removes failures that a callback or SendGroup.Wait reports. Once Close has begun, they stay, because the
// process may end before the application has acted on them.
func (s *asyncSends) forget(reported sendFailures) {
	if s.closing.Load() {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.dropped.count -= reported.count
	s.dropped.unknown -= reported.unknown
	if s.dropped.count == 0 {
		s.dropped.first = nil
	}
}

// droppedSoFar returns the failures that Close must report.
func (s *asyncSends) droppedSoFar() sendFailures {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.dropped
}

// awaitSends waits for the result of asyncSends.finish. It logs the wait once quiet has ended.
func awaitSends(quiet context.Context, answered <-chan struct{}, giveUpAt time.Time, log *slog.Logger) {
	if answered == nil {
		return
	}
	select {
	case <-answered:
		return
	case <-quiet.Done():
	}
	left := time.Until(giveUpAt)
	if left <= 0 {
		return
	}
	log.Warn("Close waits for the broker to confirm messages of SendAsync", "at_most", left.Round(time.Second))
	select {
	case <-answered:
	case <-time.After(left):
	}
}

// logDropped logs the failures that Close must report, once.
func (s *asyncSends) logDropped(log *slog.Logger) {
	if dropped := s.droppedSoFar(); dropped.count > 0 && !s.logged.Swap(true) {
		log.Error("the client is closed, and has dropped messages of SendAsync without a confirmation",
			"messages", dropped.count, "possibly_stored", dropped.unknown, "error", dropped.first)
	}
}

// droppedError returns the error of Client.Close.
func (s *asyncSends) droppedError() error {
	dropped := s.droppedSoFar()
	if dropped.count == 0 {
		return nil
	}
	return fmt.Errorf("leasemq: closed without a confirmation for %d of the messages of SendAsync, of which %d may be stored; "+
		"the first failed with: %w", dropped.count, dropped.unknown, dropped.first)
}
