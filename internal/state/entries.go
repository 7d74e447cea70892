package state

import (
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/delay"
)

// IndexEntry returns the queue index entry for a MESSAGE or COPY record.
func IndexEntry(h *codec.Header, p *codec.MessagePlace, payload []byte) consumequeue.Entry {
	return consumequeue.Entry{
		Position: h.Position, Size: h.Length, TagHash: p.TagHash, OrderHash: OrderHash(payload),
	}
}

// OrderHash returns the hash of the order key in a message payload, or 0 if it has none or the payload is invalid.
func OrderHash(payload []byte) uint64 {
	var v codec.View
	if err := v.Parse(payload); err != nil {
		return 0
	}
	return codec.TagHash(v.OrderKey)
}

// IsRecordOf reports whether record, which has type t, holds the message m. flags are those of the index entry that
// points to the record. record must include the header and the assigned fields of its type.
func IsRecordOf(record []byte, t codec.Type, m MessageName, flags uint32) bool {
	switch t {
	case codec.TypeMessage, codec.TypeCopy:
		r := codec.RawRecord(record)
		return r.Topic() == m.Topic && r.Queue() == m.Queue && r.Offset() == m.Offset && flags&delay.QueueEntryFlag == 0
	case codec.TypeDelayed:
		p := codec.ParseDelayedPlace(record[codec.HeaderBytes:])
		position := codec.ParseHeader(record).Position
		return p.Topic == m.Topic && p.Queue == m.Queue && flags&delay.QueueEntryFlag != 0 &&
			delay.InPlace(flags, m.Topic, m.Queue, m.Offset, position)
	}
	return false
}

// WasDelayed reports whether entry points to a DELAYED record, and its check bits confirm that it belongs to m.
func WasDelayed(entry consumequeue.Entry, m MessageName) bool {
	return entry.Flags&delay.QueueEntryFlag != 0 && delay.InPlace(entry.Flags, m.Topic, m.Queue, m.Offset, entry.Position)
}

// VisibleBytes is the number of leading bytes of a record that VisibleMs reads.
const VisibleBytes = codec.HeaderBytes + max(codec.DelayedAssignedBytes, codec.MessageAssignedBytes+codec.DeliverAtEnd)

// VisibleMs returns the time on the delay clock at which a message first became visible. record needs only its first
// VisibleBytes bytes, and flags are those of its index entry. aheadMs is the wall clock minus the delay clock.
func VisibleMs(record []byte, flags uint32, aheadMs int64) int64 {
	h := codec.ParseHeader(record)
	if flags&delay.QueueEntryFlag == 0 { // the COPY of a delayed message has its due time in the payload
		ms, calendar, _ := codec.DeliverAt(record[codec.HeaderBytes+codec.MessageAssignedBytes:])
		if calendar {
			return max(h.Born(), int64(ms)-aheadMs)
		}
		return h.Born() + int64(ms)
	}
	p := codec.ParseDelayedPlace(record[codec.HeaderBytes:])
	if p.Kind == codec.DelayCalendar {
		return max(h.Born(), p.DueMs-aheadMs)
	}
	return max(h.Born(), p.DueMs)
}

// DeadlineOf returns the start deadline of the message in a verified record. The arguments are those of VisibleMs.
func DeadlineOf(record []byte, flags uint32, aheadMs int64) codec.StartDeadline {
	payload := record[codec.HeaderBytes+codec.MessageAssignedBytes:]
	if flags&delay.QueueEntryFlag != 0 {
		payload = record[codec.HeaderBytes+codec.DelayedAssignedBytes:]
	}
	d := codec.StartDeadline{WithinMs: codec.StartWithin(payload)}
	if d.WithinMs == 0 {
		return d
	}
	d.FromMs = VisibleMs(record, flags, aheadMs)
	if tickMs, ok := codec.DueTick(payload); ok {
		d.FromMs = min(d.FromMs, tickMs-aheadMs)
	}
	return d
}
