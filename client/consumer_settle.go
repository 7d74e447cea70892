package client

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/leasemq/leasemq/client/internal/flow"
	"github.com/leasemq/leasemq/protocol"
)

// settler sends the outcomes of jobs to the broker. Until it is closed, its goroutine sends a request only while no
// other is in flight, and batches the outcomes that accumulate meanwhile. The run's flow.Controller says when they
// wait longer or leave earlier.
//
// A run has two settlers, one for acks and one for releases. Neither waits for a renewal in flight: an ack may
// overtake one, and consumerRun.settle holds a release back until the renewal has ended.
type settler struct {
	r    *consumerRun
	send func(context.Context, *settlement)
	wake chan struct{} // signals that queue or closed has changed
	done chan struct{} // closed when closed is set; ends the wait for more outcomes

	// Guarded by consumerRun.mu.
	queue       []*job
	closed      bool          // no more jobs will be added
	numInFlight int           // requests that have been taken from the queue, and have no results yet
	spare       []*settlement // for reuse
}

// settlement is one request of a settler. It has copies of the job fields that may change while it is in flight.
type settlement struct {
	session   *Session
	jobs      []*job
	leases    []*Delivery
	outcomes  []outcome           // only for releases
	errs      []error             // the result for each job
	maxDelays []time.Duration     // for each job, the longest allowed delay, if the broker reported one
	entries   []protocol.AckEntry // only for acks
	ack       PendingAck
	hasBegun  bool      // ack was submitted together with a pop or a save
	began     time.Time // when ack was submitted
	took      time.Duration
}

func (q *settler) init(r *consumerRun, send func(context.Context, *settlement)) {
	q.r, q.send, q.wake, q.done = r, send, make(chan struct{}, 1), make(chan struct{})
}

// add queues j, unless it is already queued. The caller holds r.mu.
func (q *settler) add(j *job) {
	if j.queued {
		return
	}
	j.queued = true
	q.queue = append(q.queue, j)
	if q == &q.r.acks && !q.closed && q.r.flow.AcksOverlap(len(q.queue), q.numInFlight) {
		q.exchangeInBackground(q.take())
		return
	}
	q.signal()
}

func (q *settler) signal() {
	select {
	case q.wake <- struct{}{}:
	default:
	}
}

// close makes the settler exit once its queue is empty. The queued outcomes leave at once. A slow commit could delay
// the request in flight until the run unregisters, which would release their jobs.
func (q *settler) close() {
	q.r.mu.Lock()
	defer q.r.mu.Unlock()
	q.closed = true
	close(q.done)
	q.signal()
	for n := len(q.queue); n > 0; n -= protocol.MaxAckEntries {
		q.r.settlers.Go(q.run)
	}
}

func (q *settler) run() {
	var wait backOff
	for {
		if q.expectsMore() {
			select {
			case <-time.After(flow.GatherTime):
			case <-q.done:
			}
		}
		c, closed := q.takeIfIdle()
		switch {
		case c == nil && closed:
			return
		case c == nil:
			<-q.wake
			continue
		}
		if again := q.exchange(c); again {
			pause(q.r.settleCtx, wait.next())
		} else {
			wait.reset()
		}
	}
}

// exchange sends c and handles its results. It returns true if some jobs must be sent again after a pause.
func (q *settler) exchange(c *settlement) (again bool) {
	ctx, cancel := c.session.untilLost(q.r.settleCtx, answerTimeout)
	stop := context.AfterFunc(c.session.ctx, cancel)
	q.flushOutputs(ctx, c)
	q.send(ctx, c)
	stop()
	cancel()
	return q.handleResults(c)
}

// exchangeInBackground is exchange on a goroutine of its own. The settler repeats what has to be sent again.
func (q *settler) exchangeInBackground(c *settlement) {
	q.r.settlers.Go(func() {
		if again := q.exchange(c); again {
			pause(q.r.settleCtx, new(backOff).next())
		}
		select {
		case <-q.done: // the settler's goroutine may have exited
			q.run()
		default:
			q.signal()
		}
	})
}

// beginAcks submits the queued acks of s for the write of the next request, and reports whether there were any.
func (r *consumerRun) beginAcks(s *Session) bool {
	var c *settlement
	r.mu.Lock()
	if r.session == s {
		c = r.acks.take()
	}
	r.mu.Unlock()
	if c == nil {
		return false
	}
	if c.hasBegun = !s.hasOutput(c.leases); c.hasBegun { // live output must arrive before the ack
		c.beginAck()
	}
	r.acks.exchangeInBackground(c)
	return true
}

