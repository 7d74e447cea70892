package client

import (
	"context"
	"log/slog"
	"runtime/debug"
	"runtime/pprof"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

const (
	leastAgain = time.Second
	mostAgain  = time.Minute
	// silentPatience is how long a queue waits until it looks by itself whether its session is alive again.
	silentPatience = time.Second
	// lookEvery is how often it is looked whether the session is alive, at least, before a message is begun.
	lookEvery = 10 * time.Millisecond
)

// turn is one call of the handler of RunAssigned.
type turn struct {
	d      Delivery
	q      *queueRun
	bytes  int
	ctx    workContext
	began  time.Time
	marked atomic.Pointer[progressMark]

	// Guarded by queueRun.mu.
	outcome    outcome
	cancelled  bool
	reported   bool   // it was reported to the broker as stalled
	skipped    bool   // the message was cancelled
	generation uint64 // queueRun.generation when the broker last delivered the message
}

// progress returns when the handler started or last reported progress, and its note.
func (t *turn) progress() (at time.Time, note string) {
	if m := t.marked.Load(); m != nil {
		return m.at, m.note
	}
	return t.began, ""
}

// repeated is the next turn of the same message.
func (t *turn) repeated() *turn {
	x := &turn{q: t.q, bytes: t.bytes, generation: t.generation}
	from, d := &t.d, &x.d
	d.ID, d.Topic, d.Queue, d.Offset, d.BornAt = from.ID, from.Topic, from.Queue, from.Offset, from.BornAt
	d.contents = from.contents
	d.plain.Store(from.plain.Load())
	d.session, d.turn, d.Token, d.Attempt, d.Failures = from.session, x, from.Token, from.Attempt+1, from.Failures
	x.ctx.values = t.ctx.values
	return x
}

// work calls the handler for one message after the other until the queue is stopped.
func (q *queueRun) work() {
	stopped := false
	defer func() {
		if !stopped { // a handler has ended the goroutine
			go q.work()
		}
	}()
	q.r.mu.Lock()
	labelled := q.r.labelled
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

// next waits for the message whose turn it is; nil: the queue is stopped.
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

// ready is the message whose turn it is. Without one, wait is when to look again if nothing is signalled before; 0: not
// at all, below 0: the queue is stopped.
func (q *queueRun) ready(now time.Time) (t *turn, wait time.Duration) {
	q.mu.Lock()
	defer q.mu.Unlock()
	switch {
	case q.stopped:
		return nil, -1
	case !q.alive(now):
		return nil, silentPatience
	case q.full(1):
		return nil, 0
	}
	if q.again != nil && q.again.d.Offset < q.groupAt { // nobody could cancel it any more
		q.again = nil
	}
	if !q.confirmRetry() {
		return nil, 0
	}
	if t = q.again; t != nil {
		if wait = q.againAt.Sub(now); wait > 0 {
			return nil, wait
		}
		q.again = nil
	} else if t = q.nextRead(); t == nil {
		return nil, 0
	}
	t.began, q.running = now, t
	q.s.handledAt.Store(now.UnixNano())
	q.s.handling.Add(1)
	return t, 0
}

// groupIsAt notes the committed offset that the broker has. A message below it is not tried again.
func (q *queueRun) groupIsAt(offset uint64) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.groupAt = offset
	signal(q.wake)
}

// alive tells whether the session is known to be alive. The process may have been stopped: so it looks at the clock.
// The caller holds q.mu.
func (q *queueRun) alive(now time.Time) bool {
	if now.Before(q.lookAt) {
		return true
	}
	until := q.s.AliveUntil()
	if q.lookAt = now.Add(lookEvery); until.Before(q.lookAt) {
		q.lookAt = until
	}
	return now.Before(until)
}

// full tells whether an nth part of what may be done without being committed is done. The caller holds q.mu.
func (q *queueRun) full(nth int) bool {
	o := &q.r.opts.Assigned
	n, bytes := q.fresh.n+q.sent.n, q.fresh.bytes+q.sent.bytes
	return n > 0 && (n >= o.CommitEvery/nth || bytes >= o.ReadAheadBytes/nth)
}

// handle calls the handler. It does not come back when the handler ends the goroutine, but finishes the turn then, too.
func (q *queueRun) handle(t *turn) {
	var err error
	returned := false
	defer func() {
		if !returned {
			if v := recover(); v != nil {
				q.r.stats.panics.Add(1)
				err = &panicError{v, string(debug.Stack())}
			} else {
				err = errGoexit
			}
		}
		var o [1]outcome
		outcomesOf(err, t.ctx.why(), o[:])
		t.ctx.cancel(context.Canceled)
		q.finish(t, &o[0])
	}()
	err = q.r.call(&t.ctx, &t.d)
	returned = true
}

// finish does what the handler of t has asked for.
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
		q.pass(t)
		return
	}
	q.r.stats.done(o.kind)
	if q.r.teller.call != nil {
		q.r.tell([]told{{&t.d, nil}})
	}
	if q.stopped {
		return
	}
	next, wait := t.repeated(), time.Duration(0)
	switch o.kind {
	case OutcomeFailed:
		wait = min(leastAgain<<min(t.d.Failures, 10), mostAgain)
		next.d.Failures++
	case OutcomePostponed:
		wait = max(o.delay, protocol.MinInvisibleMs*time.Millisecond)
	}
	q.again, q.againAt = next, time.Now().Add(wait)
}

// refuseTurn tells why the outcome of t does not count. The caller holds q.mu.
func (q *queueRun) refuseTurn(t *turn, why error) {
	q.r.stats.refused.Add(1)
	if q.r.teller.call != nil {
		q.r.tell([]told{{&t.d, why}})
	}
}

// pass notes that the group does not need the message of t any more. The caller holds q.mu.
func (q *queueRun) pass(t *turn) {
	switch t.outcome.kind {
	case OutcomeRejected:
		q.fresh.rejected++
	case OutcomeDuplicate:
		q.fresh.duplicates++
	default:
		q.fresh.acked++
	}
	q.fresh.n++
	if q.r.teller.call != nil {
		q.fresh.untold = append(q.fresh.untold, told{&t.d, nil})
		q.fresh.bytes += t.bytes
	}
	q.doneTo(t.d.Offset + 1)
}

// doneTo notes that everything below offset is done. The caller holds q.mu.
func (q *queueRun) doneTo(offset uint64) {
	if offset > q.done {
		q.done = offset
		q.commitSoon(q.full(2))
	}
}

// commitSoon has the committer look at the queue, now or after its interval. The caller holds q.mu.
func (q *queueRun) commitSoon(now bool) {
	if !q.dirty || now && !q.hurried {
		q.r.committer.add(q, now)
		q.dirty, q.hurried = true, q.hurried || now
	}
}

// lookForProgress cancels a handler that has not told of progress for too long, and looks again later as long as the
// queue has one.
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
