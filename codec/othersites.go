package codec

// TypeOtherSites replaces all that a broker or a cluster knows of the sites before it, and of the one that has stopped it.
const TypeOtherSites Type = 121

// RowOtherSites is the newest OtherSites.
const RowOtherSites RowKind = 121

// OtherSites is the payload of an OTHER_SITES record. Package sites explains the fields.
type OtherSites struct {
	StoppedAtMs uint64
	StoppedBy   []byte
	Earlier     []SiteAddress // the oldest first
}

// SiteAddress says how to connect to one machine of a site.
type SiteAddress struct {
	TLS        bool
	Addr       []byte
	ServerName []byte
}

// Type returns TypeOtherSites.
func (*OtherSites) Type() Type { return TypeOtherSites }

// Append appends the payload to dst.
func (r *OtherSites) Append(dst []byte) []byte {
	dst = appendShort(le.AppendUint64(dst, r.StoppedAtMs), r.StoppedBy)
	dst = le.AppendUint32(dst, uint32(len(r.Earlier)))
	for _, x := range r.Earlier {
		dst = appendShort(appendShort(append(dst, boolByte(x.TLS)), x.Addr), x.ServerName)
	}
	return dst
}

// Decode reads a payload. It fails if the payload has the wrong length. Byte strings point into b.
func (r *OtherSites) Decode(b []byte) error {
	f := fields{b: b}
	r.StoppedAtMs, r.StoppedBy, r.Earlier = f.u64(), f.short(), r.Earlier[:0]
	for range f.count(3) {
		r.Earlier = append(r.Earlier, SiteAddress{f.bool(), f.short(), f.short()})
	}
	return f.end()
}
