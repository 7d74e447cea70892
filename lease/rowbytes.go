package lease

import "github.com/leasemq/leasemq/codec"

// These are upper bounds of the snapshot bytes that each kind of item takes.
var (
	epochRowBytes     = codec.RowBytes(&codec.EpochRow{})
	subRowBytes       = codec.RowBytes(&codec.SubscriptionRow{Filter: make([]uint64, codec.MaxFilterTags)})
	cursorRowBytes    = codec.RowBytes(&codec.CursorRow{})
	messageRowBytes   = codec.RowBytes(&codec.MessageRow{})
	popMarkRowBytes   = codec.RowBytes(&codec.PopMarkRow{})
	listRowBytes      = codec.RowBytes(&codec.MemoryRow{})
	readyBytes        = codec.RowBytes(&codec.MemoryRow{Messages: make([]codec.QueueOffset, 1)}) - listRowBytes
	unseenBytes       = codec.RowBytes(&codec.UnseenRow{Messages: make([]codec.UnseenGrants, 1)}) - listRowBytes
	notesRowBytes     = codec.RowBytes(&codec.NotesRow{})
	noteBytes         = codec.RowBytes(&codec.NotesRow{Notes: make([]codec.Note, 1)}) - notesRowBytes
	retriedRowBytes   = codec.RowBytes(&codec.RetriedRow{})
	sumsRowBytes      = codec.RowBytes(&codec.CheckpointSumsRow{})
	pastBytes         = codec.RowBytes(&codec.PastAttemptsRow{Messages: make([]codec.PastAttempts, 1)}) - listRowBytes
	endingBytes       = codec.RowBytes(&codec.EndingsRow{Marks: make([]codec.EndingMark, 1)}) - listRowBytes
	tombstoneRowBytes = codec.RowBytes(&codec.SettledRow{Messages: make([]codec.SettledMessage, 1)}) - listRowBytes
)

// RowBytes returns an upper bound of the size of the table's snapshot rows. It takes constant time.
func (t *Table) RowBytes() int64 {
	tombstones, past := t.Endings.NumRows()
	return int64(len(t.Epochs.spans))*epochRowBytes + t.Results.RowBytes() +
		int64(t.subs.Len())*(subRowBytes+listRowBytes+2*codec.RowBlockBytes) +
		int64(t.cursors.Len())*(cursorRowBytes+3*listRowBytes+5*codec.RowBlockBytes) +
		int64(t.entries.Len())*(messageRowBytes+readyBytes+unseenBytes) +
		int64(tombstones)*tombstoneRowBytes +
		int64(tombstones+t.finishedEntries+t.cursors.Len())*(endingBytes+1) +
		int64(t.subs.Len())*(listRowBytes+codec.RowBlockBytes) +
		int64(t.notes.byKey.Rows.Len())*(noteBytes+retriedRowBytes+sumsRowBytes) + int64(t.cursors.Len())*(notesRowBytes+codec.RowBlockBytes) +
		int64(past)*(pastBytes+1) + min(int64(past), 1)*(listRowBytes+codec.RowBlockBytes) +
		int64(t.PopMarks.Len())*popMarkRowBytes + t.Keys.RowBytes()
}
