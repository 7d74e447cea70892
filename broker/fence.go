package broker

import (
	"cmp"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// listSessions answers a page of the live sessions of a group.
func (e *section) listSessions(o *op, r *protocol.ListSessionsRequest) {
	g, ok := e.State.Sessions.GroupNamed(r.Group)
	if !ok {
		o.refuse(protocol.GroupNotFound, 0, "no group "+r.Group)
		return
	}
	a, nowMs := protocol.ListSessionsAnswer{}, e.lease.Fine(e.clock.Mono())
	ids, next := e.State.Sessions.LiveFrom(g.ID, r.From, int(r.Max))
	a.Next = next
	for _, id := range ids {
		s, _ := e.State.Sessions.Session(id)
		x := protocol.SessionStatus{Session: id, Leases: e.State.Leases.Held(s.Slot), Acked: e.sessRun[s.Slot].acked}
		x.ConsumerID, x.ClientInfo = e.State.Sessions.Names(s.Slot)
		if live, ok := e.State.Sessions.Live(id); ok {
			seen, _ := live.Seen()
			x.SilentMs = uint64(max(nowMs-seen, 0))
			if live.SinceMs >= 0 {
				x.AgeMs = uint64(max(nowMs-live.SinceMs, 1))
			}
		}
		if since, ok := e.State.Leases.OldestOf(s.Slot); ok {
			x.OldestMs = uint64(max(nowMs-since, 1))
		}
		a.Rows = append(a.Rows, x)
		if w := &e.sessRun[s.Slot].work; w.stalledMs != 0 && o.conn.features&protocol.FeatureStalled != 0 {
			a.Stalled = append(a.Stalled, protocol.StalledSession{Session: id, ForMs: uint64(max(nowMs-w.sinceMs, 1))})
		}
	}
	o.body = a.Append(o.body[:0])
}

// listStalled tells which groups have stalled sessions.
func (e *section) listStalled(o *op) {
	a := protocol.ListStalledAnswer{}
	for id, m := range e.measures.groups {
		if name := e.State.Sessions.GroupName(id); m.stalledNow > 0 && sees(o.user, protocol.NamesOfGroups, name) {
			a.Groups = append(a.Groups, protocol.StalledGroup{Sessions: uint32(m.stalledNow), Name: name})
		}
	}
	slices.SortFunc(a.Groups, func(a, b protocol.StalledGroup) int { return cmp.Compare(a.Name, b.Name) })
	o.body = a.Append(o.body[:0])
}

// fenceSession ends a session as a newer registration of its consumer id would.
func (e *section) fenceSession(o *op, r *protocol.FenceSessionRequest) {
	group := uint32(0)
	if r.Group != "" {
		g, ok := e.State.Sessions.GroupNamed(r.Group)
		if !ok {
			o.refuse(protocol.GroupNotFound, 0, "no group "+r.Group)
			return
		}
		group = g.ID
	}
	s, status, why := e.session(r.Session)
	if known := status == protocol.OK || why.Reason != protocol.ReasonNone; known && group != 0 && s.Group != group {
		o.refuse(protocol.SessionNotFound, 0, "the session is not of the group "+r.Group+" but of "+e.State.Sessions.GroupName(s.Group))
		return
	}
	if status != protocol.OK {
		o.status, o.why = status, why
		return
	}
	a := protocol.FenceSessionAnswer{Leases: e.State.Leases.Held(s.Slot), Group: e.State.Sessions.GroupName(s.Group)}
	a.ConsumerID, _ = e.State.Sessions.Names(s.Slot)
	e.endSession(s.ID, codec.EndFenced)
	o.body = a.Append(o.body[:0])
}
