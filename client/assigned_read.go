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
	next := q.own.Offset
	var wait backOff
	late := false // the pull before got no answer in time
	for q.waitForRoom() {
		began := time.Now()
		a, err := q.pull(next)
		switch {
		case err == nil && a.MoveMs > 0:
			q.move(milliseconds(a.MoveMs))
			return
		case err == nil:
			from := next
			next, err = q.take(a, next)
			if err == nil && (next > from || time.Since(began) >= emptyTooSoon) {
				wait.reset()
				late = false
				continue
			}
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

func (q *queueRun) pull(next uint64) (*protocol.PullAnswer, error) {
	ctx, cancel := context.WithTimeout(q.reading, fetchAwait+answerPatience)
	defer cancel()
	o := &q.r.opts.Assigned
	q.mu.Lock()
	n, bytes := o.ReadAhead-q.buffered, o.ReadAheadBytes-q.bufferedBytes
	q.mu.Unlock()
	return q.s.pull(ctx, &PullOptions{
		Topic: q.own.Topic, Queue: q.own.Queue, Claim: q.own.Claim, Offset: next,
		Max: min(n, protocol.MaxPopMessages), MaxBytes: bytes, Await: fetchAwait,
	})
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

// take puts what came from offset on behind what was read before, and returns where to go on. A record that was damaged
// on its way is read again: the broker passes those that its log cannot give.
func (q *queueRun) take(a *protocol.PullAnswer, from uint64) (next uint64, err error) {
	b := &readBatch{turns: make([]turn, len(a.Rows)), next: a.Next}
	next = from
	for i := range b.turns {
		t := &b.turns[i]
		record := a.Record(i)
		t.d.read(protocol.OpPull, q.own.Topic, record)
		if err = t.d.err; err != nil {
			b.turns, b.next = b.turns[:i], next
			break
		}
		t.q, t.bytes = q, len(record)
		t.d.session, t.d.turn, t.d.Token, t.d.Attempt = q.s, t, q.own.Claim, 1
		b.bytes += len(record)
		next = t.d.Offset + 1
	}
	if a.Damaged > 0 {
		q.r.reports.put(event{eventKind: eventKind{
			slog.LevelError, "messages are passed: the broker's log is damaged there", fmt.Sprintf("queue %d, %d messages from offset %d on", q.own.Queue, a.Damaged, from),
		}})
	}
	q.r.stats.popped.Add(uint64(len(b.turns)))
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.stopped || b.next == from {
		return b.next, err
	}
	q.batches = append(q.batches, b)
	q.buffered += len(b.turns)
	q.bufferedBytes += b.bytes
	signal(q.wake)
	return b.next, err
}

// nextRead is the next message that was read; nil: there is none yet. The caller holds q.mu.
func (q *queueRun) nextRead() *turn {
	for len(q.batches) > 0 {
		b := q.batches[0]
		if b.at < len(b.turns) {
			b.at++
			return &b.turns[b.at-1]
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
