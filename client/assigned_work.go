package client

import (
	"cmp"
	"log/slog"
	"runtime/pprof"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

const (
	minRetryDelay = time.Second
	maxRetryDelay = time.Minute
	// silentRecheck is how often a queue checks whether its session is alive again while heartbeats are overdue.
	silentRecheck = time.Second
	// aliveCacheTime is how long a queue relies on one check of the session's AliveUntil.
	aliveCacheTime = 10 * time.Millisecond
)

// turn is one call of the handler of RunAssigned.
type turn struct {
	d            Delivery
	q            *queueRun
	bytes        int
	ctx          workContext
	began        time.Time
	lastProgress atomic.Pointer[progressMark]

	// Guarded by queueRun.mu.
	outcome    outcome
	cancelled  bool
	reported   bool   // it was reported to the broker as stalled
	skipped    bool   // the message was cancelled
	generation uint64 // queueRun.generation when the broker last delivered the message
}

// progress returns when the handler started or last reported progress, and its note.
func (t *turn) progress() (at time.Time, note string) {
	if m := t.lastProgress.Load(); m != nil {
		return m.at, m.note
	}
	return t.began, ""
}

// repeated returns the turn for the next attempt at the same message.
func (t *turn) repeated() *turn {
	x := &turn{q: t.q, bytes: t.bytes, generation: t.generation}
	from, d := &t.d, &x.d
	d.ID, d.Topic, d.Queue, d.Offset, d.BornAt = from.ID, from.Topic, from.Queue, from.Offset, from.BornAt
	d.contents = from.contents
	d.session, d.turn, d.Token, d.Attempt, d.Failures = from.session, x, from.Token, from.Attempt+1, from.Failures
	x.ctx.values = t.ctx.values
	return x
}

// work calls the handler for one message at a time, until the queue is stopped.
func (q *queueRun) work() {
	stopped := false
	defer func() {
		if !stopped { // the handler called runtime.Goexit, so replace this goroutine
			go q.work()
		}
	}()
	q.r.mu.Lock()
	labelled := q.r.labelledCtx
	q.r.mu.Unlock()
	pprof.SetGoroutineLabels(labelled)
	for {
		t := q.next()
		if t == nil {
			break
		}
		t.ctx.values = labelled
		q.handle(t)
	}
	stopped = true
	q.leave(true)
}

// next waits for the next message to handle. It returns nil if the queue is stopped.
func (q *queueRun) next() *turn {
	for {
		t, wait := q.ready(time.Now())
		if t != nil || wait < 0 {
			return t
		}
		if wait == 0 {
			wait = time.Hour
		}
		timer := time.NewTimer(wait)
		select {
		case <-q.wake:
		case <-timer.C:
		case <-q.reading.Done():
		}
		timer.Stop()
	}
}

// ready returns the next message if it may start now. Otherwise wait says when to check again: 0 means only after a
// signal, and a negative value means that the queue is stopped.
func (q *queueRun) ready(now time.Time) (t *turn, wait time.Duration) {
	q.mu.Lock()
	defer q.mu.Unlock()
	switch {
	case q.stopped:
		return nil, -1
	case !q.alive(now):
		return nil, silentRecheck
	case q.full(1), !q.s.isCaughtUp(now):
		return nil, 0
	}
	if q.retry != nil && q.retry.d.Offset < q.groupAt { // the broker has removed it, so it could not even be cancelled
		q.retry = nil
	}
	if !q.confirmRetry() {
		return nil, 0
	}
	if t = q.retry; t != nil {
		if wait = q.retryAt.Sub(now); wait > 0 {
			return nil, wait
		}
		q.retry = nil
	} else if t = q.nextRead(); t == nil {
		return nil, 0
	}
	t.began, q.running = now, t
	q.s.handledAt.Store(now.UnixNano())
	q.s.handling.Add(1)
	return t, 0
}

// groupIsAt records the broker's committed offset. A message below it is not retried.
func (q *queueRun) groupIsAt(offset uint64) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.groupAt = offset
	signal(q.wake)
}

// alive reports whether the session is known to be alive. It checks the clock itself, because the process may have been
// suspended. The caller holds q.mu.
func (q *queueRun) alive(now time.Time) bool {
	if now.Before(q.recheckAt) {
		return true
	}
	until := q.s.AliveUntil()
	if q.recheckAt = now.Add(aliveCacheTime); until.Before(q.recheckAt) {
		q.recheckAt = until
	}
	return now.Before(until)
}

// full reports whether the uncommitted messages have reached 1/nth of their limit in number or bytes. The caller holds
// q.mu.
func (q *queueRun) full(nth int) bool {
	o := &q.r.opts.Assigned
	n, bytes := q.fresh.n+q.sent.n, q.fresh.bytes+q.sent.bytes
	return n > 0 && (n >= o.CommitEvery/nth || bytes >= o.ReadAheadBytes/nth)
}

