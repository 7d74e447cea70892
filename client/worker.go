package client

import (
	"context"
	"errors"
	"log/slog"
	"runtime/debug"
	"runtime/pprof"
	"sync/atomic"
	"time"
)

type jobState uint8

const (
	jobBuffered jobState = iota
	jobRunning
	jobFinished
)

// job is one message from its pop until it is told of. It is guarded by consumerRun.mu, but for d, which
// does not change until the job is recycled.
type job struct {
	d  *Delivery // as the handler knows it
	at time.Time // when it came

	older, newer *job // in consumerRun.jobs

	state   jobState
	held    *Delivery  // the lease that it is settled by: d, until that was reclaimed
	gone    *Reclaimed // the lease is over and was not reclaimed: why
	lost    error      // the broker has said that the lease is over
	work    *work      // nil: no handler had it; once the job is finished, it describes a later call
	outcome outcome    // once finished

	queued   bool // in a settler's queue
	settling bool // in a settler's call
	sent     bool // it was in one at least once, and the answer may have been missed
	told     bool

	granted  jobGrant // of held; zero until the keeper has it
	moment   moment
	renewAt  time.Time     // when to renew next; zero: not, or a renewal is under way
	renewed  int           // renewals of held that were granted
	most     time.Duration // the longest renewal, where the session does not know better; 0: it does
	renewing bool

	unanswered bool // the newest attempt at a renewal got no answer
}

// leased makes d the lease of j.
func (j *job) leased(d *Delivery) {
	j.held, j.gone, j.lost, j.renewed, j.granted = d, nil, nil, 0, jobGrant{}
}

// work is what one call of the handler gets. A worker uses the same memory for all its calls.
type work struct {
	jobs     []*job
	outcomes []outcome    // one for each job, when the handler has returned
	ctx      *workContext // new for each call, because the handler may keep it
	began    time.Time
	moment   moment // of the next look at its progress
	marked   atomic.Pointer[progressMark]
	// activeAfter is the time from began to the newest call of noteActive, in nanoseconds.
	activeAfter atomic.Int64

	// Guarded by consumerRun.mu.
	cancelled bool
	stalled   bool // its leases are not renewed any more
	reported  bool // it was reported to the broker as stalled
	givenUp   bool // it was told as hung; what it returns does not count
	released  bool // somebody has released a lease of it

	before, after *work // in pace
}

type progressMark struct {
	at   time.Time
	note string
}

// noteProgress notes the progress of the handler of d, and returns the lease that its message has by now.
func (r *consumerRun) noteProgress(d *Delivery, note string) *Delivery {
	mark := &progressMark{time.Now(), note}
	r.mu.Lock()
	defer r.mu.Unlock()
	if w := d.runningWork(); w != nil {
		w.marked.Store(mark)
	}
	if d.job == nil {
		return d
	}
	return d.job.held
}

// runningWork returns the call of the handler that has d, or nil if that call is over. The caller holds d.run.mu.
func (d *Delivery) runningWork() *work {
	if j := d.job; j != nil && j.state == jobRunning && !j.told {
		return j.work
	}
	return nil
}

// repeatProgress has the newest note told with another lease of a message of w.
func (w *work) repeatProgress(held *Delivery) {
	if m := w.marked.Load(); m != nil {
		held.session.noteProgress(held, progressNote{text: m.note, at: m.at})
	}
}

// progress is when the work last told of progress, and what it said.
func (w *work) progress() (at time.Time, note string) {
	if m := w.marked.Load(); m != nil {
		return m.at, m.note
	}
	return w.began, ""
}

// cancellation is a context to be ended, once consumerRun.mu is not held: what watches it runs then.
type cancellation struct {
	ctx *workContext
	why error
}

// cancel adds w to list, unless it was cancelled before. The caller holds r.mu.
func (r *consumerRun) cancel(list []cancellation, w *work, why error) []cancellation {
	if w.cancelled {
		return list
	}
	w.cancelled = true
	r.stats.cancelled.Add(1)
	return append(list, cancellation{w.ctx, why})
}

func carryOut(list []cancellation) {
	for _, c := range list {
		c.ctx.cancel(c.why)
	}
}

// work is a worker: it calls the handler for one work after the other until the run stops.
func (r *consumerRun) work() {
	stopped := false
	defer func() {
		if !stopped { // a handler has ended the goroutine
			go r.work()
		}
	}()
	for w := new(work); r.next(w); {
		r.handle(w)
	}
	stopped = true
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.workers--; r.workers == 0 {
		close(r.gone)
	}
}

// next waits for messages and sets w to the next call of the handler. It returns false when the run stops.
func (r *consumerRun) next(w *work) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	clear(w.jobs) // an idle worker keeps no message in memory
	clear(w.outcomes)
	w.ctx = nil
	now := time.Now()
	for ; !r.stopping && (r.draining() || !r.anyToHandOut(now)); now = time.Now() {
		r.ready.Wait()
	}
	if r.stopping {
		return false
	}
	n := min(len(r.buffer), r.batch)
	*w = work{
		jobs: append(w.jobs[:0], r.buffer[:n]...), outcomes: fit(w.outcomes, n),
		ctx: &workContext{values: r.labelled}, began: now,
	}
	if clear(r.buffer[:n]); n == len(r.buffer) {
		r.buffer = r.buffer[:0:0]
		if r.byKey() {
			r.signalRoom()
		}
	} else {
		r.buffer = r.buffer[n:]
	}
	w.moment.work = w
	for _, j := range w.jobs {
		j.state, j.work, j.d.run, j.d.job = jobRunning, w, r, j
	}
	r.busy++
	r.pace.began(w)
	r.raisePrefetch(w)
	if t := r.opts.ProgressTimeout; t > 0 {
		r.keeper.set(&w.moment, w.began.Add(t))
	}
	return true
}

