package scheduler

import (
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/internal/storage/journal"
)

// located describes a DELAYED record that was read from the log. The other fields are valid only if ok is set.
type located struct {
	ok       bool
	place    codec.DelayedPlace
	position uint64
	size     uint32
	bornMs   int64
}

// originalRecord reads the record at the position in id, where the message was first stored. at.ok is set if the record
// is that message. readable is false if that part of the log was deleted or cannot be read.
func (s *Scheduler) originalRecord(id codec.MessageID) (at located, readable bool) {
	_, position := id.Birth()
	if position < s.j.Log().First() {
		return at, false
	}
	at, err := s.recordAt(position)
	at.ok = at.ok && at.place.ID == id
	return at, err == nil
}

// recordAt reads the start of the record at position. at.ok is set if it looks like a DELAYED record, which is no proof
// for a position that a client supplied (see confirmInIndex).
func (s *Scheduler) recordAt(position uint64) (at located, err error) {
	l := s.j.Log()
	var raw [codec.HeaderBytes + codec.DelayedAssignedBytes]byte
	if position%codec.Align != 0 || position+uint64(len(raw)) > l.Appended() {
		return at, nil
	}
	if err := l.ReadAt(raw[:], position); err != nil {
		return at, err
	}
	h := codec.ParseHeader(raw[:])
	at.place = codec.ParseDelayedPlace(raw[codec.HeaderBytes:])
	at.ok = h.Type == codec.TypeDelayed && h.Position == position && delay.Kind(at.place.Kind) < delay.Kinds
	at.position, at.size, at.bornMs = position, h.Length, h.Born()
	return at, nil
}

// readHead reads the start of a message's payload, with its tag and keys. It cannot verify the record's checksum, so
// the caller must tolerate damaged or missing keys.
func (s *Scheduler) readHead(at *located) []byte {
	const before = codec.HeaderBytes + codec.DelayedAssignedBytes
	payload := make([]byte, min(max(int64(at.size)-before, 0), codec.MaxKeysBytes))
	if s.j.Log().ReadAt(payload, at.position+before) != nil {
		return nil
	}
	return payload
}

// confirmInIndex reports whether the index has an entry for the record at. complete is false if a part of the index is
// missing, in which case a negative answer proves nothing.
//
// A position that a client supplies may point into a message body, where a sender can forge a record with the number of
// another user's message. The index contains only records that the broker itself appended.
func (s *Scheduler) confirmInIndex(at *located) (known, complete bool) {
	p := &at.place
	x, ok, err := s.Index.Find(delay.Kind(p.Kind), p.DueMs, p.Number)
	if err != nil {
		s.o.Logger.Error("the index of delayed messages cannot be read", "error", err)
	}
	return ok && x.Position == at.position && x.Topic == p.Topic, err == nil && s.Index.Missing() == nil
}

func (s *Scheduler) isPending(number uint64) (pending bool) {
	s.o.Hold(func(tx *journal.Tx) { pending = tx.State.Delayed.Pending(number) })
	return pending
}
