package scheduler

import (
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/protocol"
)

// Check returns the kind of a delay, and whether the delay is at most protocol.MaxDelayMs. deliverAt is a Unix time in
// milliseconds if calendar is set, and a duration in milliseconds otherwise.
func (s *Scheduler) Check(calendar bool, deliverAt uint64) (kind codec.DelayKind, valid bool) {
	if calendar {
		return codec.DelayCalendar, deliverAt <= protocol.MaxDelayMs+uint64(s.o.Clock.Wall().UnixMilli())
	}
	return codec.DelayDuration, deliverAt <= protocol.MaxDelayMs
}

// Due returns the time at which a message is due, on the clock of its kind. at is a Unix time in milliseconds for
// DelayCalendar, and a duration in milliseconds otherwise. later is false if the message is due already.
//
// The scheduler rounds the delay clock down to whole milliseconds when it looks for due messages. Due rounds it up, so
// that no message is early by a fraction of a millisecond.
func (s *Scheduler) Due(kind codec.DelayKind, at int64) (dueMs int64, later bool) {
	if kind == codec.DelayCalendar {
		return at, at > s.o.Clock.Wall().UnixMilli()
	}
	return s.j.WallMs(s.o.Clock.Mono()+time.Millisecond-1) + at, at > 0
}

// toWallMs converts a due time on the clock of kind to the wall clock as it is now.
func (s *Scheduler) toWallMs(kind codec.DelayKind, dueMs int64) int64 {
	if kind == codec.DelayCalendar {
		return dueMs
	}
	return s.j.Delay.ShownMs(dueMs)
}

// nowMs returns the current time on the clock of kind: the wall clock for calendar times, otherwise the delay clock.
func (s *Scheduler) nowMs(kind codec.DelayKind) int64 {
	if kind == codec.DelayCalendar {
		return s.o.Clock.Wall().UnixMilli()
	}
	return s.j.WallMs(s.o.Clock.Mono())
}

// Append appends and applies a DELAYED record, and adds it to the index. It sets the number and id in place, whose
// other fields the caller must have set. order is the message's state.OrderHash.
func (s *Scheduler) Append(tx *journal.Tx, topicSlot uint32, place *codec.DelayedPlace, m *journal.Message, order uint64) codec.Header {
	h := s.appendNew(tx, topicSlot, place, m)
	s.addToIndex(tx, place, &h, order)
	return h
}

// AppendDue is like Append for a message that is due, and also appends the FIRE record that makes it visible. The
// caller must have reserved SingleFireBytes for that record.
func (s *Scheduler) AppendDue(tx *journal.Tx, topicSlot uint32, place *codec.DelayedPlace, m *journal.Message, order uint64) codec.Header {
	h := s.appendNew(tx, topicSlot, place, m)
	x, rec := EntryOf(place, &h, order), s.newFire(tx)
	addToFire(tx, rec, place.Kind, &x)
	s.appendFire(tx, rec, place.DueMs)
	return h
}

// appendNew appends and applies the first record of a delayed message, and updates the metrics.
func (s *Scheduler) appendNew(tx *journal.Tx, topicSlot uint32, place *codec.DelayedPlace, m *journal.Message) codec.Header {
	h := tx.AppendDelayed(topicSlot, place, m)
	s.sent.Add(1)
	if place.Replaces != 0 {
		s.recalled.Add(1)
	}
	return h
}

// AppendAgain appends a copy of the pending message whose record is at the position from. The copy replaces that
// record.
func (s *Scheduler) AppendAgain(tx *journal.Tx, place *codec.DelayedPlace, from uint64, born int64, payload []byte, crc uint32, order uint64) {
	h := tx.AppendAgain(place, from, born, payload, crc)
	s.addToIndex(tx, place, &h, order)
}

// Drop ends a pending message without delivering it.
func (s *Scheduler) Drop(tx *journal.Tx, kind delay.Kind, x *delay.Entry) {
	rec := s.newFire(tx)
	rec.Runs = append(rec.Runs, codec.FireRun{Topic: x.Topic, Queue: x.Queue, Kind: codec.DelayKind(kind), Dropped: true, Count: 1})
	rec.Entries = append(rec.Entries, fireEntry(x))
	s.appendFire(tx, rec, s.nowMs(codec.DelayKind(kind)))
}

// addToIndex adds a DELAYED record to the index, and wakes the loops if that gives them work.
func (s *Scheduler) addToIndex(tx *journal.Tx, place *codec.DelayedPlace, h *codec.Header, order uint64) {
	x := EntryOf(place, h, order)
	s.reportMove(tx, place, &x)
	dueSooner, needsWrite := s.Index.Add(delay.Kind(place.Kind), x)
	if dueSooner {
		s.wakeDelivery.request(tx)
	}
	if needsWrite {
		s.wakeFiles.request(tx)
	}
}

// EntryOf returns the index entry for a DELAYED record.
func EntryOf(place *codec.DelayedPlace, h *codec.Header, order uint64) delay.Entry {
	return delay.Entry{
		Due: place.DueMs, Number: place.Number, Position: h.Position, TagHash: place.TagHash, OrderHash: order,
		Size: h.Length, Topic: place.Topic, Queue: place.Queue, Mark: place.ID.Mark(),
	}
}

func fireEntry(x *delay.Entry) codec.FireEntry {
	return codec.FireEntry{
		Number: x.Number, DueMs: x.Due, Position: x.Position, TagHash: x.TagHash, OrderHash: x.OrderHash, Size: x.Size, Mark: x.Mark,
	}
}
