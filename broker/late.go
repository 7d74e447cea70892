package broker

import (
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/history"
	"github.com/leasemq/leasemq/state"
)

// A message may say for how long it is worth starting (codec.StartWithin). A pop finds out that it is too late when it
// has read the body. Then nobody gets the message: it is a dead letter of the group. One that is retried after that is
// given out all the same.

// payloadOf is the message in a record, which has been checked, as its sender encoded it. flags are those of its index
// entry.
func payloadOf(flags uint32, record []byte) []byte {
	assigned := codec.MessageAssignedBytes
	if flags&delay.QueueEntryFlag != 0 {
		assigned = codec.DelayedAssignedBytes
	}
	return record[codec.HeaderBytes+assigned:]
}

// isLate tells whether the message in a record, which has been checked, is not worth starting any more.
func (e *Engine) isLate(row *popRow, record []byte) bool {
	withinMs := codec.StartWithin(payloadOf(row.flags, record))
	if withinMs == 0 || row.anyway {
		return false
	}
	return e.journal.WallMs(e.clock.Mono())-e.visibleMs(record, row.flags) > withinMs
}

// visibleMs is state.VisibleMs.
func (e *Engine) visibleMs(record []byte, flags uint32) int64 {
	return state.VisibleMs(record, flags, e.delay.AheadMs())
}

// wasLate tells whether the message has been a dead letter for that before, as far as its attempts are kept, or can't
// become one.
func (e *Engine) wasLate(w *waiter, row *popRow) bool {
	attempts, _, err := e.historyOf(history.Message{Sub: w.subID, Queue: row.queue, Offset: row.offset})
	if err == nil && slices.ContainsFunc(attempts, func(a codec.Attempt) bool { return a.End == codec.AttemptTooLate }) {
		return true
	}
	sec := e.enter()
	defer sec.leave()
	return !sec.mayDie()
}

// killLate makes a leased message, which its holder has not heard of, a dead letter.
func (e *section) killLate(w *waiter, row *badRow, token uint64) {
	e.countDead(w.group)
	e.attemptEnds(endedAttempt{codec.AttemptTooLate, w.session, "", 0, codec.Attempted{Sub: w.subID, Queue: row.queue, Offset: row.offset, Token: token}})
	rec := &e.scratch.change
	*rec = codec.Change{Sub: w.subID, Session: w.session, Entries: append(rec.Entries[:0], codec.ChangeEntry{
		Queue: row.queue, Kind: codec.ChangeTooLate, Offset: row.offset, Token: token, AtMs: codec.DeadAtMs,
	})}
	e.flushChange(rec)
}
