package journal

import "github.com/leasemq/leasemq/codec"

// FormatRecordBytes is the most that RaiseFormat or RecordFormat appends.
const FormatRecordBytes = 128

// Format returns the newest format version whose records can be appended: that of the current segment, or that of the
// newest FORMAT record. It needs no lock.
//
// A journal that leads has at least codec.BaseFormat. Only a record of a later format must check Format, because a cluster
// lacks that format until all of its nodes can read it.
func (j *Journal) Format() uint32 { return max(j.log.Version(), j.tx.State.Format()) }

// RaiseFormat appends a FORMAT record unless the log already has that format. A full disk does not refuse the record.
func (tx *Tx) RaiseFormat(format uint32) error {
	if tx.j.Format() >= format {
		return nil
	}
	_, err := tx.Write(Need{Bytes: FormatRecordBytes}, func(tx *Tx) { tx.Append(&codec.Format{Version: format}) })
	return err
}

// RecordFormat appends a FORMAT record if only the headers of the segments have the log's format. The state does not see those
// headers, so this must precede a record whose effect depends on the format. The caller is inside Write.
func (tx *Tx) RecordFormat() {
	if format := tx.j.Format(); tx.State.Format() < format {
		tx.Append(&codec.Format{Version: format})
	}
}
