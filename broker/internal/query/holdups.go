package query

import (
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// isolatedAmong is how many sessions of a group are checked for whether they run a suspect.
const isolatedAmong = 1024

// addHoldup notes what keeps the ready messages of a subscription from starting. Its row must be the last of the page.
func (p *backlogPage) addHoldup(sub *lease.Sub, topicSlot uint32) {
	st := p.qs.State
	g, _ := st.Sessions.GroupByID(sub.Group)
	x := protocol.Holdup{Suspects: st.Leases.Suspects(sub.Slot), AtRate: st.Leases.AtRate(sub.Group, p.qs.NowMs())}
	sessions, _ := st.Sessions.LiveFrom(sub.Group, 0, isolatedAmong)
	for _, id := range sessions {
		if live, ok := st.Sessions.Live(id); ok && st.Leases.RunsAlone(live.Slot) {
			x.Isolated++
		}
	}
	p.left -= len(sessions)
	if sub.Leased >= uint64(g.Rules.MaxInFlight) {
		for q, queueSlot := range st.Topics.QueuesOf(topicSlot) {
			pos := st.Leases.Position(sub.Slot, uint16(q))
			hasReady := st.Topics.Queue(queueSlot).Next > pos.Next+uint64(pos.Ahead) || pos.Ready+pos.OpenKeys > 0
			x.AtMaxInFlight = x.AtMaxInFlight || hasReady && pos.Leased >= g.Rules.MaxInFlight
		}
	}
	if x != (protocol.Holdup{}) {
		x.Row = uint32(len(p.answer.Rows) - 1)
		p.answer.Holdups = append(p.answer.Holdups, x)
	}
}
