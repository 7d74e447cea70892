package codec

// TypeSite replaces all that a broker or a cluster knows of its site and its standbys.
const TypeSite Type = 120

// RowSite is the newest Site.
const RowSite RowKind = 120

// Site is the payload of a SITE record. Package sites explains the fields.
type Site struct {
	Number     uint32
	Successor  uint32
	Final      uint64
	Claim      uint64
	GraceEndMs int64
	Standbys   []SiteStandby // by ID
	Told       []uint64      // sorted
}

// SiteStandby is the progress of one standby.
type SiteStandby struct {
	ID         uint64
	SeenMinute uint32
	Segment    uint32
}

// Type returns TypeSite.
func (*Site) Type() Type { return TypeSite }

// Append appends the payload to dst.
func (r *Site) Append(dst []byte) []byte {
	dst = le.AppendUint32(le.AppendUint32(dst, r.Number), r.Successor)
	dst = le.AppendUint64(le.AppendUint64(dst, r.Final), r.Claim)
	dst = le.AppendUint64(dst, uint64(r.GraceEndMs))
	dst = le.AppendUint32(dst, uint32(len(r.Standbys)))
	for _, x := range r.Standbys {
		dst = le.AppendUint32(le.AppendUint32(le.AppendUint64(dst, x.ID), x.SeenMinute), x.Segment)
	}
	dst = le.AppendUint32(dst, uint32(len(r.Told)))
	for _, id := range r.Told {
		dst = le.AppendUint64(dst, id)
	}
	return dst
}

// Decode reads a payload. It fails if the payload has the wrong length.
func (r *Site) Decode(b []byte) error {
	f := fields{b: b}
	r.Number, r.Successor, r.Final, r.Claim, r.GraceEndMs = f.u32(), f.u32(), f.u64(), f.u64(), f.i64()
	r.Standbys, r.Told = r.Standbys[:0], r.Told[:0]
	for range f.count(16) {
		r.Standbys = append(r.Standbys, SiteStandby{f.u64(), f.u32(), f.u32()})
	}
	for range f.count(8) {
		r.Told = append(r.Told, f.u64())
	}
	return f.end()
}
