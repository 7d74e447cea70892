package client

import (
	"context"
	"errors"
	"math"
	"sync"
	"sync/atomic"
	"time"
)

// lossLimitMaxAge is how long a consumer relies on what it knows of GroupOptions.MaxSessionLosses.
const lossLimitMaxAge = 10 * time.Second

// lossLimit caches a group's GroupOptions.MaxSessionLosses. Under a low limit, a job that waits in the buffer could
// become dead of a session loss although no handler has seen it. A lossLimit is safe for concurrent use.
type lossLimit struct {
	ask      func(context.Context, *Session) (int, error)
	onAnswer func()
	losses   atomic.Int64

	mu      sync.Mutex
	staleAt time.Time
}

// known returns the limit, or 0 if the broker has not answered yet. If the broker refuses to tell, there is no limit.
func (l *lossLimit) known() int { return int(l.losses.Load()) }

// learn asks for the limit, and waits for the answer.
func (l *lossLimit) learn(ctx context.Context, s *Session) {
	l.mu.Lock()
	l.staleAt = time.Now().Add(lossLimitMaxAge)
	l.mu.Unlock()
	l.update(ctx, s)
}

// refresh asks for the limit in the background, if the known value is old.
func (l *lossLimit) refresh(now time.Time, s *Session) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !now.Before(l.staleAt) {
		l.staleAt = now.Add(lossLimitMaxAge)
		go l.update(s.ctx, s)
	}
}

// expire makes the next call of refresh ask.
func (l *lossLimit) expire() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.staleAt = time.Time{}
}

func (l *lossLimit) update(ctx context.Context, s *Session) {
	losses, err := l.ask(ctx, s)
	if _, isRefused := errors.AsType[*StatusError](err); err == nil {
		l.losses.Store(int64(losses))
	} else if isRefused {
		l.losses.CompareAndSwap(0, math.MaxInt)
	}
	l.onAnswer()
}

func askForLossLimit(ctx context.Context, s *Session) (int, error) {
	ctx, cancel := s.withTimeout(ctx, answerTimeout)
	defer cancel()
	defer context.AfterFunc(s.ctx, cancel)()
	rules, err := s.client.groupRules(ctx, s.group)
	if err != nil {
		return 0, err
	}
	return int(rules.MaxSessionLosses), nil
}
