package leader

import (
	"github.com/leasemq/leasemq/broker/internal/leader/deadletter"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/history"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/text/errorprint"
)

// A message may have a start deadline (codec.StartWithin). A pop detects a missed deadline only when it has read the
// body. The message then becomes a dead letter of the group instead of being delivered. A retried dead letter is always
// delivered, however late it is. Package state applies the same rule when it decides whether a job is open, and
// deadletter.LateRetries applies it to the retrying jobs of ordered groups, and to jobs that a client asks about.
//
// A pop treats the message of a transaction that was never committed (codec.IsUncommitted) in the same way. An assigned
// group has no dead letters, and skips it.

// uncommittedText is the error of such a dead letter.
const uncommittedText = "its transaction was never committed"

// payloadOf returns the sender's encoding of the message in a verified record. flags come from its index entry.
func payloadOf(flags uint32, record []byte) []byte {
	assigned := codec.MessageAssignedBytes
	if flags&delay.QueueEntryFlag != 0 {
		assigned = codec.DelayedAssignedBytes
	}
	return record[codec.HeaderBytes+assigned:]
}

// checkDeliverable returns errUncommitted or errLate if the message in a verified record must not be delivered.
func (en *encoder) checkDeliverable(w *Pop, row *popRow, record []byte) error {
	switch payload := payloadOf(row.flags, record); {
	case row.allowLate:
	case codec.IsUncommitted(record, payload):
		return errUncommitted
	case !w.pull.on && codec.StartWithin(payload) != 0:
		nowMs, aheadMs := en.DelayNowMs(), en.Delay.AheadMs()
		deadline := state.DeadlineOf(record, row.flags, aheadMs)
		if deadline.MissedAt(nowMs, aheadMs) {
			return errLate
		}
		if row.attempts > immediateInterruptions { // a wait can follow this attempt, and the record is not at hand then
			en.sessions.noteDeadline(interruptedJob{w.subID, place{row.queue, row.offset}}, deadline.WithinMs-(nowMs-deadline.FromMs))
		}
	}
	return nil
}

// runsAnyway reports whether a message that checkDeliverable has refused with why is delivered, because it is a retried
// dead letter, or because it is only late and cannot become a dead letter. It takes the lock.
func (en *encoder) runsAnyway(w *Pop, row *popRow, why error) bool {
	if w.pull.on {
		return false
	}
	h, _ := en.HistoryOf(history.Message{Sub: w.subID, Queue: row.queue, Offset: row.offset})
	en.Lock()
	defer en.Unlock()
	slot, ok := en.State.Leases.SlotOf(w.subID)
	return why == errLate && !en.dead.HasRoom() ||
		ok && deadletter.WasRetried(en.State.Leases.Look(slot, row.queue, row.offset), h.Attempts)
}

// deadLetterLate turns a leased message that its holder has not received into a dead letter. It needs the lock.
func (en *encoder) deadLetterLate(w *Pop, row *undeliverableRow, token uint64) {
	m := codec.Attempted{Sub: w.subID, Queue: row.queue, Offset: row.offset, Token: token}
	attempt := deadletter.Attempt{End: codec.AttemptTooLate, Session: w.session, Message: m}
	if row.why == errUncommitted {
		attempt.Error, attempt.Print = uncommittedText, errorprint.Of(uncommittedText)
	}
	en.dead.CountDead(w.group, &m)
	en.dead.NoteAttemptEnd(attempt)
	en.leases.flushChange(en.leases.beginChange(w.subID, w.session, codec.ChangeEntry{
		Queue: row.queue, Kind: codec.ChangeTooLate, Offset: row.offset, Token: token, AtMs: codec.DeadAtMs,
	}))
}

// EndIfLate makes a message a dead letter of each group in which it has missed its start deadline, so that a query does
// not report it as ready. It returns those subscriptions, including any in which the record must wait. It takes the lock.
func (ld *Leader) EndIfLate(m state.MessageName) (late []uint32) {
	job, ok := ld.ReadJob(m)
	if !ok || !ld.Now().Misses(job.Deadline, 0) {
		return nil
	}
	var subs []uint32
	ld.Hold(func(*journal.Tx) {
		table := ld.State.Leases
		for _, slot := range table.SubsOf(m.Topic) {
			g, _ := ld.State.Sessions.GroupByID(table.At(slot).Group)
			if !g.Rules.Assigned && (table.IsUnsettled(slot, m.Queue, m.Offset) || table.Accepts(slot, job.TagHash)) {
				subs = append(subs, table.At(slot).ID)
			}
		}
	})
	for _, sub := range subs {
		if ld.late.EndIfLate(sub, m, job.Deadline) {
			late = append(late, sub)
		}
	}
	return late
}
