package delay

import "github.com/leasemq/leasemq/codec"

// These are the snapshot bytes that each kind of item takes.
var (
	delayRowBytes   = codec.RowBytes(&codec.DelayRow{})
	pendingRowBytes = codec.RowBytes(&codec.PendingRow{})
	pendingBytes    = codec.RowBytes(&codec.PendingRow{At: make([]uint16, 1)}) - pendingRowBytes
	segmentRowBytes = codec.RowBytes(&codec.DelayedSegmentRow{})
	lateRowBytes    = codec.RowBytes(&codec.LateRow{})
	markRowBytes    = codec.RowBytes(&codec.FireMarkRow{})
	topicRowBytes   = codec.RowBytes(&codec.DelayedTopicRow{})
)

// RowBytes returns the size of the table's snapshot rows. It takes constant time.
func (t *Table) RowBytes() int64 {
	return delayRowBytes +
		int64(t.dense.Len()+t.sparse.Len())*pendingRowBytes +
		int64(t.pending)*pendingBytes +
		int64(t.segments.Len())*segmentRowBytes +
		int64(t.lateDeliveries.Len())*lateRowBytes +
		int64(t.marks.Len())*markRowBytes +
		int64(t.topics.Len())*topicRowBytes
}
