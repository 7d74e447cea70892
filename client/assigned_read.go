package client

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// readBatch holds the messages of one PULL.
type readBatch struct {
	turns []turn
	at    int    // the index of the next turn to handle
	next  uint64 // the queue offset after the batch
	bytes int
}

// notifierPollInterval is how often a reader checks whether OnSettled has caught up.
const notifierPollInterval = 10 * time.Millisecond

// read prefetches until the queue is stopped. It sends one PULL at a time, whenever there is room.
func (q *queueRun) read() {
	var wait backOff
	late := false // the previous pull timed out
	for q.waitForRoom() {
		began := time.Now()
		advanced, err := q.pull()
		if err == nil && (advanced || time.Since(began) >= emptyTooSoon) {
			wait.reset()
			late = false
			continue
		}
		switch {
		case err == nil: // back off if the broker answers EMPTY without waiting
		case q.reading.Err() != nil:
			return
		case errors.Is(err, ErrNotOwner):
			q.lose(err)
			return
		case endsRun(err):
			q.r.fail(err)
			return
		case errors.Is(err, context.DeadlineExceeded) && !late:
			late = true // one timeout is expected after an outage, so it is not logged
		default:
			q.r.logRetry("cannot read a queue", err)
		}
		if !pause(q.reading, wait.next()) {
			return
		}
	}
}

// pull makes one PULL and buffers its messages. advanced reports whether the next one can follow at once.
func (q *queueRun) pull() (advanced bool, err error) {
	ctx, cancel := q.s.withTimeout(q.reading, fetchAwait+answerTimeout)
	defer cancel()
	o := &q.r.opts.Assigned
	q.mu.Lock()
	n, bytes := o.ReadAhead-q.buffered, o.ReadAheadBytes-q.bufferedBytes
	from, generation := q.readFrom, q.generation
	q.abortPull = cancel
	q.mu.Unlock()
	a, err := q.s.pull(ctx, &PullOptions{
		Topic: q.own.Topic, Queue: q.own.Queue, Claim: q.own.Claim, Offset: from,
		Max: min(n, protocol.MaxPopMessages), MaxBytes: bytes, Await: fetchAwait,
	})
	b := &readBatch{next: from}
	switch {
	case err == nil && a.MoveMs > 0:
		q.move(milliseconds(a.MoveMs))
		return true, nil
	case err == nil:
		b, err = q.decode(a, from, generation)
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	cancelled := q.cancelledInPull
	q.abortPull, q.cancelledInPull = nil, nil
	switch {
	case q.generation != generation:
		return true, nil
	case q.stopped || b.next == from:
		return false, err
	}
	for _, offset := range cancelled {
		b.skip(offset)
	}
	q.readFrom = b.next
	q.batches = append(q.batches, b)
	q.buffered += len(b.turns)
	q.bufferedBytes += b.bytes
	signal(q.wake)
	return b.next > from, err
}

// waitForRoom waits until half of the prefetch buffer is free. It returns false if the queue is stopped.
func (q *queueRun) waitForRoom() bool {
	for q.reading.Err() == nil {
		o := &q.r.opts.Assigned
		q.mu.Lock()
		room := 2*q.buffered <= o.ReadAhead && 2*q.bufferedBytes <= o.ReadAheadBytes && q.buffered < o.ReadAhead
		q.mu.Unlock()
		switch {
		case room && !q.r.notifierBehind():
			return true
		case room:
			pause(q.reading, notifierPollInterval)
			continue
		}
		select {
		case <-q.room:
		case <-q.reading.Done():
		}
	}
	return false
}

// decode converts the answer to a pull from the offset from into a batch. A record that was damaged in transit ends the
// batch, so that it is pulled again. The broker itself skips records that are damaged in its log.
func (q *queueRun) decode(a *protocol.PullAnswer, from, generation uint64) (b *readBatch, err error) {
	b = &readBatch{turns: make([]turn, len(a.Rows)), next: a.Next}
	records := openRecords(protocol.OpPull, q.own.Topic, a.Records)
	defer records.close()
	next := from
	for i := range b.turns {
		t := &b.turns[i]
		bytes := records.read(&t.d.StoredMessage, a.Rows[i])
		if err = t.d.err; err != nil {
			b.turns, b.next = b.turns[:i], next
			break
		}
		t.q, t.bytes, t.generation = q, bytes, generation
		t.d.session, t.d.turn, t.d.Token, t.d.Attempt = q.s, t, q.own.Claim, 1
		b.bytes += bytes
		next = t.d.Offset + 1
	}
	records.expandMembers()
	if a.Damaged > 0 {
		q.r.reports.put(event{eventKind: eventKind{
			slog.LevelError, "skipped messages because the broker's log is damaged",
			fmt.Sprintf("queue %d, %d messages from offset %d on", q.own.Queue, a.Damaged, from),
		}})
	}
	q.r.stats.popped.Add(uint64(len(b.turns)))
	return b, err
}

// nextRead removes and returns the next prefetched message, or nil. The caller holds q.mu.
func (q *queueRun) nextRead() *turn {
	t := q.peekRead()
	if t != nil {
		q.batches[0].at++
	}
	return t
}

// peekRead is nextRead without taking the message. It skips messages that were cancelled, and one that was finished
// while it was pulled again.
func (q *queueRun) peekRead() *turn {
	for len(q.batches) > 0 {
		b := q.batches[0]
		for ; b.at < len(b.turns); b.at++ {
			if t := &b.turns[b.at]; !t.skipped && t.d.Offset >= q.done {
				return t
			}
		}
		q.batches[0] = nil
		q.batches = q.batches[1:]
		q.buffered -= len(b.turns)
		q.bufferedBytes -= b.bytes
		q.doneTo(b.next)
		signal(q.room)
	}
	return nil
}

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
