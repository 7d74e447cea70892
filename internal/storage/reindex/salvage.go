package reindex

import (
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/system/readfault"
	"github.com/leasemq/leasemq/mmaplog"
)

// salvage returns the entry that the old index files have for m if m is an intact delayed message, and otherwise the zero
// entry. The old entry may have no checksum, so the log must confirm it.
//
// copied is the entry of the copy of m, if any.
func salvage(log *mmaplog.Log, index *consumequeue.Index, m state.MessageName, copied consumequeue.Entry) (entry consumequeue.Entry, err error) {
	old, err := index.ReadUnverified(m.Topic, m.Queue, m.Offset)
	if err != nil || !state.WasDelayed(old, m) || !Sound(log, old) {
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
