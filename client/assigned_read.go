package client

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// readBatch is what one PULL has brought.
type readBatch struct {
	turns []turn
	at    int    // the next one to be handled
	next  uint64 // where the queue goes on behind them
	bytes int
}

// tellerPatience is how often it is looked whether OnSettled has caught up.
const tellerPatience = 10 * time.Millisecond

// read reads ahead until the queue is stopped: one PULL at a time, as long as there is room.
func (q *queueRun) read() {
	var wait backOff
	late := false // the pull before got no answer in time
	for q.waitForRoom() {
		began := time.Now()
		advanced, err := q.pull()
		if err == nil && (advanced || time.Since(began) >= emptyTooSoon) {
			wait.reset()
			late = false
			continue
		}
		switch {
		case err == nil: // a broker that answers EMPTY without waiting is not asked again at once
		case q.reading.Err() != nil:
			return
		case errors.Is(err, ErrNotOwner):
			q.lose(err)
			return
		case endsRun(err):
			q.r.fail(err)
			return
		case errors.Is(err, context.DeadlineExceeded) && !late:
			late = true // an outage in the middle of a pull takes the time of that one
		default:
			q.r.complain("cannot read a queue", err)
		}
		if !pause(q.reading, wait.next()) {
			return
		}
	}
}

// pull makes one PULL and buffers its messages. advanced reports whether the next one can follow at once.
func (q *queueRun) pull() (advanced bool, err error) {
	ctx, cancel := context.WithTimeout(q.reading, fetchAwait+answerPatience)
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

// waitForRoom waits until half of what may be read ahead is free; false: the queue is stopped.
func (q *queueRun) waitForRoom() bool {
	for q.reading.Err() == nil {
		o := &q.r.opts.Assigned
		q.mu.Lock()
		room := 2*q.buffered <= o.ReadAhead && 2*q.bufferedBytes <= o.ReadAheadBytes && q.buffered < o.ReadAhead
		q.mu.Unlock()
		switch {
		case room && !q.r.tellerBehind():
			return true
		case room:
			pause(q.reading, tellerPatience)
			continue
		}
		select {
		case <-q.room:
		case <-q.reading.Done():
		}
	}
	return false
}

// decode makes a batch of the answer to a pull from an offset. The batch ends before a record that was damaged on its
// way, which is then read again: the broker skips the records that are damaged in its log.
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

// nextRead takes the next message that was read; nil: there is none yet. The caller holds q.mu.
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
