package heartbeat

import (
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// The maximum snapshot bytes for one group, and for one session without its consumer id and client info.
var (
	groupRowBytes = codec.RowBytes(&codec.GroupRulesRow{
		Rules: make([]codec.Rule, len(protocol.Rules)), Totals: make([]codec.EarlierTotal, maxTotals), Name: make([]byte, protocol.MaxWireNameBytes),
	}) + codec.RowBytes(&codec.StatedRules{Rules: make([]codec.Rule, MaxStated)})
	sessionRowBytes = codec.RowBytes(&codec.SessionRow{}) + codec.RowBytes(&codec.SessionOwner{}) + codec.RowBytes(&codec.Worker{})
)

// RowBytes returns an upper bound for the size of the registry's snapshot rows, in constant time.
func (r *Registry) RowBytes() int64 {
	return int64(r.groups.Len())*groupRowBytes + int64(r.sessions.Len())*sessionRowBytes + r.nameBytes
}

// nameBytes returns the total length of the session's consumer id and client info.
func (s *session) nameBytes() int64 { return int64(s.consumer.n) + int64(s.info.n) }
