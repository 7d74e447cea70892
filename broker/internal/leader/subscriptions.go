package leader

import (
	"sync/atomic"

	"github.com/leasemq/leasemq/broker/internal/leader/priority"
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
	bySession []sessionSubs     // by session slot
	ruleGates map[uint32]uint64 // by group id: log position after the newest change of its rules
	paused    map[uint32]bool   // by group id
	skipping  unsubscribedPass
	pauseEnds uint64 // delay clock at which the first pause ends
	// drainUntilMs is the lease clock until which no group gets messages, or 0. It is written under the lock.
	drainUntilMs atomic.Int64
}

type subState struct {
	id       uint32   // 0 if the slot is free
	paused   bool     // its group is paused: see pause.go
	active   queueSet // queues that may have a ready message
	gate     uint64   // end of the newest SUBSCRIBE, FILTER or RESET record
	logStart uint64   // beginning of the log when the subscription was created or reset; 0 if unknown
	since    uint64   // the evictor counts its deliveries from this log position on
}

// sessionSubs is what a session has to do with the subscriptions of its group.
type sessionSubs struct {
	filtered   []uint32                  // ids of the subscriptions for which the session was sent FILTER_DIFFERS
	started    []uint32                  // the same for START_OUTCOME
	joinedOver map[uint32]request.Client // by topic id: the connection of its last JOIN_TOPIC
}

func (sb *subscriptions) sessionStarted(slot uint32) { resetSlot(&sb.bySession, slot, sessionSubs{}) }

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

// add begins to track a subscription that the newest record has created, and marks all its queues as active.
func (sb *subscriptions) add(slot uint32) {
	sb.track(slot, sb.Log.Appended(), sb.State.Topics.LogStart())
}

// addRecovered is add for a subscription from before this leader.
func (sb *subscriptions) addRecovered(slot uint32) { sb.track(slot, 0, 0) }

func (sb *subscriptions) track(slot uint32, gate, logStart uint64) {
	sub := sb.State.Leases.At(slot)
	resetSlot(&sb.bySlot, slot, subState{
		id: sub.ID, gate: gate, logStart: logStart, since: sb.Log.Appended(), paused: sb.paused[sub.Group],
	})
	sb.planner.subscriptionAdded(slot)
	sb.waiting.AddSubscription(slot)
	sb.markAllActive(slot)
}

// restart continues a subscription at the positions of the RESET that was just appended.
func (sb *subscriptions) restart(slot uint32, queues []codec.NewStart) {
	sub := &sb.bySlot[slot]
	sub.gate, sub.logStart = sb.Log.Appended(), sb.State.Topics.LogStart()
	for _, q := range queues {
		sb.markActive(slot, q.Queue)
	}
}

// awaitRules makes the grants of a group wait until the record of its rules, which was just appended, is stable.
func (sb *subscriptions) awaitRules(group uint32) { sb.ruleGates[group] = sb.Log.Appended() }

// groupDeleted forgets a group, and drops its subscriptions, which had the given slots.
func (sb *subscriptions) groupDeleted(group uint32, slots []uint32) {
	delete(sb.ruleGates, group)
	delete(sb.paused, group)
	for _, slot := range slots {
		sb.drop(slot, errGroupDeleted)
	}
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
	sb.waiting.Wake(slot)
}

// markExhausted notes that a queue has nothing for a subscription until some event marks it active again.
func (sb *subscriptions) markExhausted(slot uint32, q uint16) { sb.bySlot[slot].active.put(q, false) }

// pullBegins marks a queue active for a new PULL, which may start at an earlier offset than the previous one. It
// retries no waiting pop.
func (sb *subscriptions) pullBegins(slot uint32, q uint16) { sb.bySlot[slot].active.put(q, true) }

// ofTopic returns the slots of the subscriptions of a topic. The list belongs to the state.
func (sb *subscriptions) ofTopic(topicSlot uint32) []uint32 {
	return sb.State.Leases.Subs.OfTopic(sb.State.Topics.At(topicSlot).ID)
}

// queueChanged notes that a queue may have new messages for the subscriptions of its topic.
func (sb *subscriptions) queueChanged(topicSlot uint32, q uint16) {
	for _, slot := range sb.ofTopic(topicSlot) {
		sb.markActive(slot, q)
	}
}

