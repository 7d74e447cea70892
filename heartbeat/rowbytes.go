package heartbeat

import (
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// What a group and a session take in a snapshot at most, the names of a session left out.
var (
	groupRowBytes = codec.RowBytes(&codec.GroupRulesRow{
		Rules: make([]codec.Rule, len(protocol.Rules)), Totals: make([]codec.EarlierTotal, maxTotals), Name: make([]byte, protocol.MaxWireNameBytes),
	})
	sessionRowBytes = codec.RowBytes(&codec.SessionRow{}) + codec.RowBytes(&codec.SessionOwner{})
)

// RowBytes is how many bytes the rows of the registry come to at most. It costs nothing.
func (r *Registry) RowBytes() int64 {
	return int64(r.groups.Len())*groupRowBytes + int64(r.sessions.Len())*sessionRowBytes + r.nameBytes
}

// nameBytes is what a session's names take in its row.
func (s *session) nameBytes() int64 { return int64(s.consumer.n) + int64(s.info.n) }
