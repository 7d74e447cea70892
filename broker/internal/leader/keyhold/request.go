package keyhold

import (
	"math"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// HoldKey handles HOLD_KEY. It extends the hold of a revoked lease, or begins one for a cancelled message, which stays
// leased but cannot be renewed.
func (kh *Holds) HoldKey(o *request.Request, r *protocol.HoldKeyRequest) {
	s, ok := kh.LiveSession(o, r.Session)
	if !ok {
		return
	}
	g, _ := kh.State.Sessions.GroupByID(s.Group)
	h, ok := kh.State.Leases.Keys.KeyHoldOf(s.ID, r.Token, r.Queue, r.Offset)
	if !ok {
		sub, isFound := kh.Subscription(o, kh.State.Sessions.GroupName(s.Group), r.Topic)
		if !isFound || !node.HasQueue(o, int(r.Queue), kh.State.Leases.Queues(sub.Slot)) {
			return
		}
		holder, _, _ := kh.State.Leases.Holder(sub.ID, r.Queue, r.Offset)
		h, ok = kh.State.Leases.KeyHoldFor(sub.Slot, r.Queue, r.Offset)
		if !ok || holder != s.Slot || h.Token != r.Token {
			o.Reply(&protocol.HoldKeyAnswer{})
			return
		}
		h.Session = s.ID
	}
	nowMs := kh.NowMs()
	if untilMs := nowMs + int64(min(r.ForMs, g.Rules.MaxInvisibleMs)); untilMs > h.UntilMs {
		h.UntilMs = untilMs
		if !kh.hasRoomFor(1) || !kh.appendKeyHolds([]codec.KeyHold{h}) {
			o.Refuse(protocol.StoreFull, 0, "the log has no room to hold the order key")
			return
		}
	}
	o.Reply(&protocol.HoldKeyAnswer{HeldMs: uint32(min(max(h.UntilMs-nowMs, 1), math.MaxUint32))})
}
