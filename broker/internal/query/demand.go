package query

import (
	"cmp"
	"slices"
	"time"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/heartbeat"
	"github.com/leasemq/leasemq/internal/state/demand"
	"github.com/leasemq/leasemq/internal/state/keytable"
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

// demandOfNamed returns the demand of a group, or 0 if it does not exist. It takes the lock, and also returns for how
// long it held it.
func (qs *Queries) demandOfNamed(name string) (handlers uint64, held time.Duration) {
	qs.Lock()
	defer qs.Unlock()
	began := time.Now()
	if g, ok := qs.State.Sessions.GroupNamed(name); ok {
		handlers = qs.demandOf(&g)
	}
	return handlers, time.Since(began)
}

// demandOf returns how many handlers a group could keep busy now. The caller holds the lock.
func (qs *Queries) demandOf(g *heartbeat.Group) uint64 {
	st, nowMs := qs.State, qs.NowMs()
	subs := st.Leases.Subs.OfGroup(g.ID)
	if len(subs) == 0 {
		return demand.OfUnboundGroup
	}
	var sum demand.Group
	laggingQueues, wantsWorkers := uint64(0), true
	count := startCount{qs: qs, group: g.ID, nowMs: nowMs, keysLeft: keysPerReport, skipsLeft: keysPerReport}
	count.planSample(subs, g.Rules.MaxInFlight)
	unwanted := map[uint32][]uint64{} // the tags that no running worker has, by topic
	for _, tag := range qs.leader.AppendUnwantedTags(nil, g.ID) {
		unwanted[tag.Topic] = append(unwanted[tag.Topic], tag.Hash)
	}
	if len(unwanted) > 0 { // their jobs need one worker that has them, which then asks for more
		sum.Allowed, sum.Due = 1, 1
	}
	for _, slot := range subs {
		sub := st.Leases.At(slot)
		facts := qs.factsOf(&sub, nowMs)
		wantsWorkers = wantsWorkers && facts.WantsWorkers()
		if qs.IsUnsubscribed(slot) {
			continue
		}
		for q, queueSlot := range st.Topics.QueuesOf(st.Topics.SlotOf(sub.Topic)) {
			pos, end := st.Leases.Position(slot, uint16(q)), st.Topics.Queue(queueSlot).Next
			if pos.Next < end {
				laggingQueues++
			}
			jobs := node.QueueFacts(&pos, end, uint64(pos.Parked+pos.Returned)) // count applies the limits of the keys
			room := uint64(facts.DemandRoom(jobs))
			wanted := uint64(pos.Aside)
			for _, tag := range unwanted[sub.Topic] {
				wanted -= uint64(st.Leases.Aside.Count(slot, uint16(q), tag))
			}
			aside := min(wanted, room) // their keys are not counted
			starts := count.ofQueue(slot, uint16(q), queueSlot, &pos, room-aside)
			sum.Leased += uint64(pos.Leased)
			sum.Allowed += starts.Allowed + aside
			sum.Due += starts.Due + aside
		}
	}
	switch {
	case !wantsWorkers:
		return sum.Leased
	case g.Rules.Assigned: // each queue has one handler
		return max(laggingQueues, qs.demandToRebind(g))
	}
	if starts, limited := st.Leases.Keys.DueStarts(g.ID, nowMs, sum.Leased > 0); limited {
		sum.Due = min(sum.Due, starts)
	}
	if starts, limited := st.Leases.Keys.BudgetRoom(g.ID, nowMs); limited {
		sum.Due = min(sum.Due, uint64(starts))
	}
	if limit := uint64(g.Rules.MaxRunning); limit != 0 {
		sum.Allowed = min(sum.Allowed, limit-min(limit, sum.Leased))
	}
	return max(sum.Handlers(), qs.demandToRebind(g))
}

// demandToRebind asks for a worker that can bind a topic that was deleted and created again.
func (qs *Queries) demandToRebind(g *heartbeat.Group) uint64 {
	if qs.State.HasJobsInFormerTopic(g.ID) {
		return demand.OfUnboundGroup
	}
	return 0
}

// startCount counts the jobs of a group that could start together. Like a series of pops, it goes through the queues, and
// charges each job that it counts to the room of its key and of its queue. Its order is the same on every node.
type startCount struct {
	qs    *Queries
	group uint32
	nowMs int64

	keysLeft, skipsLeft      int                           // keys it may still read, and delivered jobs it may skip
	entriesLeft              uint64                        // how many more index entries it may read
	unsortedLeft, queuesLeft uint64                        // the unsorted jobs that it has yet to count, and their queues
	keyRooms                 map[uint64]keytable.Startable // what is left to each key that it has met
	queueRoom                keytable.Startable            // what is left to the current queue

	backlogs []keytable.KeyBacklog // reused between queues
}

// planSample counts the unsorted jobs of the queues that will share the index entries.
func (c *startCount) planSample(subs []uint32, maxInFlight uint32) {
	st := c.qs.State
	if !st.Leases.Keys.LimitsKeys(c.group) {
		return
	}
	c.entriesLeft = keysPerReport
	for _, slot := range subs {
		for q, queueSlot := range st.Topics.QueuesOf(st.Topics.SlotOf(st.Leases.At(slot).Topic)) {
			pos := st.Leases.Position(slot, uint16(q))
			if n := c.unsortedIn(queueSlot, &pos); n > 0 && pos.Leased < maxInFlight {
				c.unsortedLeft, c.queuesLeft = c.unsortedLeft+n, c.queuesLeft+1
			}
		}
	}
}

// unsortedIn returns the number of ready jobs in a queue whose keys only the index knows.
func (c *startCount) unsortedIn(queueSlot uint32, pos *lease.Position) uint64 {
	return c.qs.State.Topics.Queue(queueSlot).Next - pos.Next - uint64(pos.Ahead) + uint64(pos.Ready)
}

// ofQueue counts the jobs of a queue that has room for so many more leases.
func (c *startCount) ofQueue(slot uint32, q uint16, queueSlot uint32, pos *lease.Position,
	room uint64) keytable.Startable {
	unsorted := c.unsortedIn(queueSlot, pos)
	if room == 0 || !c.qs.State.Leases.Keys.LimitsKeys(c.group) {
		n := min(unsorted+uint64(pos.Parked+pos.Returned), room)
		return keytable.Startable{Allowed: n, Due: n}
	}
	c.queueRoom = keytable.Startable{Allowed: room, Due: room}
	a, b := c.ofKeyQueues(slot, q, pos), c.ofUnsorted(slot, q, queueSlot, pos, unsorted)
	return keytable.Startable{Allowed: min(a.Allowed+b.Allowed, room), Due: min(a.Due+b.Due, room)}
}

// take adds to sum as many of n jobs of a key as there is room for. The key 0 has no limit.
func (c *startCount) take(sum *keytable.Startable, key, n uint64) {
	allowed, due := min(n, c.queueRoom.Allowed), min(n, c.queueRoom.Due)
	if key != 0 && allowed+due > 0 {
		room, met := c.keyRooms[key]
		if !met {
			room = c.qs.State.Leases.Keys.StartableOfKey(c.group, key, c.nowMs)
		}
		if c.keyRooms == nil {
			c.keyRooms = map[uint64]keytable.Startable{}
		}
		allowed, due = min(allowed, room.Allowed), min(due, room.Due)
		c.keyRooms[key] = keytable.Startable{Allowed: room.Allowed - allowed, Due: room.Due - due}
	}
	c.queueRoom.Allowed, c.queueRoom.Due = c.queueRoom.Allowed-allowed, c.queueRoom.Due-due
	sum.Allowed, sum.Due = sum.Allowed+allowed, sum.Due+due
}

// ofKeyQueues counts the jobs that wait for their keys. The keys beyond its sample are estimated.
func (c *startCount) ofKeyQueues(slot uint32, q uint16, pos *lease.Position) (sum keytable.Startable) {
	c.backlogs = c.qs.State.Leases.Keys.AppendKeyBacklogs(c.backlogs[:0], slot, q, &c.keysLeft)
	if uint64(pos.Parked+pos.Returned) > c.queueRoom.Allowed { // the order then decides which keys keep their room
		slices.SortFunc(c.backlogs, func(a, b keytable.KeyBacklog) int { return cmp.Compare(a.Key, b.Key) })
	}
	for _, b := range c.backlogs {
		c.take(&sum, b.Key, b.Messages)
	}
	if read, all := uint64(len(c.backlogs)), uint64(pos.OpenKeys+pos.HeldKeys); read < all {
		estimate := func(n uint64) uint64 { return max(n*all/max(read, 1), uint64(pos.OpenKeys)) }
		return keytable.Startable{Allowed: estimate(sum.Allowed), Due: estimate(sum.Due)}
	}
	return sum
}

// ofUnsorted counts the n ready jobs whose keys only the index knows. While all handlers are busy, every new job is
// such a job. A job whose key cannot be read counts as having none.
//
// The jobs beyond the sample are estimated, as at least one. The estimate follows the second half of the sample, because
// the first jobs of a key use up its room, and more jobs of the same keys add nothing.
func (c *startCount) ofUnsorted(slot uint32, q uint16, queueSlot uint32, pos *lease.Position,
	n uint64) (sum keytable.Startable) {
	size := c.sampleSize(n)
	if size == 0 {
		return keytable.Startable{Allowed: n, Due: n}
	}
	leases, read := c.qs.State.Leases, uint64(0)
	var firstHalf keytable.Startable
	take := func(offset uint64) {
		entry, ok := c.qs.EntryOf(queueSlot, offset)
		if !ok || !c.qs.IsValidEntry(entry) {
			entry.OrderHash = 0
		}
		c.take(&sum, entry.OrderHash, 1)
		if read++; read == size/2 {
			firstHalf = sum
		}
	}
	if pos.Ready > 0 {
		var returned []uint64
		note := func(offset uint64, _ bool) bool {
			returned = append(returned, offset)
			return uint64(len(returned)) < size
		}
		leases.EachReady(slot, q, func(offset uint64) bool { return note(offset, false) })
		leases.EachUnseen(slot, q, note)
		slices.Sort(returned)
		for _, offset := range returned {
			take(offset)
		}
	}
	for offset := pos.Next; read < size; offset++ {
		if pos.Ahead == 0 || !leases.Known(slot, q, offset) {
			take(offset)
		} else if c.skipsLeft--; c.skipsLeft < 0 {
			return keytable.Startable{Allowed: sum.Allowed + n - read, Due: sum.Due + n - read}
		}
	}
	if read < n {
		estimate := func(all, first uint64) uint64 { return all + max((n-read)*(all-first)/(read-size/2), 1) }
		return keytable.Startable{Allowed: estimate(sum.Allowed, firstHalf.Allowed), Due: estimate(sum.Due, firstHalf.Due)}
	}
	return sum
}

// sampleSize returns how many of the n unsorted jobs of the current queue to read. The queues share the entries equally,
// and a queue also gets those that the later ones do not need.
func (c *startCount) sampleSize(n uint64) uint64 {
	if n == 0 {
		return 0
	}
	c.unsortedLeft -= n
	share := (c.entriesLeft + c.queuesLeft - 1) / c.queuesLeft
	size := min(n, max(share, c.entriesLeft-min(c.entriesLeft, c.unsortedLeft)))
	c.entriesLeft, c.queuesLeft = c.entriesLeft-size, c.queuesLeft-1
	return size
}
