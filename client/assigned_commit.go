package client

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// committer commits what is done, of all queues in one call: some time after the first of them has something new, or at
// once where a queue waits for it. One call is under way at a time, and what is done meanwhile gathers for the next.
type committer struct {
	r        *assignedRun
	wake     chan struct{} // room for one: there is something new
	stopped  chan struct{}
	settling context.Context // ends when it is to give up
	giveUp   context.CancelFunc

	mu     sync.Mutex
	queues []*queueRun // those with queueRun.dirty
	urgent bool
	closed bool // nothing more comes
}

func (c *committer) init(r *assignedRun) {
	c.r, c.wake, c.stopped = r, make(chan struct{}, 1), make(chan struct{})
	c.settling, c.giveUp = context.WithCancel(context.Background())
}

// add has what is done in q committed. The caller holds q.mu, and sees to it that q is added once.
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
		queues := c.take()
		if len(queues) == 0 {
			continue
		}
		err := c.commit(queues)
		if err == nil {
			wait.reset()
			late = false
			continue
		}
		taken := errors.Is(err, ErrNotOwner) // all of them: the topic was made anew
		for _, q := range queues {
			if q.uncommitted(err, taken || c.settling.Err() != nil || q.s.Err() != nil); taken {
				q.lose(err)
			}
		}
		if taken {
			continue
		}
		if s := queues[0].s; s.Err() == nil && c.settling.Err() == nil && (late || !errors.Is(err, context.DeadlineExceeded)) {
			c.r.complain("cannot commit", err)
		}
		late = true
		pause(c.settling, wait.next())
	}
}

// gather waits until something is to be committed; false: nothing more comes.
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

// take are the queues with something new. What was done in them is queueRun.sent then.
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

// commit sends what is done in queues. An error says that the broker has not decided.
func (c *committer) commit(queues []*queueRun) error {
	s := queues[0].s // there is one session at a time, and queues of another one are lost
	ctx, cancel := context.WithTimeout(c.settling, answerPatience)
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
			q.uncommitted(err, true)
			q.lose(err)
		} else {
			q.committedTo(offsets[i].Offset)
		}
	}
	return nil
}

// close has the rest committed, within the time given.
func (c *committer) close(within time.Duration) {
	timer := time.AfterFunc(within, c.giveUp)
	defer timer.Stop()
	c.mu.Lock()
	c.closed = true
	c.mu.Unlock()
	signal(c.wake)
	<-c.stopped
	c.giveUp()
}

// beginCommit moves what was done in q to what is on its way; false: there is nothing to commit.
func (q *queueRun) beginCommit() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.dirty, q.hurried = false, false
	if q.lost != nil || q.done == q.committed {
		return false
	}
	q.sent, q.fresh, q.sentTo = q.fresh, passed{}, q.done
	return true
}

// committedTo notes that the broker has it on disk that everything below offset is done.
func (q *queueRun) committedTo(offset uint64) {
	q.mu.Lock()
	sent := q.sent
	q.sent, q.committed = passed{}, offset
	q.mu.Unlock()
	q.signal()
	stats := q.r.stats
	stats.acked.Add(sent.acked + sent.duplicates)
	stats.duplicates.Add(sent.duplicates)
	stats.rejected.Add(sent.rejected)
	q.r.tell(sent.untold)
}

// uncommitted notes that a commit has failed because of why: it is to be made again, unless that is final.
func (q *queueRun) uncommitted(why error, final bool) {
	q.mu.Lock()
	sent := q.sent
	q.sent = passed{}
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

func (p passed) and(later *passed) passed {
	return passed{
		n: p.n + later.n, bytes: p.bytes + later.bytes, untold: append(p.untold, later.untold...),
		acked: p.acked + later.acked, duplicates: p.duplicates + later.duplicates, rejected: p.rejected + later.rejected,
	}
}

// tell has OnSettled called.
func (r *assignedRun) tell(list []told) {
	if len(list) == 0 || r.teller.call == nil {
		return
	}
	r.tellMu.Lock()
	defer r.tellMu.Unlock()
	for i := range list {
		r.teller.add(list[i].d, list[i].err)
	}
}

// tellerBehind tells whether OnSettled is so far behind that no more messages are read.
func (r *assignedRun) tellerBehind() bool {
	if r.teller.call == nil {
		return false
	}
	r.tellMu.Lock()
	defer r.tellMu.Unlock()
	return r.teller.behind() >= protocol.MaxReclaimReceipts
}
