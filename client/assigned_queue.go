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

// queueRun is the work on one queue under one claim. One goroutine reads ahead (assigned_read.go), one calls the
// handler (assigned_work.go). It is over when it was stopped and the handler has returned.
type queueRun struct {
	r   *assignedRun
	s   *Session
	own OwnedQueue

	before  <-chan struct{} // closed when the handlers of the claim before have returned; nil: there is none
	ended   chan struct{}
	reading context.Context // ends when no message of the queue is to be begun any more
	end     context.CancelFunc
	wake    chan struct{} // room for one signal: there may be something to handle
	room    chan struct{} // room for one signal: there may be room for more messages

	mu      sync.Mutex
	stopped bool        // no message is begun any more
	lost    error       // others may have the queue: nothing is committed
	moveBy  time.Time   // another consumer has the queue then; zero: it stays
	mover   *time.Timer // cancels the handler before
	leaving bool        // it is being given up: it may be missing in the share
	hung    bool        // the run has ended without its handler: what that returns does not count

	batches       []*readBatch // the first is being handled
	buffered      int          // messages in them
	bufferedBytes int
	running       *turn
	again         *turn // with which the handler is called again
	againAt       time.Time
	lookAt        time.Time // the session is known to be alive until then

	readFrom        uint64             // offset of the next pull
	generation      uint64             // counts the revocations of prefetched messages
	abortPull       context.CancelFunc // of the open pull; nil: there is none
	cancelledInPull []uint64           // offsets that were cancelled since the open pull began

	done      uint64 // all below is done
	committed uint64
	groupAt   uint64 // as the broker has told last; above done where it has removed messages
	fresh     passed // and in no commit yet
	sent      passed // in the commit that is under way
	sentTo    uint64 // its offset; the committer's
	dirty     bool   // the committer has the queue in its list
	hurried   bool   // and does not wait for its interval
}

// passed is what was done with messages that are not known to be committed.
type passed struct {
	n, bytes                    int
	acked, duplicates, rejected uint64
	untold                      []told // for OnSettled
}

func newQueueRun(r *assignedRun, s *Session, own OwnedQueue, former *queueRun) *queueRun {
	q := &queueRun{
		r: r, s: s, own: own, done: own.Offset, committed: own.Offset, readFrom: own.Offset,
		ended: make(chan struct{}), wake: make(chan struct{}, 1), room: make(chan struct{}, 1),
	}
	if former != nil {
		q.before = former.ended
	}
	q.reading, q.end = context.WithCancel(s.ctx)
	return q
}

func (q *queueRun) start() {
	q.r.others.Go(q.read)
	go q.run()
}

// run works on the queue until that is over.
func (q *queueRun) run() {
	begun := true
	if q.before != nil {
		select {
		case <-q.before:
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

// callback calls a function of the user's on a goroutine of its own, which it may end.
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

// stop has no message begun any more, and drops what was read ahead.
func (q *queueRun) stop() {
	q.mu.Lock()
	q.stopLocked()
	q.mu.Unlock()
}

// stopLocked is stop for who holds q.mu.
func (q *queueRun) stopLocked() {
	q.stopped, q.batches, q.again = true, nil, nil
	q.end()
}

// cancel ends the context of the handler that runs; false: there is none, or that was done before.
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

// lose ends the work at once because others may have the queue. It is false when it was lost before.
func (q *queueRun) lose(why error) bool {
	q.mu.Lock()
	if q.lost != nil || q.leaving {
		q.mu.Unlock()
		return false
	}
	q.lost = why
	q.stopLocked()
	over := q.fresh
	q.fresh = passed{}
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

// refuse tells that what p has was not committed.
func (q *queueRun) refuse(p *passed, why error) {
	q.r.stats.refused.Add(uint64(p.n))
	for i := range p.untold {
		p.untold[i].err = why
	}
	q.r.tell(p.untold)
}

// handOverMargin is how long before the end of its time a handler is cancelled whose queue is to move: it is to return,
// and what was done is to be committed.
func handOverMargin(left time.Duration) time.Duration {
	return min(max(left/10, 200*time.Millisecond), left/2)
}

// move ends the work on the queue in order, since another consumer is to have it after the time given.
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

// leave ends the work on the queue when its last handler has returned. begun is false if there never was one.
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
		ctx, cancel := context.WithTimeout(q.s.ctx, answerPatience)
		if err := q.s.GiveUpQueues(ctx, q.own.Topic, q.own); err != nil && q.s.Err() == nil {
			q.r.complain("cannot give up a queue", err)
		} else if err == nil {
			q.r.log.Info("handed a queue over to another consumer", "queue", q.own.Queue)
		}
		cancel()
	}
	if !begun {
		<-q.before
	}
	q.r.over(q)
	close(q.ended)
}

// flush waits until what is done is committed. It is false when the queue was lost, or when the run ends, which commits
// everything.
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

// reportFailure logs what the handler of t ended with.
func (q *queueRun) reportFailure(t *turn) {
	level, what, stack := slog.LevelWarn, "a handler failed", ""
	if panicked, ok := t.outcome.err.(*panicError); ok {
		level, what, stack = slog.LevelError, "panic in a handler", panicked.stack
	} else if t.outcome.kind == OutcomeRejected {
		level, what = slog.LevelError, "a handler rejected a message: the group does not get it again"
	}
	q.r.reports.add(level, what, &t.d, t.outcome.reason, stack)
}
