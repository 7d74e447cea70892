package protocol

// FollowLogRequest asks for the records after the last one that a standby has, and reports the standby's progress.
//
//wire:layout "FOLLOW_LOG request" Standby Last Skip Stored LagMs Final Number
type FollowLogRequest struct {
	Standby uint64 // a random number that tells this standby from others
	Last    uint64 // position of the standby's last record; 0 asks only for the description of the broker
	Skip    uint32 // bytes of the next record that earlier answers have delivered
	Stored  uint64 // end of the log that the standby has flushed
	LagMs   uint64 // time since the newest moment for which the standby has all records
	Final   uint64 // the FollowLogAnswer.Final that the standby has reached and noted on its disk, or 0
	Number  uint32 // counts the requests, so that the broker does not take the lag in a repeated one for current
}

// FollowLogAnswer describes the broker's log, and continues it after FollowLogRequest.Last.
//
//wire:layout "FOLLOW_LOG answer" First Durable Final AtMs WaitedMs SegmentVersion Format Identity LastHeader:long Data:long
//wire:layout Moved:optional
type FollowLogAnswer struct {
	First          uint64 // position of the oldest record that the broker has
	Durable        uint64 // end of the durable log
	Final          uint64 // after MOVE, a position below which lie all changes that clients have made; otherwise 0
	AtMs           uint64 // the broker's wall clock, ms since 1970
	WaitedMs       uint32 // how long after the request's arrival the broker read Durable
	SegmentVersion uint32 // format version of the newest segment
	Format         uint32 // newest format version of the records
	Identity       string // as HelloAnswer.BrokerID
	LastHeader     []byte // the bytes of a record header at Last; empty if the log does not include that position
	Data           []byte // whole records of one segment with their padding, or a part of one large record
	Moved          bool   // Final comes from MOVE, and not from a HAND_OVER to a broker of 0.10; only with FeatureSites
}

// MoveRequest makes a broker or a cluster refuse all changes, so that its standby can take over, or calls that off.
//
//wire:layout "MOVE request" Cancel Force
type MoveRequest struct {
	Cancel bool // call the move off, when no standby takes its copy for complete any more
	Force  bool // with Cancel: do not wait for the standbys, and serve even after a promotion
}

// Validate checks that Force comes only with Cancel.
func (m *MoveRequest) Validate() error {
	if m.Force && !m.Cancel {
		return invalid(0, "only the cancellation of a move can be forced")
	}
	return nil
}

// RetireSiteRequest tells a broker or a cluster that its standby replaces it. It needs no login.
//
//wire:layout "RETIRE_SITE request" Site Final Claim Proof
type RetireSiteRequest struct {
	Site  uint32 // HelloAnswer.Site of the promoted broker; 0 during the promotion after a move
	Final uint64 // if Site is 0, the FollowLogAnswer.Final that the standby has reached
	Claim uint64 // if Site is 0, a random number that names the promotion; 0 changes nothing
	Proof string // an HMAC of the other fields, with the receipt key
}

// RetireSiteAnswer describes the site after the request.
//
//wire:layout "RETIRE_SITE answer" Site Successor Final Claim
type RetireSiteAnswer struct {
	Site      uint32 // as HelloAnswer.Site
	Successor uint32 // not 0 if a standby has replaced the site
	Final     uint64 // as FollowLogAnswer.Final
	Claim     uint64 // of the promotion that has completed the move, or 0
}

// MaxEarlierSites is how many addresses of earlier sites a broker remembers.
const MaxEarlierSites = 64

// SiteAddress says how to connect to one machine of a site.
//
//wire:layout TLS Addr:text ServerName:text
type SiteAddress struct {
	TLS        bool // is tried first
	Addr       string
	ServerName string // for TLS; empty for the host of Addr
}

// CompareSitesRequest tells a broker or a cluster the number of a site, and asks for its own. It needs no login.
//
//wire:layout "COMPARE_SITES request" Site HeardAt:text Earlier:max=MaxEarlierSites Proof
type CompareSitesRequest struct {
	Site    uint32        // HelloAnswer.Site of some site; the broker stops if its own is lower
	HeardAt string        // the address that has answered with Site; empty if Site is the sender's own number
	Earlier []SiteAddress // addresses of earlier sites, for the broker to remember
	Proof   string        // an HMAC of the other fields, with the receipt key
}

// CompareSitesAnswer describes the site after the request.
//
//wire:layout "COMPARE_SITES answer" Site Successor Proof
type CompareSitesAnswer struct {
	Site      uint32 // as HelloAnswer.Site
	Successor uint32 // the highest number that has stopped the site, or 0
	Proof     string // an HMAC of the other fields, with the receipt key
}

// ForgetSiteRequest removes an address from those of the earlier sites.
//
//wire:layout "FORGET_SITE request" Addr
type ForgetSiteRequest struct {
	Addr string
}

// ReadLogRequest asks for bytes of a segment file, with which a standby repairs its copy.
//
//wire:layout "READ_LOG request" Position Length
type ReadLogRequest struct {
	Position uint64
	Length   uint32 // 1 to MaxFollowBytes
}

// Validate checks Length.
func (m *ReadLogRequest) Validate() error {
	if m.Length == 0 || m.Length > MaxFollowBytes {
		return invalid(MaxFollowBytes, "a length of %d bytes, 1 to %d are legal", m.Length, MaxFollowBytes)
	}
	return nil
}

// ReadLogAnswer has the bytes, which the broker has not verified.
//
//wire:layout "READ_LOG answer" First Identity Data:long
type ReadLogAnswer struct {
	First    uint64 // position of the oldest record that the broker has
	Identity string // as HelloAnswer.BrokerID
	Data     []byte // it ends early with the segment or the durable log, and is empty if the segment was deleted
}
