package leader

import (
	"github.com/leasemq/leasemq/broker/internal/leader/deadletter"
	"github.com/leasemq/leasemq/broker/internal/leader/encoder"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state"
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

// deadLetterLate turns a leased message that its holder has not received into a dead letter. It needs the lock.
func (ps *pops) deadLetterLate(w *Pop, row *encoder.Undeliverable, token uint64) {
	m := codec.Attempted{Sub: w.subID, Queue: row.Queue, Offset: row.Offset, Token: token}
	attempt := deadletter.Attempt{End: codec.AttemptTooLate, Session: w.session, Message: m}
	if row.Why == encoder.ErrUncommitted {
		attempt.Error, attempt.Print = uncommittedText, errorprint.Of(uncommittedText)
	}
	ps.dead.CountDead(w.group, &m)
	ps.dead.NoteAttemptEnd(attempt)
	ps.leases.flushChange(ps.leases.beginChange(w.subID, w.session, codec.ChangeEntry{
		Queue: row.Queue, Kind: codec.ChangeTooLate, Offset: row.Offset, Token: token, AtMs: codec.DeadAtMs,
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
		for _, slot := range table.Subs.OfTopic(m.Topic) {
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
