package leader

import (
	"fmt"

	"github.com/leasemq/leasemq/broker/internal/leader/deadletter"
	"github.com/leasemq/leasemq/broker/internal/leader/keyhold"
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/heartbeat"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// changeLease releases or extends a lease for an operator, and notifies the holder.
func (ls *leases) changeLease(o *request.Request, r *protocol.ChangeLeaseRequest) {
	sub, ok := ls.Subscription(o, r.Group, r.Topic)
	if !ok || !node.HasQueue(o, int(r.Queue), ls.State.Leases.Queues(sub.Slot)) {
		return
	}
	h, reason, sinceMs, ok := ls.State.Leases.HeldAt(sub.Slot, r.Queue, r.Offset, r.Token)
	if !ok {
		o.Refuse(protocol.NotLeased, 0, "the message is not leased: "+becameOf(reason))
		if o.Why.Reason = reason; sinceMs > 0 {
			o.Why.Detail = uint64(max(ls.Lease.Now()-sinceMs, 0))
		}
		return
	}
	s, nowMs := ls.State.Sessions.SessionAt(h.Holder), ls.NowMs()
	a := protocol.ChangeLeaseAnswer{Token: h.Token, Session: s.ID, HeldMs: ls.HeldMs(h.Token, h.SinceMs, nowMs)}
	a.ConsumerID, _ = ls.State.Sessions.Names(h.Holder)
	entry := codec.ChangeEntry{Queue: r.Queue, Kind: codec.ChangeTaken, Offset: r.Offset, Token: h.Token}
	if r.ExtendMs > 0 {
		entry.Kind, entry.AtMs = codec.ChangeExtended, h.EndMs+int64(r.ExtendMs)
		if !ls.mayExtend(o, r, &s, &h, entry.AtMs, nowMs) {
			return
		}
		a.LeftMs = uint64(max(entry.AtMs-nowMs, 0))
	} else {
		ls.keys.BeginBriefly([]keyhold.Revocation{{Session: s.ID, Sub: sub.Slot, Queue: r.Queue, Offset: r.Offset}})
		ls.Stats.Releases.Add(1)
		m := codec.Attempted{Sub: sub.ID, Queue: r.Queue, Offset: r.Offset, Token: h.Token}
		ls.dead.NoteAttemptEnd(deadletter.Attempt{End: codec.AttemptTaken, Session: s.ID, Message: m})
	}
	ls.flushChange(ls.beginChange(sub.ID, s.ID, entry))
	ls.notify(s.ID, protocol.OpLeaseChanged, &protocol.LeaseChanged{
		Session: s.ID, Token: h.Token, Queue: r.Queue, Offset: r.Offset,
		Ordinal: uint32(h.Ordinal), ExtendMs: r.ExtendMs, LeftMs: a.LeftMs, Topic: r.Topic,
	})
	o.Reply(&a)
}

// becameOf explains why the lease that an operator has named does not exist.
func becameOf(why protocol.Reason) string {
	switch why {
	case protocol.ReasonNone:
		return "it has not been delivered yet"
	case protocol.ReasonSettled:
		return "it has already ended"
	case protocol.ReasonRegranted:
		return "it has been delivered again, and the new lease has another token"
	case protocol.ReasonExpired:
		return "its lease has expired"
	case protocol.ReasonSessionExpired:
		return "the session of its holder has ended"
	}
	return "its holder or an operator has already released it"
}

// mayExtend reports whether a lease may be extended until atMs. If not, it refuses the request.
func (ls *leases) mayExtend(
	o *request.Request, r *protocol.ChangeLeaseRequest, s *heartbeat.Session, h *lease.Held, atMs, nowMs int64,
) bool {
	g, _ := ls.State.Sessions.GroupByID(s.Group)
	rules := g.Rules.Of(h.Token)
	most, rule := nowMs+int64(rules.MaxInvisibleMs), "the longest lease"
	if total := h.SinceMs + int64(rules.MaxTotalMs); rules.MaxTotalMs > 0 && total < most {
		most, rule = total, "the longest total time of a lease"
	}
	need := journal.Need{
		Bytes: changeBytes, Disk: journal.ForState, What: "extended leases",
	}
	switch {
	case o.Refused(ls.Tx.Admit(need)):
	case atMs > most && !r.Beyond:
		possible := max(most-h.EndMs, 0)
		o.Refuse(protocol.RenewLimit, uint64(possible),
			fmt.Sprintf("the rules of the group (%s) allow an extension by %d ms", rule, possible))
	default:
		return true
	}
	return false
}
