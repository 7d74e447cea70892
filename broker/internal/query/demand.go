package query

import (
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/heartbeat"
	"github.com/leasemq/leasemq/internal/metrics/demand"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

const (
	// keysPerReport is how many keys, and how many new jobs, a report reads to count what their limits allow, which takes about
	// half a millisecond. The counts of more keys are estimated.
	keysPerReport = 4096
	// keysPerCursor is how many keys take as long to read as one cursor.
	keysPerCursor = keysPerReport / backlogHoldSlice
)

// showDemand answers SHOW_DEMAND.
func (qs *Queries) showDemand(o *request.Request, r *protocol.NameRequest) {
	if g, ok := qs.Group(o, r.Name); ok {
		o.Reply(&protocol.ShowDemandAnswer{Handlers: qs.demandOf(&g)})
	}
}

// demandOfNamed returns the demand of a group, or 0 if it does not exist. It takes the lock.
func (qs *Queries) demandOfNamed(name string) uint64 {
	qs.Lock()
	defer qs.Unlock()
	g, ok := qs.State.Sessions.GroupNamed(name)
	if !ok {
		return 0
	}
	return qs.demandOf(&g)
}

// demandOf returns how many handlers a group could keep busy now. The caller holds the lock.
func (qs *Queries) demandOf(g *heartbeat.Group) uint64 {
	st, nowMs := qs.State, qs.NowMs()
	subs := st.Leases.SubsOfGroup(g.ID)
	if len(subs) == 0 {
		return demand.OfUnboundGroup
	}
	var sum demand.Group
	laggingQueues, budget := uint64(0), keysPerReport
	ahead := newJobs{qs: qs, nowMs: nowMs, left: keysPerReport}
	for _, slot := range subs {
		sub := st.Leases.At(slot)
		for q, queueSlot := range st.Topics.QueuesOf(st.Topics.SlotOf(sub.Topic)) {
			pos, end := st.Leases.Position(slot, uint16(q)), st.Topics.Queue(queueSlot).Next
			if pos.Next < end {
				laggingQueues++
			}
			fresh := end - pos.Next - uint64(pos.Ahead)
			allowed, due := fresh, fresh
			if st.Leases.LimitsKeys(g.ID) {
				allowed, due = ahead.count(&sub, uint16(q), queueSlot, &pos, fresh)
			}
			sorted := st.Leases.CountStartable(slot, uint16(q), g.Rules.MaxInFlight, nowMs, &budget)
			room := uint64(g.Rules.MaxInFlight - min(g.Rules.MaxInFlight, pos.Leased))
			sum.Leased += uint64(pos.Leased)
			sum.Allowed += min(allowed+uint64(pos.Ready)+sorted.Allowed, room)
			sum.Due += min(due+uint64(pos.Ready)+sorted.Due, room)
		}
	}
	switch {
	case qs.PauseLeft(&g.Rules.GroupRules) > 0:
		return sum.Leased
	case g.Rules.Assigned: // each queue has one handler
		return laggingQueues
	}
	if starts, limited := st.Leases.DueStarts(g.ID, nowMs, sum.Leased > 0); limited {
		sum.Due = min(sum.Due, starts)
	}
	return sum.Handlers()
}

// newJobs counts what the keys of a group allow of the jobs that no pop has reached yet. While all handlers are busy,
// every new job is such a job.
type newJobs struct {
	qs    *Queries
	nowMs int64
	left  int               // how many more index entries it may read
	seen  map[uint64]uint64 // the number of jobs that it has read, by key
}

// count returns how many of the n new jobs of a queue count as allowed and as due; see lease.Startable. A job whose key
// cannot be read counts as both. The jobs beyond its sample are estimated, as at least one.
func (j *newJobs) count(sub *lease.Sub, q uint16, queueSlot uint32, pos *lease.Position, n uint64) (allowed, due uint64) {
	leases, read := j.qs.State.Leases, uint64(0)
	for offset := pos.Next; read < n && j.left > 0; offset, j.left = offset+1, j.left-1 {
		if pos.Ahead > 0 && leases.Known(sub.Slot, q, offset) {
			continue
		}
		read++
		room, earlier := lease.Startable{Due: 1, Allowed: 1}, uint64(0)
		if entry, ok := j.qs.EntryOf(queueSlot, offset); ok && j.qs.IsValidEntry(entry) && entry.OrderHash != 0 {
			if j.seen == nil {
				j.seen = map[uint64]uint64{}
			}
			room, earlier = leases.SpareRoom(sub.Group, entry.OrderHash, j.nowMs), j.seen[entry.OrderHash]
			j.seen[entry.OrderHash]++
		}
		if earlier < room.Allowed {
			allowed++
		}
		if earlier < room.Due {
			due++
		}
	}
	if read == 0 {
		return n, n
	}
	if unread := n - read; unread > 0 {
		allowed, due = allowed+max(unread*allowed/read, 1), due+max(unread*due/read, 1)
	}
	return allowed, due
}

// readyOfKeys returns how many of the messages that wait for their keys in a queue count as ready.
func (qs *Queries) readyOfKeys(sub *lease.Sub, q uint16, pos *lease.Position, budget *int) uint64 {
	if pos.OpenKeys == 0 || pos.KeysReady == pos.Parked+pos.Returned {
		return uint64(pos.KeysReady)
	}
	g, _ := qs.State.Sessions.GroupByID(sub.Group)
	if g.Rules.Ordered || g.Rules.Fair {
		return uint64(pos.KeysReady)
	}
	now := qs.State.Leases.CountStartable(sub.Slot, q, g.Rules.MaxInFlight, qs.NowMs(), budget).Now
	return min(max(now, uint64(pos.KeysReady)), uint64(pos.Parked+pos.Returned))
}
