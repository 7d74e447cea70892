package broker

import (
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/history"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// Attempts that end badly are kept in the log (ATTEMPTS), behind the record that ends them. They are told to people and
// decide nothing, so they are left out where there is no room for them: on a full disk, or in the log's buffer.

// endedAttempt is an attempt that ends by the record that is appended next.
type endedAttempt struct {
	end     codec.AttemptEnd
	session uint64
	error   string
	print   uint64          // fingerprint of the error, taken outside the section
	message codec.Attempted // Number and Before are filled in when it is written
}

// keepsAttempts tells whether the log can say how attempts end, and that a message is a dead letter.
func (e *Engine) keepsAttempts() bool { return e.log.Version() >= 3 }

// mayDie tells whether one more message may become a dead letter.
func (e *section) mayDie() bool {
	if e.keepsAttempts() && e.State.Leases.Dead() >= e.limits.DeadLetters {
		e.tellFull("dead-letters", atLimit("dead letters of all groups; what fails more often is given out again", "dead-letters", e.limits.DeadLetters))
	}
	return e.keepsAttempts() && e.State.Leases.Dead()+len(e.ended) < e.limits.DeadLetters
}

// tooOften tells whether a leased message of a group becomes a dead letter after so many ends of one kind. 0: there is
// no limit.
func (e *section) tooOften(group uint32, m *codec.Attempted, ends int, limit uint8) bool {
	if limit == 0 || ends < int(limit) || e.isCancelled(m) || !e.mayDie() {
		return false
	}
	e.countDead(group)
	return true
}

// isCancelled tells whether a message was cancelled while it ran: it ends with its lease.
func (e *section) isCancelled(m *codec.Attempted) bool {
	slot, ok := e.State.Leases.SlotOf(m.Sub)
	return ok && e.State.Leases.Look(slot, m.Queue, m.Offset).Progress == lease.Passed
}

func (e *section) countDead(group uint32) {
	e.stats.died.Add(1)
	e.measures.of(group).died++
}

// attemptEnds notes that an attempt ends by the record that is appended next. Then writeAttempts is called.
func (e *section) attemptEnds(x endedAttempt) {
	if !e.keepsAttempts() {
		return
	}
	if slot, ok := e.State.Leases.SlotOf(x.message.Sub); ok {
		switch got := e.State.Leases.Look(slot, x.message.Queue, x.message.Offset); {
		case got.Progress == lease.Passed: // cancelled while it ran: nobody tries it again
			return
		case got.Progress == lease.Leased && got.Token == x.message.Token:
			x.message.RanMs = uint32(min(max(e.lease.Now()-got.SinceMs, 0), 1<<32-1))
		}
	}
	e.ended = append(e.ended, x)
}

// writeAttempts writes how attempts have ended, those that have ended alike in one record.
func (e *section) writeAttempts() {
	list := e.ended
	for len(list) > 0 {
		n := 1
		for n < len(list) && n < history.MaxAlike && list[n].end == list[0].end && list[n].session == list[0].session && list[n].error == list[0].error {
			n++
		}
		e.writeAlike(list[:n])
		list = list[n:]
	}
	e.ended = e.ended[:0]
}

func (e *section) writeAlike(list []endedAttempt) {
	first := &list[0]
	rec := &e.scratch.attempts
	*rec = codec.Attempts{
		End: first.end, Print: first.print, Session: first.session, Error: []byte(cutText(first.error)), Messages: rec.Messages[:0],
	}
	if s, ok := e.State.Sessions.Session(first.session); ok {
		consumer, _ := e.State.Sessions.Names(s.Slot)
		rec.Consumer = []byte(consumer)
	}
	for i := range list {
		m := list[i].message
		slot, ok := e.State.Leases.SlotOf(m.Sub)
		if !ok {
			continue
		}
		m.Number = e.State.Leases.Look(slot, m.Queue, m.Offset).Attempts
		m.Before = e.State.Leases.NoteAt(slot, m.Queue, m.Offset).Newest
		rec.Messages = append(rec.Messages, m)
	}
	size := codec.Padded(codec.HeaderBytes+len(rec.Consumer)+len(rec.Error)+len(rec.Messages)*codec.AttemptedBytes) + worstEmpty
	if len(rec.Messages) == 0 || !e.diskFor(size, grantReserve) || !e.ClaimMore(size) {
		return
	}
	before := e.log.Appended()
	e.Append(rec)
	e.beyond += e.log.Appended() - before
	e.Release(size)
}

// worstEmpty is what a record takes whose texts and lists are empty, and the end of a segment.
const worstEmpty = 256

// cutText is a text as a record can hold it.
func cutText(s string) string {
	if len(s) <= protocol.MaxFieldBytes {
		return s
	}
	n := protocol.MaxFieldBytes
	for n > 0 && s[n]&0xc0 == 0x80 { // not inside a character
		n--
	}
	return s[:n]
}
