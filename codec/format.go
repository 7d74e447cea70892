package codec

// NewestFormat is the newest format version that this release can read. A single broker uses it from its start, and a
// cluster once all members can read it.
const NewestFormat = 13

// TypeFormat records that all members of a cluster can read a newer format. The nodes' segments must be equal, so their
// headers keep version 8, and this record decides which records may follow.
const TypeFormat Type = 7

// RowFormat is a Format. It follows RowState, in snapshots of format version 9 and later.
const RowFormat RowKind = 66

// Format is the payload of a FORMAT record.
type Format struct {
	Version uint32
}

// Type returns TypeFormat.
func (*Format) Type() Type { return TypeFormat }

// Append appends the payload to dst.
func (r *Format) Append(dst []byte) []byte { return le.AppendUint32(dst, r.Version) }

// Decode reads a payload. It fails if the payload has the wrong length.
func (r *Format) Decode(b []byte) error {
	f := fields{b: b}
	r.Version = f.u32()
	return f.end()
}