// anyToHandOut tells whether a message is there that a handler may have. It looks at the clock itself: when the process was
// stopped, a worker may come before the keeper, and the session or a lease may be long over. What would be next and
// has no lease any more is dropped. The caller holds r.mu.
func (r *consumerRun) anyToHandOut(now time.Time) bool {
	if r.silent || r.session == nil || !now.Before(r.session.AliveUntil()) {
		return false // the keeper wakes the workers when it has looked at the session
	}
	for i := 0; i < min(len(r.buffer), r.batch); {
		j := r.buffer[i]
		deadline, _ := j.held.leaseTimes()
		if now.Before(deadline) {
			i++
			continue
		}
		r.keeper.drop(&j.moment)
		r.leaseOver(j, lateBy(now, deadline), new(dueList))
	}
	return len(r.buffer) > 0
}

// handle calls the handler. It does not come back when the handler ends the goroutine, but finishes the
// work then, too.
func (r *consumerRun) handle(w *work) {
	pprof.SetGoroutineLabels(w.ctx.values)
	var err error
	returned := false
	defer func() {
		if !returned {
			err = r.fault(recover())
		}
		outcomesOf(err, w.ctx.why(), w.outcomes)
		w.ctx.cancel(context.Canceled)
		r.finish(w)
	}()
	err = r.call(w)
	returned = true
}

// fault is the error of a handler that did not return: v is what it panicked with.
func (r *consumerRun) fault(v any) error {
	if v == nil {
		return errGoexit
	}
	r.stats.panics.Add(1)
	return &panicError{v, string(debug.Stack())}
}

// finish has done with w what its handler asked for.
func (r *consumerRun) finish(w *work) {
	r.stats.handled.Add(uint64(len(w.jobs)))
	now := time.Now()
	r.mu.Lock()
	defer r.mu.Unlock()
	r.pace.ended(w, now)
	if w.released {
		r.released--
	}
	if w.reported && r.session != nil { // so that the mark does not last until the next heartbeat
		go r.session.reportStalled()
	}
	if w.givenUp {
		return
	}
	r.busy--
	r.keeper.drop(&w.moment)
	for i, j := range w.jobs {
		r.keeper.drop(&j.moment)
		j.state, j.outcome = jobFinished, w.outcomes[i]
		if k := j.outcome.kind; k == OutcomeFailed || k == OutcomeRejected {
			r.reportFailure(j)
		}
		r.settle(j)
	}
	r.signalRoom()
}

// reportFailure logs what the handler of j ended with.
func (r *consumerRun) reportFailure(j *job) {
	level, what, stack := slog.LevelWarn, "a handler failed", ""
	if panicked, ok := j.outcome.err.(*panicError); ok {
		level, what, stack = slog.LevelError, "panic in a handler", panicked.stack
	} else if j.outcome.kind == OutcomeRejected {
		what = "a handler rejected a message"
	}
	r.reports.add(level, what, j.d, j.outcome.reason, stack)
}

// settle moves a finished job on, wherever it goes next. The caller holds r.mu.
func (r *consumerRun) settle(j *job) {
	switch {
	case j.state != jobFinished || j.told || j.settling:
	case j.wasCancelled():
		r.tell(j, lostBecause(ErrLeaseLost, j.lost))
	case j.outcome.crashed:
		r.crashed = true
		r.tell(j, ErrCrashed)
	case j.gone != nil:
		r.tell(j, j.unreclaimed())
	case j.lost != nil && !j.outcome.acks():
		r.tell(j, lostBecause(ErrLeaseLost, j.lost))
	case j.renewing && !j.outcome.acks(): // the renewal settles it when it has ended
	case r.session == nil || j.held.session != r.session || r.session.Err() != nil:
		if r.stopping {
			r.tell(j, lostBecause(ErrSessionLost, j.held.session.Err()))
		} // else adopt settles it
	case j.outcome.acks():
		r.acks.add(j)
	default:
		r.gives.add(j)
	}
}

// unreclaimed is why j could not be settled: its session was lost, and its receipt was not reclaimed. An ack
// that was sent, and of which the answer was lost with the session, may have been what settled the message.
func (j *job) unreclaimed() error {
	if x := j.gone; j.sent && j.outcome.acks() && errors.Is(x.Err, ErrAlreadySettled) && x.Token == j.held.Token {
		return nil
	}
	return lostBecause(ErrSessionLost, j.gone.Err)
}

// tell ends a job; err is nil when what its outcome asked for was done. The caller holds r.mu.
func (r *consumerRun) tell(j *job, err error) {
	if j.told {
		return
	}
	j.told = true
	j.freeKey()
	if j.outcome.unseen {
		r.unseen--
	}
	r.jobs.remove(j)
	r.keeper.drop(&j.moment)
	if err == nil {
		r.stats.done(j.outcome.kind)
	}
	if j.work != nil {
		if err != nil {
			r.stats.refused.Add(1)
			// One that was to be given back is: its lease has ended.
			if r.opts.OnSettled == nil && !j.wasCancelled() && j.outcome.kind != OutcomeReturned {
				r.reports.add(slog.LevelWarn, "the broker did not record a handler's outcome", j.d,
					j.outcome.kind.String()+": "+err.Error(), "")
			}
		}
		r.teller.add(j.d, err)
	}
	r.signalRoom()
}

// signalRoom has Run's goroutine look whether there is room for more messages.
func (r *consumerRun) signalRoom() {
	select {
	case r.room <- struct{}{}:
	default:
	}
}
