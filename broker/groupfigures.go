package broker

import (
	"sort"
	"time"

	"github.com/leasemq/leasemq/assign"
)

// figureSlice is how many cursors one hold of the section looks at for monitoring, up to the queues of one topic
// more: half a millisecond.
const figureSlice = 512

// GroupFigures are what a group has still to do of a topic, for monitoring.
type GroupFigures struct {
	Group, Topic string
	Sessions     uint64 // live ones of the group, whatever they pop
	Paused       bool

	Ready      uint64 // could be had by a pop at this moment; with a tag filter some may be passed over
	Leased     uint64
	BackingOff uint64 // given back or expired, and not to be had yet
	ForKeys    uint64 // wait until their order key has room
	HeldKeys   uint64 // keys that have such messages
	Unowned    uint64 // queues that no consumer has, in an assigned group
	Moving     uint64 // queues that are to go from one consumer to another
	Dead       uint64
	Settled    uint64        // since the group began with the topic
	Oldest     time.Duration // how long the message has been ready that has been so for longest; 0: there is none
}

// Groups lists the names of all groups, in no order.
func (e *Engine) Groups() []string {
	sec := e.enter()
	defer sec.leave()
	return sec.State.Sessions.GroupNames()
}

// EachGroup gives visit the figures of each topic that the groups read, until it returns false. Each hold of the lock
// looks at figureSlice cursors, so the figures are not all of one moment. A group that is gone has none.
func (e *Engine) EachGroup(groups []string, visit func(*GroupFigures) bool) {
	e.eachGroup(groups, func(f *GroupFigures, oldest *oldestWaiting) bool {
		f.Oldest = e.waitedFor(oldest)
		return visit(f)
	})
}

// AllGroups are the sums over all groups and topics. Oldest is that of all.
func (e *Engine) AllGroups() GroupFigures {
	var sum GroupFigures
	var all oldestWaiting
	e.eachGroup(e.Groups(), func(f *GroupFigures, oldest *oldestWaiting) bool {
		sum.Ready += f.Ready
		sum.Leased += f.Leased
		sum.BackingOff += f.BackingOff
		sum.ForKeys += f.ForKeys
		sum.HeldKeys += f.HeldKeys
		sum.Dead += f.Dead
		sum.Settled += f.Settled
		all.merge(oldest)
		return true
	})
	sum.Oldest = e.waitedFor(&all)
	return sum
}

func (e *Engine) eachGroup(groups []string, visit func(*GroupFigures, *oldestWaiting) bool) {
	var rest rest
	for from := uint32(0); len(groups) > 0; {
		var page groupPage
		var held time.Duration
		groups, from, held = e.groupPage(groups, from, &page)
		for i := range page.rows {
			if !visit(&page.rows[i], &page.oldest[i]) {
				return
			}
		}
		if len(groups) > 0 {
			rest.take(held, e.sleep)
		}
	}
}

type groupPage struct {
	rows   []GroupFigures
	oldest []oldestWaiting
}

// groupPage is one hold of the section. It returns the groups that are left, and the id of the subscription of the
// first of them to go on with.
func (e *Engine) groupPage(groups []string, from uint32, page *groupPage) (rest []string, next uint32, held time.Duration) {
	sec := e.enter()
	defer sec.leave()
	began := time.Now()
	leases := sec.State.Leases
	for left := figureSlice; len(groups) > 0; groups, from = groups[1:], 0 {
		left--
		g, ok := sec.State.Sessions.GroupNamed(groups[0])
		if !ok {
			continue
		}
		subs := leases.SubsOfGroup(g.ID) // by id
		for _, slot := range subs[sort.Search(len(subs), func(i int) bool { return leases.At(subs[i]).ID >= from }):] {
			if left <= 0 {
				return groups, leases.At(slot).ID, time.Since(began)
			}
			f, oldest := sec.groupFigures(slot)
			f.Group, f.Sessions, f.Paused = groups[0], uint64(g.Live), sec.pauseLeft(&g.Rules.GroupRules) > 0
			page.rows, page.oldest = append(page.rows, f), append(page.oldest, oldest)
			left -= 1 + leases.Queues(slot)
		}
		if left <= 0 {
			return groups[1:], 0, time.Since(began)
		}
	}
	return nil, 0, time.Since(began)
}

// groupFigures are those of one subscription.
func (e *section) groupFigures(slot uint32) (f GroupFigures, oldest oldestWaiting) {
	sub := e.State.Leases.At(slot)
	topicSlot := e.State.Topics.SlotOf(sub.Topic)
	f = GroupFigures{
		Topic: e.State.Topics.Name(topicSlot), Leased: sub.Leased, BackingOff: sub.Waiting, Dead: uint64(e.State.Leases.DeadOf(slot)),
	}
	for q, queueSlot := range e.State.Topics.QueuesOf(topicSlot) {
		pos := e.State.Leases.Position(slot, uint16(q))
		fresh := e.State.Topics.Queue(queueSlot).Next - pos.Next - uint64(pos.Ahead)
		f.Ready += fresh + uint64(pos.Ready+pos.OpenKeys)
		f.BackingOff -= uint64(pos.Ready + pos.Returned)
		f.ForKeys += uint64(pos.Parked + pos.Returned - pos.OpenKeys)
		f.HeldKeys += uint64(pos.HeldKeys)
		f.Settled += pos.Settled
		e.firstWaiting(sub, uint16(q), &pos, e.State.Topics.Queue(queueSlot).Next, func(m *waitingMessage, copied bool) {
			if !copied {
				m.entry, _ = entryAt(e.queueRun[queueSlot].index, m.Offset)
			}
			oldest.add(m, copied)
		})
	}
	if g, _ := e.State.Sessions.GroupByID(sub.Group); g.Rules.Assigned {
		n := assign.Name{Group: sub.Group, Topic: sub.Topic}
		share := e.State.Assigned.Find(n)
		for q := range e.State.Leases.Queues(slot) {
			if share.Owner(uint16(q)).Session == 0 {
				f.Unowned++
			}
		}
		if run := e.shares[n]; run != nil {
			f.Moving = uint64(len(run.moving))
		}
	}
	return f, oldest
}
