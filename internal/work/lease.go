package work

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/client"
)

// A job must not run after its lease has ended, because another worker may have it by then. This process kills a
// cancelled job in time. In case this process is suspended, it also keeps the guard informed of when each lease ends.

// lease is a delivery and the session that holds it.
type lease struct {
	*client.Delivery
	session       *client.Session
	handlerCtx    context.Context           // the consumer's, which no timeout of a task or step ends
	outputRefused atomic.Bool               // the log has said so
	keyHeldUntil  atomic.Pointer[time.Time] // nil until holdKey knows it; the zero time means that the job holds no key
	steps         *jobSteps                 // nil unless the process has declared steps for the job
}

// end returns the time from which the broker may deliver the job again, or the next job of its key if it is cancelled.
// Renewals and heartbeats move it.
func (l *lease) end() time.Time {
	deadline, sessionEnd := l.Deadline(), l.session.ExpiresAt()
	if until := l.keyHeldUntil.Load(); until != nil {
		deadline = *until
	}
	if deadline.IsZero() || sessionEnd.Before(deadline) {
		return sessionEnd
	}
	return deadline
}

const (
	// killMargin is how long before the end of its lease a job is killed, so that its outcome still reaches the broker.
	killMargin = 100 * time.Millisecond
	// leasePollInterval is how soon a change to the end of a lease is noticed.
	leasePollInterval = 250 * time.Millisecond
	// minGuardDelay keeps the guard from acting while this process is merely slow.
	minGuardDelay = time.Second
)

const leaseEndsText = "a cancelled job is still running at the end of its lease; killing its process"

// endsBefore waits for a job that has to stop, and reports whether its lease is about to end before
// finished is closed.
func (l *lease) endsBefore(finished <-chan struct{}) bool {
	margin := min(max(time.Until(l.end())/4, 0), killMargin)
	for !isClosed(finished) && !l.IsCancelled() { // no other worker gets a cancelled job
		left := time.Until(l.end()) - margin
		if left <= 0 {
			return true
		}
		closedWithin(finished, min(left, leasePollInterval))
	}
	return false
}

// leaseWatch tells the guard when to kill a process group, for as long as the group runs jobs. It keeps moving that time,
// so the guard acts only if this process stops running.
type leaseWatch struct {
	guard *guard
	group int

	mu      sync.Mutex
	leases  map[*lease]bool
	killAt  time.Time // when the guard will kill the group; zero for never
	overdue bool      // an update came after killAt
}

// add watches l until remove is called.
func (w *leaseWatch) add(l *lease) (remove func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.leases[l] = true; w.killAt.IsZero() {
		w.update()
	}
	return func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		delete(w.leases, l)
	}
}

// update tells the guard the earliest end of a lease, and schedules the next update. The caller holds w.mu.
func (w *leaseWatch) update() {
	w.overdue = w.isOverdue()
	if len(w.leases) == 0 {
		w.killAt = time.Time{}
		w.guard.killAfter(w.group, 0)
		return
	}
	delay := client.UnlimitedBudget
	for l := range w.leases {
		delay = min(delay, max(time.Until(l.end()), minGuardDelay))
	}
	w.killAt = time.Now().Add(delay)
	w.guard.killAfter(w.group, delay)
	time.AfterFunc(leasePollInterval, func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.update()
	})
}

func (w *leaseWatch) isOverdue() bool {
	return w.overdue || !w.killAt.IsZero() && time.Now().After(w.killAt)
}

// guardHasActed reports whether a time at which the guard was to kill the group has ever passed.
func (w *leaseWatch) guardHasActed() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.isOverdue()
}