// beginAcksForSave submits the queued acks of s for the write of a save of d, and reports whether there were any. The
// caller must then wake the link's writer, in case the save cannot be sent.
func (d *Delivery) beginAcksForSave(s *Session) bool {
	r := d.run
	if r == nil {
		return false
	}
	r.mu.Lock()
	r.flow.Saved()
	carriesAcks := r.flow.SavesCarryAcks() && !r.acks.closed && len(r.acks.queue) > 0
	if carriesAcks { // the run may stop without waiting for this handler, but must wait for the acks
		r.settlers.Add(1)
		defer r.settlers.Done()
	}
	r.mu.Unlock()
	return carriesAcks && r.beginAcks(s)
}

// flushOutputs sends the live output of the jobs first, so that readers get the last words of each attempt.
func (q *settler) flushOutputs(ctx context.Context, c *settlement) {
	if !c.session.hasOutput(c.leases) {
		return
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(q.r.outputCtx, cancel)()
	c.session.flushOutputs(ctx, c.leases)
}

// expectsMore reports whether the next request should wait for more outcomes.
func (q *settler) expectsMore() bool {
	r := q.r
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case len(q.queue) == 0:
		return false
	case q == &r.acks:
		return r.flow.AcksWait(r.now(), r.facts(), len(q.queue))
	}
	return q.queue[0].outcome.kind == OutcomeFailed && r.flow.FailuresWait(r.facts(), len(q.queue))
}

// takeIfIdle is take for the settler's goroutine. Until the settler is closed, it returns nil while a request is in
// flight.
func (q *settler) takeIfIdle() (c *settlement, closed bool) {
	q.r.mu.Lock()
	defer q.r.mu.Unlock()
	if q.numInFlight > 0 && !q.closed {
		return nil, false
	}
	return q.take(), q.closed
}

// take moves queued jobs into a request, which the caller must pass to exchange. It returns nil if the queue is empty.
// The caller holds r.mu.
func (q *settler) take() (c *settlement) {
	n := min(len(q.queue), protocol.MaxAckEntries)
	if n == 0 {
		return nil
	}
	if last := len(q.spare) - 1; last >= 0 {
		c, q.spare = q.spare[last], q.spare[:last]
	} else {
		c = new(settlement)
	}
	q.numInFlight++
	c.session = q.r.session
	c.jobs, c.leases = append(c.jobs[:0], q.queue[:n]...), fit(c.leases, n)
	c.errs, c.maxDelays = fit(c.errs, n), fit(c.maxDelays, n)
	c.entries, c.outcomes = c.entries[:0], c.outcomes[:0]
	for i, j := range c.jobs {
		if most := c.session.MaxInvisible(); most > 0 && j.outcome.delay > most {
			q.r.capDelay(j, most)
		}
		j.queued, j.settling, j.sent = false, true, true
		c.leases[i] = j.lease
		if q == &q.r.acks {
			c.entries = append(c.entries, protocol.AckEntry{Receipt: j.lease.Receipt, Duplicate: j.outcome.kind == OutcomeDuplicate})
		} else {
			c.outcomes = append(c.outcomes, j.outcome)
		}
	}
	if clear(q.queue[:n]); n == len(q.queue) {
		q.queue = q.queue[:0]
	} else {
		q.queue = q.queue[n:]
	}
	return c
}

// fit resizes s to length n, reusing its memory. The old elements must already be zero.
func fit[T any](s []T, n int) []T { return slices.Grow(s[:0], n)[:n] }

// clear drops the references in c, so that it keeps no message in memory.
func (c *settlement) clear() {
	clear(c.jobs)
	clear(c.leases)
	clear(c.outcomes)
	clear(c.errs)
	clear(c.maxDelays)
	clear(c.entries)
	c.session, c.hasBegun = nil, false
}

// capDelay shortens the postponement or the retry delay of j to the group's maximum, and logs that. The caller holds r.mu.
func (r *consumerRun) capDelay(j *job, most time.Duration) {
	what, verb := "a postponement was shortened", "postponed"
	if j.outcome.kind == OutcomeFailed {
		what, verb = "the delay of a retry was shortened", "delayed"
	}
	r.reports.add(slog.LevelWarn, what, j.d,
		fmt.Sprintf("%s by %v, but the group's longest invisible time is %v", verb, j.outcome.delay, most), "")
	j.outcome.delay = most
}

// sendAcks is the send function of the settler for acks.
func sendAcks(ctx context.Context, c *settlement) {
	if !c.hasBegun {
		c.beginAck()
	}
	c.note(c.ack.Wait(ctx))
	c.took = time.Since(c.began)
	c.session.mu.Lock()
	defer c.session.mu.Unlock()
	for i, d := range c.leases {
		c.session.noteAck(d, c.errs[i])
	}
}

