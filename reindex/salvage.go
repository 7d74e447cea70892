package reindex

import (
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/internal/storage/readfault"
	"github.com/leasemq/leasemq/journal"
	"github.com/leasemq/leasemq/state"
)

// salvage returns the entry of m if m is an intact delayed message whose FIRE record is damaged, and otherwise the zero
// entry. Only the old index knows the offset of such a message. Its entry may have no checksum, so the log must confirm it.
//
// copied is the entry of the copy of m, if any. damage lists the damaged positions at which the offset can have been assigned.
func salvage(j *journal.Journal, index *consumequeue.Index, m state.MessageName, copied consumequeue.Entry, damage []uint64) (entry consumequeue.Entry, err error) {
	if len(damage) == 0 {
		return entry, nil
	}
	log := j.Log()
	old, err := index.ReadUnverified(m.Topic, m.Queue, m.Offset)
	if err != nil || !state.WasDelayed(old, m) || !Sound(log, old) || len(damageFrom(j, damage, old)) == 0 {
		return entry, err
	}
	if copied.Written() {
		old.TagHash, old.OrderHash = copied.TagHash, copied.OrderHash
		return old, nil
	}
	raw := make([]byte, old.Size)
	if err := log.ReadAt(raw, old.Position); readfault.IsFailure(err) && !readfault.IsDamage(err) {
		return entry, err
	} else if err != nil {
		return entry, nil
	}
	h, assigned, payload, err := codec.ReadRecord(raw)
	if err != nil || h.Position != old.Position || !state.IsRecordOf(raw, h.Type, m, old.Flags) {
		return entry, nil
	}
	old.Size, old.TagHash, old.OrderHash = h.Length, codec.ParseDelayedPlace(assigned).TagHash, state.OrderHash(payload)
	return old, nil
}

// damageFrom returns the sorted positions of damage from the segment in which the offset of an entry was assigned, or
// nil if that segment has none. Later entries must not sort into an earlier segment, or retention removes this one early.
func damageFrom(j *journal.Journal, damage []uint64, entry consumequeue.Entry) []uint64 {
	place := delay.PlaceOf(entry, j.SegmentBytes())
	if entry.Flags&delay.QueueEntryFlag == 0 { // the damage may begin before the message's own record
		place -= place % j.SegmentBytes()
	}
	i, _ := slices.BinarySearch(damage, place)
	if i == len(damage) || !j.Log().SameSegment(damage[i], place) {
		return nil
	}
	return damage[i:]
}