// drop refuses the waiting pops of a deleted subscription and frees its slot.
func (sb *subscriptions) drop(slot uint32, why error) {
	sb.pops.refuseWith(sb.waiting.OfSubscription(slot), why)
	sb.bySlot[slot] = subState{}
}

// dropForPurge frees the slots of a topic's subscriptions, which a purge is about to replace. It returns their waiting
// pops, for pops.answerWithdrawn.
func (sb *subscriptions) dropForPurge(topicSlot uint32) (withdrawn []*Pop) {
	for _, slot := range sb.ofTopic(topicSlot) {
		withdrawn = append(withdrawn, sb.pops.withdraw(sb.waiting.OfSubscription(slot))...)
		sb.bySlot[slot] = subState{}
	}
	return withdrawn
}

// groupsOf lists the groups that read a topic.
func (sb *subscriptions) groupsOf(topic uint32) (groups []uint32) {
	for _, sub := range sb.State.Leases.Subs.OfTopic(topic) {
		groups = append(groups, sb.State.Leases.At(sub).Group)
	}
	return groups
}

// open returns the subscription through which a session reads a topic with a filter. If there is none, it creates one
// at start, which a worker may have found without the lock. namesTime says that the request has a start time.
func (sb *subscriptions) open(
	sessSlot, group, topicSlot uint32, filter []uint64, namesTime bool, start *foundStart,
) (lease.Sub, error) {
	sub, ok := sb.State.Leases.Find(group, sb.State.Topics.At(topicSlot).ID)
	if ok {
		start = nil
	} else {
		var err error
		if sub, err = sb.declarations.SubscribeForPop(group, topicSlot, filter,
			sb.fitStarts(start.offsets, topicSlot)); err != nil {
			return sub, err
		}
	}
	sb.reportStart(sessSlot, &sub, namesTime, start)
	if !sb.fitsFilter(sessSlot, &sub, filter) {
		return sub, sb.filterConflict(sub.Slot)
	}
	return sub, nil
}

// subscribe appends a new subscription of a group to a topic. A start below the beginning of its queue is raised to it,
// unless the group inherits the copies there.
func (sb *subscriptions) subscribe(group, topicSlot uint32, filter, starts []uint64) (lease.Sub, error) {
	if sb.State.Leases.Cursors()+len(starts) > sb.Limits.Cursors {
		return lease.Sub{}, sb.topics.TooManyCursors()
	}
	if err := priority.CheckSubscription(sb.State, group, topicSlot); err != nil {
		return lease.Sub{}, err
	}
	rec := codec.Subscribe{
		Sub: sb.State.Leases.Subs.NextID(), Group: group,
		Topic: sb.State.Topics.At(topicSlot).ID, Filter: filter, Starts: starts,
	}
	g, _ := sb.State.Sessions.GroupByID(group)
	inherits := !g.Rules.Assigned && sb.State.HasCopiesToInherit(rec.Topic)
	for i, q := range sb.State.Topics.QueuesOf(topicSlot) {
		if !inherits || sb.State.Topics.CopiesBelowBegin(q) == 0 {
			starts[i] = max(starts[i], sb.State.Topics.Queue(q).Begin)
		}
	}
	sb.Tx.Append(&rec)
	sub, _ := sb.State.Leases.Find(group, rec.Topic)
	sb.add(sub.Slot)
	sb.steps.CancelAbandoned(rec.Topic)
	return sub, nil
}

// retained updates the index and the waiting pops after a RETAIN or TOPIC_RULES record has advanced the beginnings of
// queues. lost is the number of unacked messages that groups have lost.
func (sb *subscriptions) retained(queues []codec.QueueBegin, lost uint64) {
	sb.Stats.Dropped.Add(lost)
	for i, q := range queues {
		if slot, ok := sb.State.Topics.QueueSlot(q.Topic, q.Queue); ok {
			sb.RemoveEntries(slot, q.Begin)
			for _, sub := range sb.State.Leases.Subs.OfTopic(q.Topic) {
				sb.markActive(sub, q.Queue)
				if lost > 0 {
					sb.shares.NotifySkipped(sub, q)
				}
			}
			if lost > 0 && (i == 0 || queues[i-1].Topic != q.Topic) {
				sb.leasesEnded(sb.groupsOf(q.Topic))
			}
		}
	}
}
