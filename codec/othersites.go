package codec

// TypeOtherSites replaces all that a broker or a cluster knows of the sites before it, and of the one that has stopped it.
const TypeOtherSites Type = 121

// RowOtherSites is the newest OtherSites.
const RowOtherSites RowKind = 121

// OtherSites is the payload of an OTHER_SITES record. Package sites explains the fields.
//
//wire:record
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
