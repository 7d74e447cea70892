package client

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime/debug"
	"sync"
	"time"
)

// queueRun processes one queue under one claim. One goroutine prefetches (assigned_read.go), and another calls the
// handler (assigned_work.go). It ends when it has been stopped and the handler has returned.
type queueRun struct {
	r   *assignedRun
	s   *Session
	own OwnedQueue

	previousEnded <-chan struct{} // closed when the previous claim's queueRun has ended; nil if there is none
	ended         chan struct{}
	reading       context.Context // cancelled when the queue is stopped
	end           context.CancelFunc
	wake          chan struct{} // signals that there may be a message to handle
	room          chan struct{} // signals that there may be room to prefetch

	mu      sync.Mutex
	stopped bool        // no more handlers may start
	lost    error       // set if another consumer may own the queue; nothing more is committed
	moveBy  time.Time   // the deadline for handing the queue over; zero if it is not moving
	mover   *time.Timer // cancels the handler shortly before moveBy
	leaving bool        // the queue is being given up, so its absence from the share is no loss
	hung    bool        // shutdown gave up on the handler, so its result is ignored

	batches       []*readBatch // the prefetched messages; the first batch is being handled
	buffered      int          // the number of messages in batches
	bufferedBytes int
	running       *turn
	retry         *turn // the next attempt of a failed or postponed message, due at retryAt
	retryAt       time.Time
	recheckAt     time.Time // alive checks the session again at this time

	readFrom        uint64             // offset of the next pull
	generation      uint64             // counts the revocations of prefetched messages
	abortPull       context.CancelFunc // cancels the pull in flight; nil if there is none
	cancelledInPull []uint64           // offsets that were cancelled since the open pull began

	done      uint64 // all messages below this offset are done
	committed uint64
	groupAt   uint64 // the broker's latest committed offset; above done if it has removed messages
	fresh     tally  // finished messages that are in no commit yet
	sent      tally  // finished messages in the commit in flight
	sentTo    uint64 // the offset in that commit; only the committer uses it
	dirty     bool   // the queue is in the committer's list
	urgent    bool   // the committer was asked to commit it at once
}

// tally counts finished messages whose offsets are not known to be committed.
type tally struct {
	n, bytes                    int
	acked, duplicates, rejected uint64
	notifications               []notification // the calls of OnSettled that wait for the commit
}

func newQueueRun(r *assignedRun, s *Session, own OwnedQueue, former *queueRun) *queueRun {
	q := &queueRun{
		r: r, s: s, own: own, done: own.Offset, committed: own.Offset, readFrom: own.Offset,
		ended: make(chan struct{}), wake: make(chan struct{}, 1), room: make(chan struct{}, 1),
	}
	if former != nil {
		q.previousEnded = former.ended
	}
	q.reading, q.end = context.WithCancel(s.ctx)
	return q
}

func (q *queueRun) start() {
	q.r.others.Go(q.read)
	go q.run()
}

// run waits for the previous claim's queueRun to end, and then processes the queue until it is stopped.
func (q *queueRun) run() {
	begun := true
	if q.previousEnded != nil {
		select {
		case <-q.previousEnded:
		case <-q.reading.Done():
			begun = false
		}
	}
	if begun {
		if limit := q.r.opts.ProgressTimeout; limit > 0 {
			time.AfterFunc(limit, q.lookForProgress)
		}
		if f := q.r.opts.Assigned.OnQueue; f != nil {
			q.callback("OnQueue", func() { f(q.own) })
		}
		q.work()
		return
	}
	q.leave(false)
}

// callback calls the user's function f and waits for it. f runs on its own goroutine, so that it can panic or call
// runtime.Goexit without harm.
func (q *queueRun) callback(name string, f func()) {
	returned := make(chan struct{})
	go func() {
		defer close(returned)
		defer func() {
			if v := recover(); v != nil {
				q.r.log.Error("panic in "+name, "queue", q.own.Queue, "error", fmt.Sprint(v), "stack", string(debug.Stack()))
			}
		}()
		f()
	}()
	<-returned
}

func (q *queueRun) signal() { signal(q.wake) }

