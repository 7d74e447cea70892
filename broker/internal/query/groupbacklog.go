package query

import (
	"sort"
	"strings"
	"time"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/internal/state/assign"
	"github.com/leasemq/leasemq/internal/state/bookings"
)

// backlogHoldSlice is about how many cursors monitoring reads in one hold of the lock, which takes half a millisecond.
const backlogHoldSlice = 512

// GroupFigures describes the backlog of a group in one topic, for monitoring.
type GroupFigures struct {
	Group, Topic string
	Sessions     uint64 // live sessions of the group, across all topics
	Paused       bool
	Assigned     bool

	MaxRate, RatePerMs uint32 // the group's rate; MaxRate is 0 if it has none
	MaxRunning         uint32 // the limit on the leases of the whole group, or 0
	Burst, KeyBurst    uint32

	Budget, BudgetPerMs       uint32 // Budget is 0 if the group has none
	KeyBudget, KeyBudgetPerMs uint32 // the same for the budget that the group gives to each key
	Booked                    uint64 // the units that count against Budget now
	WaitingBookings           int    // those that wait for Budget

	Ready      uint64 // can be popped now; a tag filter may skip some
	Leased     uint64
	BackingOff uint64 // retrying messages
	Suspended  uint64 // jobs that wait for one of their steps
	ForKeys    uint64 // blocked messages
	HeldKeys   uint64 // keys that have blocked messages
	Unowned    uint64 // queues that no consumer has, in an assigned group
	Lagging    uint64 // queues with uncommitted messages, in an assigned group
	Moving     uint64 // queues that are being moved to another consumer
	Dead       uint64
	Settled    uint64        // since the group subscribed to the topic
	Oldest     time.Duration // how long the oldest ready message has waited; 0 if there is none

	// Demand is the number of handlers that the group could keep busy now, across all topics. Only EachGroup sets it.
	Demand uint64

	Unread uint64 // only from AllGroups: messages that wait for the first group of their topic
	// KeptLog, only from AllGroups, is the size in bytes of the log that retention must keep for the backlog of KeptGroup in
	// KeptTopics, whose names are separated by commas. KeptGroup is empty for a topic without a group.
	KeptLog               uint64
	KeptGroup, KeptTopics string
	// ResultsLog, only from AllGroups, takes the place of KeptLog if the log is kept for the results of ResultsGroup.
	ResultsLog   uint64
	ResultsGroup string
}

// Groups returns the names of all groups, unsorted. It takes the lock.
func (qs *Queries) Groups() []string {
	qs.Lock()
	defer qs.Unlock()
	return qs.State.Sessions.GroupNames()
}

// EachGroup calls visit for each topic that the groups read, until visit returns false. It takes the lock repeatedly,
// so the results are not from a single moment. Deleted groups are skipped.
func (qs *Queries) EachGroup(groups []string, visit func(*GroupFigures) bool) {
	var last GroupFigures
	var rest node.Rest
	var held time.Duration
	qs.eachGroup(groups, func(f *GroupFigures, oldest *oldestWaiting) bool {
		if f.Group != last.Group {
			rest.Take(held, qs.Sleep)
			last.Group = f.Group
			last.Demand, held = qs.demandOfNamed(f.Group)
		}
		f.Oldest, f.Demand = qs.waitedFor(oldest), last.Demand
		return visit(f)
	})
}

// AllGroups returns the sums over all groups and topics, and the largest Oldest. It takes the lock.
func (qs *Queries) AllGroups() GroupFigures {
	var sum GroupFigures
	var all oldestWaiting
	qs.eachGroup(qs.Groups(), func(f *GroupFigures, oldest *oldestWaiting) bool {
		sum.Ready += f.Ready
		sum.Leased += f.Leased
		sum.BackingOff += f.BackingOff
		sum.Suspended += f.Suspended
		sum.ForKeys += f.ForKeys
		sum.HeldKeys += f.HeldKeys
		sum.Dead += f.Dead
		sum.Settled += f.Settled
		all.merge(oldest)
		return true
	})
	sum.Oldest = qs.waitedFor(&all)
	for from := uint32(1); from != 0; {
		from = qs.addUnread(from, &sum.Unread)
	}
	qs.Lock()
	defer qs.Unlock()
	if k := qs.leader.Kept(); k != nil && k.Topics != nil {
		sum.KeptLog, sum.KeptGroup, sum.KeptTopics = qs.Log.Appended()-k.From, k.Group, strings.Join(k.Topics, ",")
	} else if k != nil && k.ResultsOf != "" {
		sum.ResultsLog, sum.ResultsGroup = qs.Log.Appended()-k.From, k.ResultsOf
	}
	return sum
}

// addUnread takes the lock and adds the messages of some unread topics to sum, starting at slot. It returns the slot to
// continue with, or 0.
func (qs *Queries) addUnread(slot uint32, sum *uint64) (next uint32) {
	qs.Lock()
	defer qs.Unlock()
	t := qs.State.Topics
	for left := backlogHoldSlice; slot < t.End(); slot, left = slot+1, left-1 {
		if left <= 0 {
			return slot
		}
		if t.Used(slot) && qs.State.AwaitsGroup(t.At(slot).ID) {
			for _, q := range t.QueuesOf(slot) {
				*sum += t.Queue(q).Next - t.Queue(q).Begin
				left--
			}
		}
	}
	return 0
}

