package journal

import "github.com/leasemq/leasemq/codec"

// formatRecordBytes is the most that RaiseFormat appends.
const formatRecordBytes = 128

// Format returns the newest format version whose records can be appended: that of the current segment, or that of the
// newest FORMAT record. It needs no lock.
//
// A journal that leads has at least codec.BaseFormat. Only a record of a later format must check Format, because a cluster
// lacks that format until all of its nodes can read it.
func (j *Journal) Format() uint32 { return max(j.log.Version(), j.tx.State.Format()) }

// RaiseFormat appends a FORMAT record unless the state already has that format. The headers of the segments do not suffice,
// because the state does not see them. A full disk does not refuse the record.
func (tx *Tx) RaiseFormat(format uint32) error {
	if tx.State.Format() >= format {
		return nil
	}
	_, err := tx.Write(Need{Bytes: formatRecordBytes}, func(tx *Tx) { tx.Append(&codec.Format{Version: format}) })
	return err
}
