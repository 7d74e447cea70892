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
// damage lists the damaged positions at which the offset can have been assigned. rest is that list for later offsets.
func salvage(j *journal.Journal, index *consumequeue.Index, m state.MessageName, damage []uint64) (entry consumequeue.Entry, rest []uint64, err error) {
	log := j.Log()
	old, err := index.ReadUnverified(m.Topic, m.Queue, m.Offset)
	if err != nil || !state.WasDelayed(old, m) || !Sound(log, old) || old.Position < log.First() {
		return entry, damage, err
	}
	place := delay.PlaceOf(old, j.SegmentBytes())
	fire, _ := slices.BinarySearch(damage, place)
	if fire == len(damage) || !log.SameSegment(damage[fire], place) {
		return entry, damage, nil
	}
	raw := make([]byte, old.Size)
	if err := log.ReadAt(raw, old.Position); readfault.IsFailure(err) && !readfault.IsDamage(err) {
		return entry, damage, err
	} else if err != nil {
		return entry, damage, nil
	}
	h, assigned, payload, err := codec.ReadRecord(raw)
	if err != nil || h.Position != old.Position || !state.IsRecordOf(raw, h.Type, m, old.Flags) {
		return entry, damage, nil
	}
	old.Size, old.TagHash, old.OrderHash = h.Length, codec.ParseDelayedPlace(assigned).TagHash, state.OrderHash(payload)
	return old, damage[fire:], nil
}