// eachGroup returns about how many cursors it has read.
func (qs *Queries) eachGroup(groups []string, visit func(*GroupFigures, *oldestWaiting) bool) (cursors int) {
	var rest node.Rest
	for from := uint32(0); len(groups) > 0; {
		var page groupPage
		var held time.Duration
		groups, from, held = qs.groupPage(groups, from, &page)
		cursors += page.cursors
		for i := range page.rows {
			if !visit(&page.rows[i], &page.oldest[i]) {
				return cursors
			}
		}
		if len(groups) > 0 {
			rest.Take(held, qs.Sleep)
		}
	}
	return cursors
}

type groupPage struct {
	rows    []GroupFigures
	oldest  []oldestWaiting
	cursors int // a group and a subscription each count as one more
}

// groupPage takes the lock and fills one page. It returns the remaining groups, the subscription id at which the first
// of them continues, and how long it held the lock.
func (qs *Queries) groupPage(groups []string, from uint32, page *groupPage) (rest []string, next uint32, held time.Duration) {
	qs.Lock()
	defer qs.Unlock()
	began := time.Now()
	leases := qs.State.Leases
	left := backlogHoldSlice
	defer func() { page.cursors = backlogHoldSlice - left }()
	for ; len(groups) > 0; groups, from = groups[1:], 0 {
		left--
		g, ok := qs.State.Sessions.GroupNamed(groups[0])
		if !ok {
			continue
		}
		subs := leases.Subs.OfGroup(g.ID) // by id
		for _, slot := range subs[sort.Search(len(subs), func(i int) bool { return leases.At(subs[i]).ID >= from }):] {
			if left <= 0 {
				return groups, leases.At(slot).ID, time.Since(began)
			}
			keysLeft := keysPerReport
			f, oldest := qs.subscriptionBacklog(slot, &keysLeft)
			f.Group, f.Sessions, f.Paused = groups[0], uint64(g.Live), qs.PauseLeft(&g.Rules.GroupRules) > 0
			f.Assigned, f.MaxRate, f.RatePerMs = g.Rules.Assigned, g.Rules.MaxRate, g.Rules.RatePerMs
			f.MaxRunning, f.Burst, f.KeyBurst = g.Rules.MaxRunning, max(g.Rules.Burst, 1), max(g.Rules.KeyBurst, 1)
			f.Budget, f.BudgetPerMs = g.Rules.Budget, g.Rules.BudgetPerMs
			f.KeyBudget, f.KeyBudgetPerMs = g.Rules.KeyBudget, g.Rules.KeyBudgetPerMs
			usage := leases.Keys.Bookings.UsageOf(bookings.ID{Group: g.ID}, qs.Lease.Now())
			f.Booked, f.WaitingBookings = usage.Units, usage.Waiting
			page.rows, page.oldest = append(page.rows, f), append(page.oldest, oldest)
			left -= 1 + leases.Queues(slot) + (keysPerReport-keysLeft)/keysPerCursor
		}
		if left <= 0 {
			return groups[1:], 0, time.Since(began)
		}
	}
	return nil, 0, time.Since(began)
}

// subscriptionBacklog returns the backlog of one subscription and the candidates for its oldest ready message.
func (qs *Queries) subscriptionBacklog(slot uint32, keysLeft *int) (f GroupFigures, oldest oldestWaiting) {
	sub := qs.State.Leases.At(slot)
	topicSlot := qs.State.Topics.SlotOf(sub.Topic)
	f = GroupFigures{
		Topic: qs.State.Topics.Name(topicSlot), Leased: sub.Leased, BackingOff: sub.Waiting,
		Dead:      uint64(qs.State.Leases.At(slot).Dead),
		Suspended: sub.Suspended,
	}
	for q, queueSlot := range qs.State.Topics.QueuesOf(topicSlot) {
		pos := qs.State.Leases.Position(slot, uint16(q))
		end := qs.endFor(slot, queueSlot, &pos)
		fresh := end - pos.Next - uint64(pos.Ahead)
		keysReady := qs.State.Leases.Keys.ReadyOfKeys(slot, uint16(q), keysLeft)
		f.Ready += fresh + uint64(pos.Ready+pos.Aside) + keysReady
		f.BackingOff -= uint64(pos.Ready + pos.Aside + pos.Returned)
		f.ForKeys += uint64(pos.Parked+pos.Returned) - keysReady
		f.HeldKeys += uint64(pos.HeldKeys)
		f.Settled += pos.Settled
		qs.firstWaiting(sub, uint16(q), &pos, end, func(m *node.WaitingMessage, copied bool) {
			if !copied {
				m.Entry, _ = qs.IndexEntry(queueSlot, m.Offset)
			}
			oldest.add(m, copied)
		})
	}
	if g, _ := qs.State.Sessions.GroupByID(sub.Group); g.Rules.Assigned && !qs.IsUnsubscribed(slot) {
		n := assign.Name{Group: sub.Group, Topic: sub.Topic}
		share := qs.State.Assigned.Find(n)
		for q, queueSlot := range qs.State.Topics.QueuesOf(topicSlot) {
			if qs.State.Leases.Position(slot, uint16(q)).Next < qs.State.Topics.Queue(queueSlot).Next {
				f.Lagging++
			}
			if share.Owner(uint16(q)).Session == 0 {
				f.Unowned++
			}
			if qs.leader.MoveLeftMs(n, uint16(q)) > 0 {
				f.Moving++
			}
		}
	}
	return f, oldest
}