// handle calls the handler and then finishes t, even if the handler panics or calls runtime.Goexit.
func (q *queueRun) handle(t *turn) {
	var err error
	returned := false
	defer func() {
		if !returned {
			if v := recover(); v != nil {
				q.r.stats.panics.Add(1)
				err = newPanicError(v)
			} else {
				err = errGoexit
			}
		}
		var o [1]outcome
		outcomesOf(err, t.ctx.why(), handlerInput{deliveries: t.deliveries()}, o[:])
		o[0].applyRetryLimit(&t.d)
		t.ctx.endCall()
		t.d.unpinBody()
		q.finish(t, &o[0])
	}()
	t.ctx.call = t
	t.d.pinBody()
	err = q.r.call(&t.ctx, &t.d)
	returned = true
}

func (t *turn) deliveries() []*Delivery { return []*Delivery{&t.d} }

// finish applies the handler's outcome: it marks the message as done, or schedules its next attempt.
func (q *queueRun) finish(t *turn, o *outcome) {
	q.s.handling.Add(-1)
	q.mu.Lock()
	defer q.mu.Unlock()
	q.running = nil
	if q.hung {
		return
	}
	q.r.stats.handled.Add(1)
	t.outcome = *o
	if t.skipped {
		q.refuseTurn(t, lostBecause(ErrLeaseLost, ErrCancelled))
		q.doneTo(t.d.Offset + 1)
		return
	}
	if o.kind == OutcomeFailed || o.kind == OutcomeRejected {
		q.reportFailure(t)
	}
	if q.lost != nil {
		q.refuseTurn(t, q.lost)
		return
	}
	if o.acks() || o.kind == OutcomeRejected {
		q.markDone(t)
		return
	}
	q.r.stats.done(o.kind)
	if q.r.notifier.call != nil {
		q.r.notify([]notification{{&t.d, nil}})
	}
	if q.stopped {
		return
	}
	next, wait := t.repeated(), time.Duration(0)
	switch o.kind {
	case OutcomeFailed:
		wait = cmp.Or(o.delay, min(minRetryDelay<<min(t.d.Failures, 10), maxRetryDelay))
		next.d.Failures++
	case OutcomePostponed, OutcomeSuspended:
		wait = max(o.delay, protocol.MinInvisibleMs*time.Millisecond)
	}
	q.retry, q.retryAt = next, time.Now().Add(wait)
}

// refuseTurn reports to the statistics and to OnSettled that the outcome of t is not recorded. The caller holds q.mu.
func (q *queueRun) refuseTurn(t *turn, why error) {
	q.r.stats.refused.Add(1)
	if q.r.notifier.call != nil {
		q.r.notify([]notification{{&t.d, why}})
	}
}

// markDone records that the message of t was acked or rejected, so that its offset can be committed. The caller holds
// q.mu.
func (q *queueRun) markDone(t *turn) {
	switch t.outcome.kind {
	case OutcomeRejected:
		q.fresh.rejected++
	case OutcomeDuplicate:
		q.fresh.duplicates++
	default:
		q.fresh.acked++
	}
	q.fresh.n++
	if q.r.notifier.call != nil {
		q.fresh.notifications = append(q.fresh.notifications, notification{&t.d, nil})
		q.fresh.bytes += t.bytes
	}
	q.doneTo(t.d.Offset + 1)
}

// doneTo records that all messages below offset are done, and schedules a commit. The caller holds q.mu.
func (q *queueRun) doneTo(offset uint64) {
	if offset > q.done {
		q.done = offset
		q.commitSoon(q.full(2))
	}
}

// commitSoon asks the committer to commit the queue, either now or after its interval. The caller holds q.mu.
func (q *queueRun) commitSoon(now bool) {
	if !q.dirty || now && !q.urgent {
		q.r.committer.add(q, now)
		q.dirty, q.urgent = true, q.urgent || now
	}
}

// lookForProgress cancels the handler if it has exceeded ProgressTimeout. It reschedules itself until the queue is
// stopped and no handler is running.
func (q *queueRun) lookForProgress() {
	limit := q.r.opts.ProgressTimeout
	q.mu.Lock()
	t, over := q.running, q.stopped && q.running == nil
	q.mu.Unlock()
	if over {
		return
	}
	wait := limit
	if t != nil {
		at, note := t.progress()
		if silent := time.Since(at); silent < limit {
			wait = limit - silent
		} else {
			q.stall(t, silent, note)
		}
	}
	time.AfterFunc(wait, q.lookForProgress)
}

func (q *queueRun) stall(t *turn, silent time.Duration, note string) {
	why := stalledFor(silent, note)
	if q.cancel(why) {
		q.r.stats.stalled.Add(1)
		q.r.reports.add(slog.LevelWarn, stalledHandlerText, &t.d, why.Error(), "")
	}
}
