package dedup

import (
	"math"

	"github.com/leasemq/leasemq/codec"
)

// These are upper bounds of the snapshot bytes that each kind of item takes.
var (
	producerRowBytes  = codec.RowBytes(&codec.ProducerRow{})
	singleRowBytes    = max(codec.RowBytes(&codec.SingleSendRow{}), producerRowBytes)
	sequencesRowBytes = codec.RowBytes(&codec.SequencesRow{})
	sequenceBytes     = (codec.RowBytes(&codec.SequencesRow{Known: math.MaxUint16}) - sequencesRowBytes) / perChunk
	keyRowBytes       = max(codec.RowBytes(&codec.UniqueKeyRow{}), codec.RowBytes(&codec.KeyHolderRow{}))
	tagRowBytes       = codec.RowBytes(&keyTag{})
	takenRowBytes     = codec.RowBytes(&codec.TakenKeyRow{})
	classRowBytes     = codec.RowBytes(&codec.KeyClassRow{})
	jobRowBytes       = codec.RowBytes(&codec.UniqueJobRow{}) + codec.RowBytes(&codec.JobDeadlineRow{}) + codec.RowBytes(&codec.KeyRecordRow{})
)

// RowBytes returns an upper bound of the size of the table's snapshot rows. It takes constant time.
func (t *Table) RowBytes() int64 {
	return int64(t.producers.Len())*producerRowBytes +
		int64(t.singles.Len())*singleRowBytes +
		int64(t.chunks.Len())*sequencesRowBytes +
		int64(t.sequences)*sequenceBytes +
		int64(t.keys.Len())*keyRowBytes +
		int64(t.taggedKeys)*tagRowBytes +
		int64(t.kept.taken)*takenRowBytes +
		int64(min(t.liveKeys, t.topics.Len()*numClasses))*classRowBytes +
		int64(t.jobs.Len())*jobRowBytes
}
