package codec

// NewestFormat is the newest format version that this release can read. A single broker uses it from its start, and a
// cluster once all members can read it.
const NewestFormat = 16

// BaseFormat is the format of the previous release, and the oldest that this release writes. A cluster uses it while a
// member cannot read NewestFormat.
const BaseFormat = 15

// TypeFormat says that records of a newer format may follow, whatever version the header of their segment has. The headers
// of a cluster's segments never change their version, because the nodes' segments must be equal.
const TypeFormat Type = 7

// RowFormat is a Format. It follows RowState, in snapshots of format version 9 and later.
const RowFormat RowKind = 66

// Format is the payload of a FORMAT record.
//
//wire:record
type Format struct {
	Version uint32
}

// Type returns TypeFormat.
func (*Format) Type() Type { return TypeFormat }
