package query

import (
	"cmp"
	"slices"

	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/protocol"
)

// listFailures answers LIST_FAILURES.
func (qs *Queries) listFailures(o *request.Request) {
	var a protocol.ListFailuresAnswer
	nowMs := qs.Lease.Now()
	for id, m := range qs.Measures.Groups {
		if name := qs.State.Sessions.GroupName(id); m.Failed.Total > 0 && request.MaySee(o.User, protocol.NamesOfGroups, name) {
			a.Groups = append(a.Groups, protocol.GroupFailures{
				Total: m.Failed.Total, LastMinute: m.Failed.LastMinute(nowMs), Name: name,
			})
		}
	}
	slices.SortFunc(a.Groups, func(a, b protocol.GroupFailures) int { return cmp.Compare(a.Name, b.Name) })
	o.Reply(&a)
}

// listSessions answers a page of the live sessions of a group.
func (qs *Queries) listSessions(o *request.Request, r *protocol.ListSessionsRequest) {
	g, ok := qs.Group(o, r.Group)
	if !ok {
		return
	}
	a, nowMs := protocol.ListSessionsAnswer{}, qs.NowMs()
	ids, next := qs.State.Sessions.LiveFrom(g.ID, r.From, int(r.Max))
	a.Next = next
	for _, id := range ids {
		s, _ := qs.State.Sessions.Session(id)
		acked, stalledMs, stalled := qs.leader.SessionWork(s.Slot)
		x := protocol.SessionStatus{Session: id, Leases: qs.State.Leases.Held(s.Slot), Acked: acked}
		x.ConsumerID, x.ClientInfo = qs.State.Sessions.Names(s.Slot)
		handOver := protocol.HandOver{AfterFreezeMs: s.TimeoutMs}
		if live, ok := qs.State.Sessions.Live(id); ok {
			handOver.AfterCrashMs = uint32(live.AfterCrashMs())
			seen, _ := live.Seen()
			x.SilentMs = uint64(max(nowMs-seen, 0))
			if live.SinceMs >= 0 {
				x.AgeMs = uint64(max(nowMs-live.SinceMs, 1))
			}
		}
		if token, since, ok := qs.State.Leases.OldestGrantOf(s.Slot); ok {
			x.OldestMs = max(qs.HeldMs(token, since, nowMs), 1)
		}
		a.Rows = append(a.Rows, x)
		if o.Features&protocol.FeatureWills != 0 {
			a.HandOvers = append(a.HandOvers, handOver)
		}
		if stalled && o.Features&protocol.FeatureStalled != 0 {
			a.Stalled = append(a.Stalled, protocol.StalledSession{Session: id, ForMs: uint64(max(nowMs-stalledMs, 1))})
		}
	}
	o.Reply(&a)
}

// listStalled answers with the groups that have stalled sessions.
func (qs *Queries) listStalled(o *request.Request) {
	a := protocol.ListStalledAnswer{}
	for id, m := range qs.Measures.Groups {
		if name := qs.State.Sessions.GroupName(id); m.StalledNow > 0 && request.MaySee(o.User, protocol.NamesOfGroups, name) {
			a.Groups = append(a.Groups, protocol.StalledGroup{Sessions: uint32(m.StalledNow), Name: name})
		}
	}
	slices.SortFunc(a.Groups, func(a, b protocol.StalledGroup) int { return cmp.Compare(a.Name, b.Name) })
	o.Reply(&a)
}
