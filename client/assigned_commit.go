package client

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// committer commits the offsets of all queues in one request. It does so CommitInterval after the first queue has new
// progress, or at once if a queue asks for that. It has one request in flight at a time, and batches the progress that
// accumulates meanwhile.
type committer struct {
	r             *assignedRun
	wake          chan struct{} // signals that the fields below have changed
	stopped       chan struct{}
	commitCtx     context.Context // cancelled to make the committer give up
	cancelCommits context.CancelFunc
	openCtx       context.Context // cancelled by close, which interrupts the request in flight
	cancelOpen    context.CancelFunc

	mu     sync.Mutex
	queues []*queueRun // the queues whose dirty flag is set
	urgent bool
	closed bool // no more queues will be added
}

func (c *committer) init(r *assignedRun) {
	c.r, c.wake, c.stopped = r, make(chan struct{}, 1), make(chan struct{})
	c.commitCtx, c.cancelCommits = context.WithCancel(context.Background())
	c.openCtx, c.cancelOpen = context.WithCancel(c.commitCtx)
}

// add schedules a commit of q, unless q.dirty shows that one is already scheduled. The caller holds q.mu, and sets
// q.dirty.
func (c *committer) add(q *queueRun, urgent bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !q.dirty {
		c.queues = append(c.queues, q)
	}
	c.urgent = c.urgent || urgent
	if urgent || len(c.queues) == 1 {
		signal(c.wake)
	}
}

func (c *committer) run() {
	defer close(c.stopped)
	var wait backOff
	for late := false; c.gather(); {
		ctx := c.openCtx
		if ctx.Err() != nil {
			ctx = c.commitCtx
		}
		queues := c.take()
		if len(queues) == 0 {
			continue
		}
		err := c.commit(ctx, queues)
		if err == nil {
			wait.reset()
			late = false
			continue
		}
		taken := errors.Is(err, ErrNotOwner) // all queues are lost, because the topic was recreated
		for _, q := range queues {
			if q.commitFailed(err, taken || c.commitCtx.Err() != nil || q.s.Err() != nil); taken {
				q.lose(err)
			}
		}
		if taken || ctx.Err() != nil {
			continue
		}
		if s := queues[0].s; s.Err() == nil && (late || !errors.Is(err, context.DeadlineExceeded)) {
			c.r.logRetry("cannot commit", err)
		}
		late = true
		pause(c.commitCtx, wait.next())
	}
}

// gather waits until a commit is due. It returns false once the committer is closed and has nothing left.
func (c *committer) gather() bool {
	timer := time.NewTimer(c.r.opts.Assigned.CommitInterval)
	defer timer.Stop()
	var due <-chan time.Time
	for {
		c.mu.Lock()
		some, now, closed := len(c.queues) > 0, c.urgent, c.closed
		c.mu.Unlock()
		switch {
		case some && (now || closed):
			return true
		case closed:
			return false
		case some && due == nil:
			timer.Reset(c.r.opts.Assigned.CommitInterval)
			due = timer.C
		}
		select {
		case <-c.wake:
		case <-due:
			return true
		}
	}
}

// take returns the queues that have new progress, and calls beginCommit for each.
func (c *committer) take() []*queueRun {
	c.mu.Lock()
	queues := c.queues
	c.queues, c.urgent = nil, false
	c.mu.Unlock()
	n := 0
	for _, q := range queues {
		if q.beginCommit() {
			queues[n] = q
			n++
		}
	}
	return queues[:n]
}

// commit sends the offsets of queues and applies the results. It returns an error only if the whole request failed.
func (c *committer) commit(ctx context.Context, queues []*queueRun) error {
	s := queues[0].s // the queues of earlier sessions are lost, so all have this session
	ctx, cancel := s.withTimeout(ctx, answerTimeout)
	defer cancel()
	defer context.AfterFunc(s.ctx, cancel)()
	offsets := make([]QueueOffset, len(queues))
	for i, q := range queues {
		offsets[i] = QueueOffset{Queue: q.own.Queue, Claim: q.own.Claim, Offset: q.sentTo}
	}
	results, err := s.CommitOffsets(ctx, c.r.k.topic, offsets)
	if results == nil {
		return err
	}
	for i, q := range queues {
		if err := results[i].Err; err != nil {
			q.commitFailed(err, true)
			q.lose(err)
		} else {
			q.committedTo(offsets[i].Offset)
		}
	}
	return nil
}

// close commits the remaining progress and stops the committer. It gives up after within. That commit does not wait for
// the request in flight, which a slow disk could delay until the run unregisters.
func (c *committer) close(within time.Duration) {
	timer := time.AfterFunc(within, c.cancelCommits)
	defer timer.Stop()
	c.cancelOpen()
	c.mu.Lock()
	c.closed = true
	c.mu.Unlock()
	signal(c.wake)
	<-c.stopped
	c.cancelCommits()
}

// beginCommit moves q.fresh to q.sent. It returns false if there is nothing to commit.
func (q *queueRun) beginCommit() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.dirty, q.urgent = false, false
	if q.lost != nil || q.done == q.committed {
		return false
	}
	q.sent, q.fresh, q.sentTo = q.fresh, tally{}, q.done
	return true
}

// committedTo records that the broker has stored the commit of offset, and queues the calls of OnSettled.
func (q *queueRun) committedTo(offset uint64) {
	q.mu.Lock()
	sent := q.sent
	q.sent, q.committed = tally{}, offset
	q.mu.Unlock()
	q.signal()
	stats := q.r.stats
	stats.acked.Add(sent.acked + sent.duplicates)
	stats.duplicates.Add(sent.duplicates)
	stats.rejected.Add(sent.rejected)
	q.r.notify(sent.notifications)
}

// commitFailed handles a commit that failed with why. It schedules a retry, unless final is set or the queue is lost.
func (q *queueRun) commitFailed(why error, final bool) {
	q.mu.Lock()
	sent := q.sent
	q.sent = tally{}
	if !final && q.lost == nil {
		q.fresh = sent.and(&q.fresh)
		q.commitSoon(true)
		q.mu.Unlock()
		return
	}
	if q.lost != nil {
		why = q.lost
	}
	q.mu.Unlock()
	q.refuse(&sent, why)
}

func (p tally) and(later *tally) tally {
	return tally{
		n: p.n + later.n, bytes: p.bytes + later.bytes, notifications: append(p.notifications, later.notifications...),
		acked: p.acked + later.acked, duplicates: p.duplicates + later.duplicates, rejected: p.rejected + later.rejected,
	}
}

// notify queues calls of OnSettled.
func (r *assignedRun) notify(list []notification) {
	if len(list) == 0 || r.notifier.call == nil {
		return
	}
	r.notifyMu.Lock()
	defer r.notifyMu.Unlock()
	for i := range list {
		r.notifier.add(list[i].d, list[i].err)
	}
}

// notifierBehind reports whether OnSettled is so far behind that prefetching must pause.
func (r *assignedRun) notifierBehind() bool {
	if r.notifier.call == nil {
		return false
	}
	r.notifyMu.Lock()
	defer r.notifyMu.Unlock()
	return r.notifier.backlog() >= protocol.MaxReclaimReceipts
}
