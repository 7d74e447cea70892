package deadletter

import (
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/tasks"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/history"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// An ATTEMPTS record follows each record that ends attempts without an ack. It only informs operators and affects no
// decision, so it is omitted when the disk or the log's buffer is full. A traceback is omitted earlier, as soon as the
// disk refuses new messages.

// Attempt is an attempt that ends by the record that is appended next.
type Attempt struct {
	End     codec.AttemptEnd
	Session uint64
	Error   string
	Print   uint64          // fingerprint of the error, computed before the lock is taken
	Message codec.Attempted // Number and Before are filled in when it is written

	Traceback string // at most codec.MaxTracebackBytes; may be empty
}

// HasRoom reports whether one more message may become a dead letter.
func (dl *Letters) HasRoom() bool {
	if dl.State.Leases.Dead() >= dl.Limits.DeadLetters {
		const what = "dead letters of all groups; failing messages are retried instead of becoming dead letters"
		dl.WarnLimit("dead-letters", node.AtLimit(what, "dead-letters", dl.Limits.DeadLetters))
	}
	return dl.State.Leases.Dead()+len(dl.endedAttempts) < dl.Limits.DeadLetters
}

// ReachesLimit reports whether a leased message becomes a dead letter after the given number of attempts that ended in
// one way, and counts it in the metrics if so. A limit of 0 means no limit.
func (dl *Letters) ReachesLimit(group uint32, m *codec.Attempted, ends int, limit uint8) bool {
	if limit == 0 || ends < int(limit) || dl.isCancelled(m) || !dl.HasRoom() {
		return false
	}
	dl.CountDead(group, m)
	return true
}

// isCancelled reports whether a message was cancelled while it was leased. Such a message is not retried.
func (dl *Letters) isCancelled(m *codec.Attempted) bool {
	slot, ok := dl.State.Leases.Subs.SlotOf(m.Sub)
	return ok && dl.State.Leases.Look(slot, m.Queue, m.Offset).Progress == lease.Passed
}

// CountDead counts a new dead letter of a group in the metrics.
func (dl *Letters) CountDead(group uint32, m *codec.Attempted) {
	dl.Stats.Died.Add(1)
	dl.Measures.Of(group).Died++
	dl.CountForTask(m, tasks.Event{Outcome: tasks.Died})
}

// NoteAttemptEnd queues an attempt that the next record ends. Call WriteAttempts after appending that record.
func (dl *Letters) NoteAttemptEnd(x Attempt) {
	dl.countFailure(&x)
	if slot, ok := dl.State.Leases.Subs.SlotOf(x.Message.Sub); ok {
		switch got := dl.State.Leases.Look(slot, x.Message.Queue, x.Message.Offset); {
		case got.Progress == lease.Passed: // cancelled while leased, so it is not retried
			return
		case got.Progress == lease.Leased && got.Token == x.Message.Token:
			x.Message.RanMs = uint32(min(dl.HeldMs(got.Token, got.SinceMs, dl.NowMs()), 1<<32-1))
		}
	}
	dl.endedAttempts = append(dl.endedAttempts, x)
}

// WriteAttempts appends the queued attempts. Consecutive attempts that ended in the same way share a record.
func (dl *Letters) WriteAttempts() {
	list := dl.endedAttempts
	for len(list) > 0 {
		n := 1
		for n < len(list) && n < history.MaxAlike && list[n].End == list[0].End && list[n].Session == list[0].Session &&
			list[n].Error == list[0].Error && list[n].Traceback == list[0].Traceback {
			n++
		}
		dl.writeAlike(list[:n])
		list = list[n:]
	}
	clear(dl.endedAttempts) // release the tracebacks
	dl.endedAttempts = dl.endedAttempts[:0]
}

func (dl *Letters) writeAlike(list []Attempt) {
	first := &list[0]
	rec := &dl.record
	*rec = codec.Attempts{
		End: first.End, Print: first.Print, Session: first.Session,
		Error: []byte(cutText(first.Error)), Messages: rec.Messages[:0],
	}
	if s, ok := dl.State.Sessions.Session(first.Session); ok {
		consumer, _ := dl.State.Sessions.Names(s.Slot)
		rec.Consumer = []byte(consumer)
	}
	for i := range list {
		m := list[i].Message
		slot, ok := dl.State.Leases.Subs.SlotOf(m.Sub)
		if !ok {
			continue
		}
		m.Number = dl.State.Leases.Look(slot, m.Queue, m.Offset).Attempts
		m.Before = dl.State.Leases.NoteAt(slot, m.Queue, m.Offset).Newest
		rec.Messages = append(rec.Messages, m)
	}
	payload := len(rec.Consumer) + len(rec.Error) + len(rec.Messages)*codec.AttemptedBytes
	size := codec.Padded(codec.HeaderBytes+payload) + emptyRecordBytes
	if len(rec.Messages) == 0 || first.Traceback != "" && dl.writeTraced(rec, size, first.Traceback) {
		return
	}
	dl.TryWrite(journal.Need{Bytes: size, Disk: journal.ForState, Extra: true}, func(tx *journal.Tx) { tx.Append(rec) })
}

// writeTraced appends rec, which takes size bytes, together with a traceback. It returns false if that is refused.
func (dl *Letters) writeTraced(rec *codec.Attempts, size int, traceback string) bool {
	need := journal.Need{
		Bytes: size + len(traceback), Disk: journal.ForMessages, What: "tracebacks", Extra: true,
	}
	return dl.TryWrite(need, func(tx *journal.Tx) {
		tx.Append(&codec.TracedAttempts{Traceback: []byte(traceback), Attempts: *rec})
	})
}

// emptyRecordBytes bounds the fixed fields of a record plus the marker at the end of a segment.
const emptyRecordBytes = 256

// cutText truncates s to protocol.MaxFieldBytes.
func cutText(s string) string {
	if len(s) <= protocol.MaxFieldBytes {
		return s
	}
	n := protocol.MaxFieldBytes
	for n > 0 && s[n]&0xc0 == 0x80 { // do not split a UTF-8 sequence
		n--
	}
	return s[:n]
}

// countFailure counts an attempt that ended without an ack, unless the job never started or an operator released it.
func (dl *Letters) countFailure(x *Attempt) {
	byOperator := x.End == codec.AttemptTaken && x.Error == "" // the release of a stalled consumer has an error
	if slot, ok := dl.State.Leases.Subs.SlotOf(x.Message.Sub); ok && x.End != codec.AttemptTooLate && !byOperator {
		dl.Measures.Of(dl.State.Leases.At(slot).Group).Failed.Add(dl.Lease.Now())
		failure := tasks.Failure(protocol.AttemptEnd(x.End), x.Error)
		failure.Print = x.Print
		dl.CountForTask(&x.Message, failure)
	}
}

// WasRetried reports whether a leased or retrying message was retried as a dead letter, or has waited for a
// step. In both cases its start deadline no longer applies. ended lists its recorded
// attempts, newest first. They show a retry that a snapshot before format version 9 has forgotten: attempt numbers only
// grow, except that a retry restarts them at 1.
func WasRetried(l lease.Look, ended []codec.Attempt) bool {
	next := l.Attempts
	if l.Progress == lease.Waiting {
		next++
	}
	for i := range ended {
		if ended[i].End == codec.AttemptTooLate || next == 1 && ended[i].Number >= 1 {
			return true
		}
		next = ended[i].Number
	}
	return l.Retried || l.HasWaited
}
