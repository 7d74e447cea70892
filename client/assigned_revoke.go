package client

import (
	"slices"

	"github.com/leasemq/leasemq/protocol"
)

// Prefetched messages of an assigned queue have no lease, so the broker says when they must not start: after a pause,
// a new filter or a removal it revokes all of them, and the queue pulls again. A cancelled message is skipped by its
// offset instead, because a stream of cancellations would otherwise abort every pull.

// prefetchRevoked handles the push PREFETCH_REVOKED.
func (c *Client) prefetchRevoked(m protocol.PrefetchRevoked) {
	c.mu.Lock()
	s := c.sessions[m.Session]
	c.mu.Unlock()
	if s == nil {
		return
	}
	for _, q := range s.queueRuns() {
		if q.own.Topic == m.Topic && (m.Queue == protocol.AllQueues || q.own.Queue == int(m.Queue)) {
			q.revoke()
		}
	}
}

// queueRuns returns the queues on which RunAssigned works in the session.
func (s *Session) queueRuns() []*queueRun {
	r := s.assignedRun.Load()
	if r == nil {
		return nil
	}
	return slices.DeleteFunc(r.all(), func(q *queueRun) bool { return q.s != s })
}

// revoke drops the prefetched messages and pulls again from the first unfinished message. A running handler continues.
// If it fails, its message is tried again only after the new pull has returned that message.
func (q *queueRun) revoke() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.generation++
	q.batches, q.buffered, q.bufferedBytes = nil, 0, 0
	switch {
	case q.running != nil:
		q.readFrom = q.running.d.Offset
	case q.retry != nil:
		q.readFrom = q.retry.d.Offset
	default:
		q.readFrom = q.done
	}
	if q.abortPull != nil {
		q.abortPull()
	}
	signal(q.room)
}

// skip keeps a cancelled message from starting, and cancels its handler if it is running.
func (q *queueRun) skip(offset uint64) {
	q.mu.Lock()
	if q.abortPull != nil { // the answer on its way may contain the message
		q.cancelledInPull = append(q.cancelledInPull, offset)
	}
	for _, b := range q.batches {
		b.skip(offset)
	}
	if q.retry != nil && q.retry.d.Offset == offset {
		q.retry = nil
		q.doneTo(offset + 1)
		signal(q.wake)
	}
	t := q.running
	if t == nil || t.d.Offset != offset {
		q.mu.Unlock()
		return
	}
	first := !t.cancelled
	t.skipped, t.cancelled = true, true
	q.mu.Unlock()
	if first {
		q.r.stats.cancelled.Add(1)
		t.ctx.cancel(lostBecause(ErrLeaseLost, ErrCancelled))
	}
}

// skip marks the message at offset as cancelled, if the batch has yet to start it.
func (b *readBatch) skip(offset uint64) {
	for i := b.at; i < len(b.turns) && b.turns[i].d.Offset <= offset; i++ {
		if t := &b.turns[i]; t.d.Offset == offset {
			t.skipped = true
		}
	}
}

// confirmRetry checks the message that waits for its next attempt against what was pulled since the last revocation,
// and drops it if the broker no longer delivers it. It reports false while that is unknown. The caller holds q.mu.
func (q *queueRun) confirmRetry() bool {
	if q.retry == nil || q.retry.generation == q.generation {
		return true
	}
	switch t := q.peekRead(); {
	case t != nil && t.d.Offset == q.retry.d.Offset:
		q.nextRead()
		q.retry.generation = q.generation
	case t != nil, q.done > q.retry.d.Offset:
		q.retry = nil
	default:
		return false
	}
	return true
}
