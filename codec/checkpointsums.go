package codec

// RowCheckpointSums is a CheckpointSumsRow. It follows the rows of the kind RowNotes, and needs format version 15.
const RowCheckpointSums RowKind = 77

// CheckpointSumsRow has the checksums that show whether an unfinished message has made progress since its latest session loss.
//
//wire:record
type CheckpointSumsRow struct {
	Sub    uint32
	Queue  uint16
	Offset uint64
	// Latest is the Checksum of the message's checkpoint, and AtLoss is what Latest was at the message's latest session loss.
	Latest, AtLoss uint32
}
