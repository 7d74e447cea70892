package codec

// RowCheckpointSums is a CheckpointSumsRow. It follows the rows of the kind RowNotes, and needs format version 15.
const RowCheckpointSums RowKind = 77

// CheckpointSumsRow has the checksums that show whether an unfinished message has made progress since its latest session loss.
type CheckpointSumsRow struct {
	Sub    uint32
	Queue  uint16
	Offset uint64
	// Latest is the Checksum of the message's checkpoint, and AtLoss is what Latest was at the message's latest session loss.
	Latest, AtLoss uint32
}

// Append adds the row to dst.
func (r *CheckpointSumsRow) Append(dst []byte) []byte {
	dst = le.AppendUint64(le.AppendUint16(le.AppendUint32(dst, r.Sub), r.Queue), r.Offset)
	return le.AppendUint32(le.AppendUint32(dst, r.Latest), r.AtLoss)
}

// Decode reads a row. It fails if the row has the wrong length.
func (r *CheckpointSumsRow) Decode(b []byte) error {
	f := fields{b: b}
	*r = CheckpointSumsRow{f.u32(), f.u16(), f.u64(), f.u32(), f.u32()}
	return f.end()
}
