package state

import (
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/delay"
)

// IndexEntry is the index entry of a message record.
func IndexEntry(h *codec.Header, p *codec.MessagePlace, payload []byte) consumequeue.Entry {
	return consumequeue.Entry{
		Position: h.Position, Size: h.Length, TagHash: p.TagHash, OrderHash: OrderHash(payload),
	}
}

// OrderHash is the hash of a message's order key, 0 when it has none.
func OrderHash(payload []byte) uint64 {
	var v codec.View
	if err := v.Parse(payload); err != nil {
		return 0
	}
	return codec.TagHash(v.OrderKey)
}

// IsRecordOf reports whether the record, of type t, is that message. The index entry that led there has these flags.
// The record is long enough for the fields of its type.
func IsRecordOf(record []byte, t codec.Type, m MessageName, flags uint32) bool {
	switch t {
	case codec.TypeMessage, codec.TypeCopy:
		p := codec.ParseMessagePlace(record[codec.HeaderBytes:])
		return p.Topic == m.Topic && p.Queue == m.Queue && p.Offset == m.Offset && flags&delay.QueueEntryFlag == 0
	case codec.TypeDelayed:
		p := codec.ParseDelayedPlace(record[codec.HeaderBytes:])
		position := codec.ParseHeader(record).Position
		return p.Topic == m.Topic && p.Queue == m.Queue && flags&delay.QueueEntryFlag != 0 &&
			delay.InPlace(flags, m.Topic, m.Queue, m.Offset, position)
	}
	return false
}

// WasDelayed reports whether an index entry is that of a message that was delayed, and is this message's own.
func WasDelayed(entry consumequeue.Entry, m MessageName) bool {
	return entry.Flags&delay.QueueEntryFlag != 0 && delay.InPlace(entry.Flags, m.Topic, m.Queue, m.Offset, entry.Position)
}

// VisibleBytes is how much of a record VisibleMs needs.
const VisibleBytes = codec.HeaderBytes + max(codec.DelayedAssignedBytes, codec.MessageAssignedBytes+codec.DeliverAtEnd)

// VisibleMs is when a message became visible first, by the delay clock: the first VisibleBytes of its record are
// enough, and the flags of its index entry. aheadMs is by how much the wall clock is ahead of that clock.
func VisibleMs(record []byte, flags uint32, aheadMs int64) int64 {
	h := codec.ParseHeader(record)
	if flags&delay.QueueEntryFlag == 0 { // the copy of a delayed message has the time in the message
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
