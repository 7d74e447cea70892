package leader

import (
	"sync/atomic"

	"github.com/leasemq/leasemq/broker/internal/leader/priority"
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

var (
	errTopicDeleted = request.Refusal(protocol.TopicNotFound, 0, "the topic was deleted")
	errGroupDeleted = request.Refusal(protocol.GroupNotFound, 0, "the group was deleted")
)

// subscriptions tracks which queues may have a message for which group, so that no pop has to search for one.
type subscriptions struct {
	*Leader
	bySlot    []subState        // by subscription slot
	dirty     []uint32          // subscriptions whose waiting pops Serve must retry
	loading   []uint32          // subscriptions that wait for the queue index to be loaded
	ruleGates map[uint32]uint64 // by group id: log position after the newest change of its rules
	paused    map[uint32]bool   // by group id
	pauseEnds uint64            // delay clock at which the first pause ends
	// drainUntilMs is the lease clock until which no group gets messages, or 0. It is written under the lock.
	drainUntilMs atomic.Int64
}

type subState struct {
	id       uint32   // 0 if the slot is free
	active   queueSet // queues that may have a ready message
	newFirst queueSet // queues in which new messages precede redeliveries in the next answer
	turn     int      // queue that the next pop checks first
	levels   priority.Turns
	scan     fairScan
	waiters  [popListKinds]popList
	overdue  int    // waiters without an await time, which wait only until they can be decided
	gate     uint64 // end of the SUBSCRIBE record
	logStart uint64 // beginning of the log when the subscription was created; 0 if unknown
	since    uint64 // the evictor counts its deliveries from this log position on
	lostMs   int64  // lease clock when a session with leases of it last expired
	doubtMs  int64  // until then the newest pop is served first: see noteLoss
	dirty    bool
	loading  bool
	linedUp  bool // serve reaches it in its turn: see rate.go
	paused   bool // its group is paused: see pause.go
}

// queueSet is a bit set of a topic's queues.
type queueSet []uint64

func (s queueSet) has(q uint16) bool { return int(q/64) < len(s) && s[q/64]&(1<<(q%64)) != 0 }

func (s *queueSet) put(q uint16, in bool) {
	for in && int(q/64) >= len(*s) {
		*s = append(*s, 0)
	}
	if in {
		(*s)[q/64] |= 1 << (q % 64)
	} else if s.has(q) {
		(*s)[q/64] &^= 1 << (q % 64)
	}
}

// add creates the subState of a subscription and marks all its queues as active.
func (sb *subscriptions) add(slot uint32, gate uint64) {
	sub := sb.State.Leases.At(slot)
	sb.bySlot = node.Grow(sb.bySlot, slot)
	sb.bySlot[slot] = subState{
		id: sub.ID, gate: gate, logStart: sb.State.Topics.LogStart(),
		since: sb.Log.Appended(), paused: sb.paused[sub.Group],
	}
	sb.markAllActive(slot)
}

func (sb *subscriptions) markAllActive(slot uint32) {
	for q := range sb.State.Leases.Queues(slot) {
		sb.markActive(slot, uint16(q))
	}
}

// markActive notes that a queue may have a ready message for a subscription.
func (sb *subscriptions) markActive(slot uint32, q uint16) {
	if int(slot) >= len(sb.bySlot) {
		return // add has not run yet, and will mark all queues
	}
	sb.bySlot[slot].active.put(q, true)
	sb.markDirty(slot)
}

// markDirty has Serve retry the waiting pops of a subscription.
func (sb *subscriptions) markDirty(slot uint32) {
	sub := &sb.bySlot[slot]
	if sub.waiters[inLine].head != nil && !sub.dirty {
		sub.dirty = true
		sb.dirty = append(sb.dirty, slot)
	}
}

// ofTopic returns the slots of the subscriptions of a topic. The list belongs to the state.
func (sb *subscriptions) ofTopic(topicSlot uint32) []uint32 {
	return sb.State.Leases.SubsOf(sb.State.Topics.At(topicSlot).ID)
}

// queueChanged notes that a queue may have new messages for the subscriptions of its topic.
func (sb *subscriptions) queueChanged(topicSlot uint32, q uint16) {
	for _, slot := range sb.ofTopic(topicSlot) {
		sb.markActive(slot, q)
	}
}

// drop refuses the waiting pops of a deleted subscription and frees its slot.
func (sb *subscriptions) drop(slot uint32, why error) {
	sb.waiting.refuseWith(sb.waiting.ofSubscription(slot), why)
	sb.bySlot[slot] = subState{}
}

// retryLoading has Serve retry the subscriptions that waited for the index.
func (sb *subscriptions) retryLoading() {
	for _, slot := range sb.loading {
		sb.bySlot[slot].loading = false
		if sb.bySlot[slot].id != 0 {
			sb.markDirty(slot)
		}
	}
	sb.loading = sb.loading[:0]
}

// groupsOf lists the groups that read a topic.
func (sb *subscriptions) groupsOf(topic uint32) (groups []uint32) {
	for _, sub := range sb.State.Leases.SubsOf(topic) {
		groups = append(groups, sb.State.Leases.At(sub).Group)
	}
	return groups
}

// open returns the subscription through which a session reads a topic with a filter. If there is none, it creates one
// at starts, which a worker may have found without the lock.
func (sb *subscriptions) open(sessSlot, group, topicSlot uint32, filter, starts []uint64) (lease.Sub, error) {
	sub, ok := sb.State.Leases.Find(group, sb.State.Topics.At(topicSlot).ID)
	if !ok {
		return sb.subscribe(group, topicSlot, filter, sb.fitStarts(starts, topicSlot))
	}
	if !sb.fitsFilter(sessSlot, &sub, filter) {
		return sub, errOtherFilter
	}
	return sub, nil
}

func (sb *subscriptions) tooManyCursors() error {
	return node.AtLimit("cursors, one for each queue and group that reads it", "cursors", sb.Limits.Cursors)
}

// subscribe appends a new subscription of a group to a topic.
func (sb *subscriptions) subscribe(group, topicSlot uint32, filter, starts []uint64) (lease.Sub, error) {
	if sb.State.Leases.Cursors()+len(starts) > sb.Limits.Cursors {
		return lease.Sub{}, sb.tooManyCursors()
	}
	if err := priority.CheckSubscription(sb.State, group, topicSlot); err != nil {
		return lease.Sub{}, err
	}
	rec := codec.Subscribe{
		Sub: sb.State.Leases.NextID(), Group: group,
		Topic: sb.State.Topics.At(topicSlot).ID, Filter: filter, Starts: starts,
	}
	sb.Tx.Append(&rec)
	sub, _ := sb.State.Leases.Find(group, rec.Topic)
	sb.add(sub.Slot, sb.Log.Appended())
	return sub, nil
}

// retained updates the index and the waiting pops after a RETAIN or TOPIC_RULES record has advanced the beginnings of
// queues. lost is the number of unacked messages that groups have lost.
func (sb *subscriptions) retained(queues []codec.QueueBegin, lost uint64) {
	sb.Stats.Dropped.Add(lost)
	for i, q := range queues {
		if slot, ok := sb.State.Topics.QueueSlot(q.Topic, q.Queue); ok {
			sb.RemoveEntries(slot, q.Begin)
			for _, sub := range sb.State.Leases.SubsOf(q.Topic) {
				sb.markActive(sub, q.Queue)
				if lost > 0 {
					sb.shares.NotifySkipped(sub, q)
				}
			}
			if lost > 0 && (i == 0 || queues[i-1].Topic != q.Topic) {
				sb.waiting.leasesEnded(sb.groupsOf(q.Topic))
			}
		}
	}
}
