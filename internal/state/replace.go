package state

import (
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state/dedup"
)

// DelayedOfKey returns the newest message with a unique key if that message is still delayed, even if the key has
// expired. The Size of its record is 0 if the key comes from an old snapshot and the record has not been located.
func (st *State) DelayedOfKey(topic uint32, key dedup.KeyHash) (id codec.MessageID, record codec.KeyRecordRow, ok bool) {
	id, m, ok := st.Stored.HolderOf(topic, key)
	if !ok || m.Queue&PlaceDelayed == 0 || !st.isUnfinished(topic, m) {
		return id, record, false
	}
	return id, st.Stored.RecordOf(m.Number), true
}

// NoteDelayedRecord must follow SentDelayed and MovedDelayed. It stores what DelayedOfKey returns.
func (st *State) NoteDelayedRecord(h *codec.Header, p *codec.DelayedPlace) {
	st.Stored.NoteRecord(codec.KeyRecordRow{Number: p.Number, Position: h.Position, Size: h.Length, Pinned: p.ByKey})
}
