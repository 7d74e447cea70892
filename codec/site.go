package codec

// TypeSite replaces all that a broker or a cluster knows of its site and its standbys.
const TypeSite Type = 120

// RowSite is the newest Site.
const RowSite RowKind = 120

// Site is the payload of a SITE record. Package sites explains the fields.
//
//wire:record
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
