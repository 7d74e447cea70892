package leader

import (
	"cmp"
	"slices"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/protocol"
)

// A subscription binds a group to a topic. The group's first pop creates it (startsearch.go), unless SUBSCRIBE or
// RESET_GROUP has done so earlier.

// binding is a subscription that an operator has asked for. It holds what a worker needs to find the start offsets.
type binding struct {
	subName
	spans  []node.QueueSpan
	fromMs int64    // the group's start time, on the delay clock
	starts []uint64 // nil if the log must be searched for fromMs
}

// bindingOf resolves the names of a request that may bind a group, and reports whether the group is bound already.
func (sb *subscriptions) bindingOf(o *request.Request, group, topic string) (b binding, bound, ok bool) {
	g, ok := sb.Group(o, group)
	if !ok {
		return b, false, false
	}
	topicSlot, ok := sb.Topic(o, topic)
	if !ok {
		return b, false, false
	}
	at := subscriptionStart{ms: int64(g.Rules.From)}
	b = binding{
		subName{g.ID, sb.State.Topics.At(topicSlot).ID}, sb.SpansOf(topicSlot), at.ms, sb.pops.startsOf(at, topicSlot),
	}
	_, bound = sb.State.Leases.Find(b.group, b.topic)
	return b, bound, true
}

// bindNeed is what binding a group before its first pop requires of the log.
var bindNeed = journal.Need{
	Bytes: maxPopLogBytes, Disk: journal.ForState, What: "a binding",
}

// mayBind refuses a request that would create a subscription, if its user or the disk does not allow that. A bound
// group keeps the topic's messages and can read them, so the right to manage the group is not enough.
func (sb *subscriptions) mayBind(o *request.Request, topic string) bool {
	return o.Require(request.Right{Action: protocol.MayConsume, Of: protocol.NamesOfTopics, Name: topic}) &&
		!o.Refused(sb.Tx.Admit(bindNeed))
}

// findStarts returns the offsets at which the group's first pop would start. It may read the log, so a worker calls it
// without the lock.
func (sb *subscriptions) findStarts(b *binding) (foundStart, error) {
	if b.starts != nil {
		return foundStart{offsets: b.starts}, nil
	}
	return sb.searchTime(b.topic, b.spans, b.fromMs)
}

// fitStarts adjusts start offsets that were found without the lock to the queues that the topic has now.
func (sb *subscriptions) fitStarts(starts []uint64, topicSlot uint32) []uint64 {
	for i, q := range sb.SpansOf(topicSlot) {
		if i >= len(starts) {
			starts = append(starts, q.Begin)
		}
		starts[i] = min(starts[i], q.Next)
	}
	return starts
}

// handleSubscribe binds a group to a topic.
func (sb *subscriptions) handleSubscribe(o *request.Request, r *protocol.SubscribeRequest) {
	b, bound, ok := sb.bindingOf(o, r.Group, r.Topic)
	if !ok || !bound && !sb.mayBind(o, r.Topic) {
		return
	}
	version := o.Version
	o.Lookup(&sb.FindWorkers, func() (_ protocol.Body, err error) {
		var start foundStart
		if !bound {
			if start, err = sb.findStarts(&b); err != nil {
				return nil, err
			}
		}
		if version < 3 {
			start = start.withoutWarning()
		}
		return sb.bindGroup(&b, node.FilterHashes(r.Tags), start)
	})
}

// bindGroup completes SUBSCRIBE once the start offsets are known. A pop may have bound the group in the meantime. It
// takes the lock.
func (sb *subscriptions) bindGroup(b *binding, filter []uint64, start foundStart) (protocol.Body, error) {
	if err := sb.Ctx.Err(); err != nil { // the search was cut short
		return nil, err
	}
	sb.Lock()
	defer sb.Unlock()
	topicSlot, err := sb.recheckBinding(b)
	if err != nil {
		return nil, err
	}
	if sub, bound := sb.State.Leases.Find(b.group, b.topic); bound {
		if !slices.Equal(sb.State.Leases.Filter(sub.Slot), filter) {
			return nil, sb.filterConflict(sub.Slot)
		}
		if len(filter) > 0 {
			sb.TryWrite(node.NewState(node.SmallRecordBytes), func(*journal.Tx) {
				sb.declarations.ClaimFilter(b.group, b.topic)
			})
		}
		return &protocol.SubscribeAnswer{}, nil
	}
	err = sb.bind(b.group, topicSlot, filter, sb.fitStarts(start.offsets, topicSlot))
	return &protocol.SubscribeAnswer{Created: true, DeletedBeforeMs: start.deletedBeforeMs}, err
}

// recheckBinding returns the slot of the topic, or an error if the group or the topic was deleted since bindingOf.
func (sb *subscriptions) recheckBinding(b *binding) (topicSlot uint32, err error) {
	if _, ok := sb.State.Sessions.GroupByID(b.group); !ok {
		return 0, errGroupDeleted
	}
	topicSlot, ok := sb.State.Topics.WithID(b.topic)
	if !ok {
		return 0, errTopicDeleted
	}
	return topicSlot, nil
}

// bind creates a subscription for a worker, which has no log space reserved.
func (sb *subscriptions) bind(group, topicSlot uint32, filter, starts []uint64) error {
	var err error
	_, refusal := sb.Tx.Write(bindNeed, func(*journal.Tx) {
		if _, err = sb.subscribe(group, topicSlot, filter, starts); err == nil && len(filter) > 0 {
			sb.declarations.ClaimFilter(group, sb.State.Topics.At(topicSlot).ID)
		}
	})
	sb.serveWaitingPops()
	return cmp.Or(refusal, err)
}

// bindAtReset binds a group at the position that a reset names. starts are the offsets at which the first pop would
// start, and ofTime are the offsets of the request's time. If a pop has bound the group in the meantime, it only
// returns the subscription's id. It takes the lock.
func (sb *subscriptions) bindAtReset(
	r *protocol.ResetGroupRequest, b *binding, starts, ofTime []uint64,
) (a *protocol.ResetGroupAnswer, subID uint32, err error) {
	if err := sb.Ctx.Err(); err != nil { // the search was cut short
		return nil, 0, err
	}
	sb.Lock()
	defer sb.Unlock()
	topicSlot, err := sb.recheckBinding(b)
	if err != nil {
		return nil, 0, err
	}
	if sub, bound := sb.State.Leases.Find(b.group, b.topic); bound {
		return nil, sub.ID, nil
	}
	a, starts = &protocol.ResetGroupAnswer{}, sb.fitStarts(starts, topicSlot)
	for i, span := range sb.SpansOf(topicSlot) {
		q := uint16(i)
		if len(r.Queues) > 0 && !slices.Contains(r.Queues, q) {
			continue
		}
		next, err := newStart(r, q, span, ofTime)
		if err != nil {
			return nil, 0, err
		}
		before, after := max(starts[q], span.Begin), max(next, span.Begin)
		starts[q] = next
		a.Rows = append(a.Rows, protocol.ResetQueue{
			Queue: q, Before: before, Next: after, Again: before - min(before, after), Passed: after - min(before, after),
		})
	}
	if r.DryRun {
		return a, 0, nil
	}
	return a, 0, sb.bind(b.group, topicSlot, nil, starts)
}
