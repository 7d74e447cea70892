package client

import (
	"context"
	"errors"
	"math"
	"time"

	"github.com/leasemq/leasemq/codec"
)

// The broker takes a job for started as soon as it is leased. A job that waits in the buffer could therefore start after
// its deadline, or become dead of a session loss although no handler has seen it. This file prevents both.

// maxClockError is how far the local clock may be ahead of the broker's without starting a job that has waited too long.
const maxClockError = time.Minute

// latestStart returns the time after which no handler may start d, or the zero time if there is none. The pop was sent
// at askedAt, and answered at arrivedAt.
//
// A job that misses that time is released as unseen, and the broker decides at the next pop whether it is dead. The broker
// delivers some jobs however late they are, such as retried dead letters. A job whose deadline had passed before the pop
// must therefore be able to start, or it would be released forever.
func latestStart(d *Delivery, askedAt, arrivedAt time.Time) time.Time {
	if d.payload == nil {
		return time.Time{}
	}
	withinMs := codec.StartWithin(d.payload)
	if withinMs == 0 || withinMs > math.MaxInt64/int64(time.Millisecond) {
		return time.Time{}
	}
	readyMs := min(d.readyMs(), arrivedAt.UnixMilli())
	switch deadline := time.UnixMilli(readyMs + withinMs); {
	case !askedAt.After(deadline):
		return arrivedAt.Add(deadline.Sub(arrivedAt)) // on the monotonic clock
	case askedAt.Sub(deadline) <= maxClockError: // the job may still have been in time by the broker's clock
		return arrivedAt.Add(maxPrefetchWait)
	}
	return time.Time{}
}

// readyMs returns the time from which the start deadline of m counts, by the broker's wall clock.
func (m *StoredMessage) readyMs() int64 {
	if tickMs, ok := codec.DueTick(m.payload); ok {
		return tickMs
	}
	ms, calendar, _ := codec.DeliverAt(m.payload)
	if calendar {
		return max(m.BornAt.UnixMilli(), int64(ms))
	}
	return m.BornAt.UnixMilli() + int64(ms)
}

// isLate reports whether j may no longer start.
func (j *job) isLate(now time.Time) bool { return !j.startBy.IsZero() && now.After(j.startBy) }

// releaseWaitingSuspect releases a suspect that has arrived while all workers are busy. The broker gives a suspect to a
// session that holds nothing, but handlers can outlive their leases. The caller holds r.mu.
func (r *consumerRun) releaseWaitingSuspect() {
	if len(r.buffer) == 1 && r.buffer[0].d.SessionLosses >= suspectLosses && r.numBusyWorkers == r.opts.Workers {
		r.prefetchReleased = true
		r.releaseUnseen(0, 1)
	}
}

// lossLimitMaxAge is how long a consumer relies on what it knows of GroupOptions.MaxSessionLosses.
const lossLimitMaxAge = 10 * time.Second

// lossLimit is what a run knows of GroupOptions.MaxSessionLosses. With a limit of suspectLosses or less, the broker
// isolates no job before it becomes dead, so no job may wait in the buffer. consumerRun.mu guards it.
type lossLimit struct {
	losses  int // 0 until the broker has answered
	staleAt time.Time
}

// maxLosses returns the group's limit on session losses, or 0 if it is not known yet. If the value is old, it asks the
// broker in the background. The caller holds r.mu.
func (r *consumerRun) maxLosses(now time.Time) int {
	if l := &r.lossLimit; r.session != nil && !now.Before(l.staleAt) {
		l.staleAt = now.Add(lossLimitMaxAge)
		go r.askForLossLimit(r.session.ctx, r.session)
	}
	return r.lossLimit.losses
}

// learnLossLimit asks for the limit at the start of a session. It waits for the answer only if the first pop can already
// leave jobs in the buffer.
func (r *consumerRun) learnLossLimit(ctx context.Context, s *Session) {
	r.mu.Lock()
	r.lossLimit.staleAt = time.Now().Add(lossLimitMaxAge)
	r.mu.Unlock()
	switch {
	case r.opts.Prefetch > 0 || r.batchWait > 0:
		r.askForLossLimit(ctx, s)
	case r.opts.Prefetch == 0 && !s.mayHaveRates.Load():
		go r.askForLossLimit(s.ctx, s)
	default: // maxLosses asks if the run ever needs the limit
		r.mu.Lock()
		r.lossLimit.staleAt = time.Time{}
		r.mu.Unlock()
	}
}

func (r *consumerRun) askForLossLimit(ctx context.Context, s *Session) {
	ctx, cancel := s.withTimeout(ctx, answerTimeout)
	defer cancel()
	defer context.AfterFunc(s.ctx, cancel)()
	rules, err := r.k.client.groupRules(ctx, r.k.group)
	r.mu.Lock()
	defer r.mu.Unlock()
	if _, isRefused := errors.AsType[*StatusError](err); err == nil {
		r.lossLimit.losses = int(rules.MaxSessionLosses)
	} else if isRefused && r.lossLimit.losses == 0 {
		r.lossLimit.losses = math.MaxInt
	}
	r.signalRoom()
}