// beginAck submits the acks of c. If hasBegun is set, they wait for the write of the next request.
func (c *settlement) beginAck() {
	c.ack, c.began = PendingAck{results: c.ack.results, sharesWrite: c.hasBegun}, time.Now()
	c.ack.beginWithReplies(c.session, c.entries, c.leases)
}

// sendChanges is the send function of the settler for releases.
func sendChanges(ctx context.Context, c *settlement) {
	changes := make([]Change, len(c.leases))
	for i, d := range c.leases {
		o := &c.outcomes[i]
		changes[i] = Change{Delivery: d, Cause: CausePostponed, Invisible: o.delay, Reason: o.reason}
		if t := o.traced; t != nil {
			changes[i].File, changes[i].Line, changes[i].Traceback = t.File, t.Line, t.Traceback
		}
		switch {
		case o.kind == OutcomeFailed:
			changes[i].Cause = CauseFailed
		case o.kind == OutcomeRejected:
			changes[i].Cause = CauseReject
		case o.kind == OutcomeSuspended:
			changes[i].Cause = CauseSuspended
		case o.unseen:
			changes[i].Cause = CauseUnseen
		}
	}
	c.note(c.session.ChangeInvisible(ctx, changes))
	for i, d := range c.leases {
		if c.outcomes[i].kind == OutcomeSuspended && hasResumed(d, c.errs[i]) {
			c.errs[i] = nil
		}
	}
}

// hasResumed reports whether the suspension of d was refused because the job has got a newer lease, although
// that of d had time left. That happens when the answer to a suspension is lost, and the job resumes before the
// request is repeated.
func hasResumed(d *Delivery, err error) bool {
	e := refusalIn(err)
	return e != nil && e.Token > d.Token && time.Now().Before(d.Deadline())
}

// note stores the results of the request, or err for every job if there are no results.
func (c *settlement) note(results []SettleResult, err error) {
	for i := range c.errs {
		if c.errs[i] = err; results != nil {
			c.errs[i], c.maxDelays[i] = results[i].Err, results[i].Budget
		}
	}
}

// handleResults completes or requeues each job of c, and keeps c for reuse. It returns true if some jobs must be sent
// again after a pause.
func (q *settler) handleResults(c *settlement) (again bool) {
	r := q.r
	r.mu.Lock()
	defer r.mu.Unlock()
	if q == &r.acks {
		r.flow.AcksAnswered(c.took, c.errs[0] == nil)
	}
	var repeat []*job
	for i, j := range c.jobs {
		j.settling = false
		err := c.errs[i]
		switch {
		case j.completed:
		case err == nil:
			if j.outcome.acks() && c.ack.results[i].ResultLost {
				r.reports.add(slog.LevelWarn, "the broker has discarded a result", j.d,
					"the job is done, but the broker's disk is full or its log cannot store results yet", "")
			}
			r.complete(j, nil)
			r.recycle(j, c.session)
		case leaseOver(err):
			r.complete(j, err)
		case c.session.Err() != nil:
			r.settle(j)
		case errors.Is(err, ErrInvalid) && c.maxDelays[i] > 0 && c.maxDelays[i] < j.outcome.delay:
			r.capDelay(j, c.maxDelays[i]) // the group's maximum has been lowered
			repeat = append(repeat, j)
		case r.settleCtx.Err() == nil && shouldRetrySettle(err, c.leases[i].Deadline()):
			repeat = append(repeat, j)
		default:
			r.complete(j, err)
		}
	}
	for _, j := range repeat {
		j.queued = true
	}
	if len(repeat) > 0 {
		q.queue = append(repeat, q.queue...)
	}
	c.clear()
	q.numInFlight--
	q.spare = append(q.spare, c)
	return len(repeat) > 0
}

// shouldRetrySettle reports whether to repeat an ack or release that failed with err. If the request may have taken
// effect, it is repeated as long as the session lives, to learn the result. After a temporary refusal, it is repeated
// only until the lease's deadline.
func shouldRetrySettle(err error, deadline time.Time) bool {
	e := refusalIn(err)
	if e == nil {
		return errors.Is(err, context.DeadlineExceeded)
	}
	switch e.Status {
	case StatusStoreFailed:
		return true
	case StatusStoreFull, StatusDraining, StatusLimitExceeded, StatusInternal:
		return time.Now().Before(deadline)
	}
	return false
}

// refusalIn returns the broker's answer to a request that failed with err, or nil if there was none. The error of a
// time-out can wrap the refusal that delayed the request, such as that of a login, which is no answer to the request.
func refusalIn(err error) *StatusError {
	if errors.Is(err, context.DeadlineExceeded) {
		return nil
	}
	e, _ := errors.AsType[*StatusError](err)
	return e
}