func signal(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// stop prevents further handlers from starting, and drops the prefetched messages.
func (q *queueRun) stop() {
	q.mu.Lock()
	q.stopLocked()
	q.mu.Unlock()
}

// stopLocked is stop for a caller that holds q.mu.
func (q *queueRun) stopLocked() {
	q.stopped, q.batches, q.retry = true, nil, nil
	q.end()
}

// cancel cancels the running handler. It returns false if there is none, or if it was already cancelled.
func (q *queueRun) cancel(why error) bool {
	q.mu.Lock()
	t := q.running
	if t == nil || t.cancelled {
		q.mu.Unlock()
		return false
	}
	t.cancelled = true
	q.mu.Unlock()
	q.r.stats.cancelled.Add(1)
	t.ctx.cancel(why)
	return true
}

// lose stops the queue at once and cancels its handler, because another consumer may own it. It returns false if the
// queue was already lost or is being given up.
func (q *queueRun) lose(why error) bool {
	q.mu.Lock()
	if q.lost != nil || q.leaving {
		q.mu.Unlock()
		return false
	}
	q.lost = why
	q.stopLocked()
	over := q.fresh
	q.fresh = tally{}
	q.mu.Unlock()
	cause := why
	if !errors.Is(why, ErrSessionLost) {
		cause = lostBecause(ErrLeaseLost, why)
		q.r.log.Warn("queue lost", "queue", q.own.Queue, "claim", q.own.Claim, "error", why, "uncommitted", over.n)
	}
	q.cancel(cause)
	q.refuse(&over, cause)
	q.signal()
	return true
}

// refuse reports to the statistics and to OnSettled that the messages in p were not committed.
func (q *queueRun) refuse(p *tally, why error) {
	q.r.stats.refused.Add(uint64(p.n))
	for i := range p.notifications {
		p.notifications[i].err = why
	}
	q.r.notify(p.notifications)
}

// handOverMargin returns how long before the hand-over deadline the handler is cancelled. The margin gives it time to
// return, and the consumer time to commit.
func handOverMargin(left time.Duration) time.Duration {
	return min(max(left/10, 200*time.Millisecond), left/2)
}

// move stops the queue gracefully, because another consumer will get it after the time left.
func (q *queueRun) move(left time.Duration) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.stopped {
		return
	}
	q.moveBy = time.Now().Add(left)
	q.stopLocked()
	cancelled := fmt.Errorf("%w: %w: the queue had to be handed over within %v", ErrLeaseLost, ErrNotOwner, left)
	q.mover = time.AfterFunc(left-handOverMargin(left), func() {
		if q.cancel(cancelled) {
			q.r.log.Warn("a handler is cancelled: its queue goes to another consumer", "queue", q.own.Queue, "within", left)
		}
	})
}

// leave ends the queueRun after its last handler has returned. If the queue is moving, it commits and gives the queue
// up. begun is false if the queueRun was stopped before it could start.
func (q *queueRun) leave(begun bool) {
	q.mu.Lock()
	moves, lost, hung := !q.moveBy.IsZero(), q.lost, q.hung
	if moves {
		q.mover.Stop()
	}
	if moves && lost == nil && time.Now().After(q.moveBy) {
		lost = fmt.Errorf("%w: the time to hand the queue over has passed", ErrNotOwner)
	}
	q.mu.Unlock()
	if f := q.r.opts.Assigned.OnQueueGone; begun && !hung && f != nil {
		q.callback("OnQueueGone", func() { f(q.own, lost) })
	}
	if moves && q.flush() {
		ctx, cancel := q.s.withTimeout(q.s.ctx, answerTimeout)
		if err := q.s.GiveUpQueues(ctx, q.own.Topic, q.own); err != nil && q.s.Err() == nil {
			q.r.logRetry("cannot give up a queue", err)
		} else if err == nil {
			q.r.log.Info("handed a queue over to another consumer", "queue", q.own.Queue)
		}
		cancel()
	}
	if !begun {
		<-q.previousEnded
	}
	q.r.removeQueue(q)
	close(q.ended)
}

// flush waits until all finished messages are committed. It returns false if the queue is lost, or if the run is
// shutting down, which commits all queues itself.
func (q *queueRun) flush() bool {
	for {
		q.mu.Lock()
		clean := q.committed == q.done
		if q.leaving = clean && q.lost == nil; !clean && q.lost == nil {
			q.commitSoon(true)
		}
		lost := q.lost != nil
		q.mu.Unlock()
		if lost || clean {
			return !lost
		}
		select {
		case <-q.wake:
		case <-q.r.stopping:
			return false
		}
	}
}

// reportFailure logs the error or panic of the handler of t.
func (q *queueRun) reportFailure(t *turn) {
	level, what, stack := slog.LevelWarn, "a handler failed", ""
	if panicked, ok := t.outcome.err.(*panicError); ok {
		level, what, stack = slog.LevelError, "panic in a handler", panicked.stack
	} else if t.outcome.exhausted {
		level, what = slog.LevelError, "a handler failed, and its message has no retries left: the group does not get it again"
	} else if t.outcome.kind == OutcomeRejected {
		level, what = slog.LevelError, "a handler rejected a message: the group does not get it again"
	}
	q.r.reports.add(level, what, &t.d, t.outcome.reason, stack)
}
