package client

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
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
	ctx, cancel := context.WithTimeout(q.reading, fetchAwait+answerTimeout)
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
	next := from
	for i := range b.turns {
		t := &b.turns[i]
		record := a.Record(i)
		t.d.read(protocol.OpPull, q.own.Topic, record)
		if err = t.d.err; err != nil {
			b.turns, b.next = b.turns[:i], next
			break
		}
		t.q, t.bytes, t.generation = q, len(record), generation
		t.d.session, t.d.turn, t.d.Token, t.d.Attempt = q.s, t, q.own.Claim, 1
		b.bytes += len(record)
		next = t.d.Offset + 1
	}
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
