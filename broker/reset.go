package broker

import (
	"fmt"
	"slices"

	"github.com/leasemq/leasemq/assign"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// worstReset is what a RESET record takes of the log at most, and the new claims of the queues.
const worstReset = 2*worstSmall + (codec.NewStartBytes+codec.QueueOwnerBytes)*protocol.MaxQueuesPerTopic

// resetGroup has a group go on elsewhere on a topic. A time is searched for in the log, so a worker does it.
func (e *section) resetGroup(o *op, r *protocol.ResetGroupRequest) {
	sub, ok := e.subscription(o, r.Group, r.Topic)
	if !ok || len(r.Queues) > 0 && !e.hasQueue(o, &sub, r.Queues[len(r.Queues)-1]) {
		return
	}
	switch {
	case r.DryRun:
		o.action = nil
	case e.log.Version() < 5:
		o.refuse(protocol.StoreFull, 0, oldSegment("a group goes on elsewhere"))
		return
	case !e.diskFor(worstReset, grantReserve):
		o.status, o.why = protocol.StoreFull, e.noSpace("new state", worstReset, grantReserve)
		return
	}
	topicSlot, _ := e.State.Topics.WithID(sub.Topic)
	spans := e.spansOf(topicSlot)
	e.answerReadingWith(o, &e.finds, func() (protocol.Body, error) {
		var starts []uint64
		if r.To == protocol.ResetToTime {
			ms, err := e.pastMs(r.At)
			if err != nil {
				return nil, err
			}
			starts = e.searchTime(sub.Topic, spans, ms)
			for q, span := range spans {
				if len(r.Queues) == 0 || slices.Contains(r.Queues, uint16(q)) {
					starts[q] = e.searchCopies(&sub, uint16(q), span.begin, starts[q], ms)
				}
			}
		}
		return e.moveGroup(r, sub.ID, starts)
	})
}

// moveGroup decides a reset, and makes it so unless it is a dry run. starts are the offsets of a time.
func (e *Engine) moveGroup(r *protocol.ResetGroupRequest, subID uint32, starts []uint64) (protocol.Body, error) {
	if err := e.ctx.Err(); err != nil { // the search was cut short
		return nil, err
	}
	sec := e.enter()
	defer sec.leave()
	if e.failed.Load() {
		return nil, &protocol.RequestError{Status: protocol.StoreFailed, Message: storeFailed.Message}
	}
	slot, ok := sec.State.Leases.SlotOf(subID)
	if !ok {
		return nil, &protocol.RequestError{Status: protocol.TopicNotFound, Message: "the topic or the group was deleted or emptied meanwhile"}
	}
	rec, a := codec.Reset{Sub: subID, DropDead: r.DropDead}, &protocol.ResetGroupAnswer{}
	topicSlot, _ := sec.State.Topics.WithID(sec.State.Leases.At(slot).Topic)
	more := 0 // unsettled messages: copies that were parked or dead are among them afterwards
	for i, span := range sec.spansOf(topicSlot) {
		q := uint16(i)
		if len(r.Queues) > 0 && !slices.Contains(r.Queues, q) {
			continue
		}
		next, err := newStart(r, q, span, starts)
		if err != nil {
			return nil, err
		}
		rec.Queues = append(rec.Queues, codec.NewStart{Queue: q, Next: next})
		x := sec.State.Leases.CheckReset(slot, q, next, span.begin, r.DropDead)
		before := sec.State.Leases.Position(slot, q)
		more += int(x.Copies) - int(before.Leased+before.Waiting)
		a.Rows = append(a.Rows, protocol.ResetQueue{
			Queue: q, Before: before.Next, Next: max(next, span.begin),
			Again: x.Again, Passed: x.Passed, Leased: x.Leased, Dead: x.Dead,
		})
	}
	if more > 0 && more > (sec.limits.Unsettled-sec.State.Leases.Unsettled())/2 {
		why := atLimit("messages that are not settled, with the old ones that the reset keeps", "unsettled", sec.limits.Unsettled)
		return nil, &protocol.RequestError{Status: protocol.LimitExceeded, Message: why.Message, Detail: why.Detail}
	}
	if r.DryRun {
		return a, nil
	}
	if !sec.Claim(worstReset) {
		return nil, &protocol.RequestError{Status: protocol.LimitExceeded, Message: "the log's buffer is full; nothing was done: try again"}
	}
	defer sec.Release(worstReset)
	sec.reset(slot, r.Topic, &rec)
	sec.settleDown(nil)
	return a, nil
}

// newStart is where a group is to go on in a queue. Below its beginning that counts for what the group has not settled.
func newStart(r *protocol.ResetGroupRequest, q uint16, span queueSpan, starts []uint64) (uint64, error) {
	var next uint64
	switch r.To {
	case protocol.ResetToLatest:
		next = span.next
	case protocol.ResetToTime:
		if int(q) < len(starts) { // else it was added a moment ago
			next = starts[q]
		}
	case protocol.ResetToOffset:
		if next = r.At; next > span.next {
			return 0, &protocol.RequestError{
				Status: protocol.Invalid, Detail: span.next, Message: fmt.Sprintf("offset %d lies behind the end of queue %d, which is %d", r.At, q, span.next),
			}
		}
	}
	return next, nil
}

// reset appends and applies a RESET, and tells who holds messages of before. Pops that wait go on with the new position.
func (e *section) reset(slot uint32, topic string, rec *codec.Reset) {
	group := e.State.Leases.At(slot).Group
	held := e.heldOf(slot, topic, rec)
	e.claimBeforeReset(assign.Name{Group: group, Topic: e.State.Leases.At(slot).Topic}, rec)
	e.Append(rec)
	run := &e.subRun[slot]
	run.gate, run.logStart = e.log.Appended(), e.State.Topics.LogStart()
	for _, q := range rec.Queues {
		e.markActive(slot, q.Queue)
	}
	for session, list := range held {
		e.tellHolders(session, list)
	}
	e.freedGroups([]uint32{group})
}

// claimBeforeReset gives the owners of assigned queues new claims. A crash may leave that without the reset, but not
// the other way round: an owner of before would commit the queue back to where he is.
func (e *section) claimBeforeReset(n assign.Name, reset *codec.Reset) {
	s, rec := e.State.Assigned.Find(n), codec.Assign{Group: n.Group, Topic: n.Topic}
	for _, q := range reset.Queues {
		if owner := s.Owner(q.Queue).Session; owner != 0 {
			rec.Queues = append(rec.Queues, codec.QueueOwner{Queue: q.Queue, Session: owner, Claim: e.nextClaim()})
		}
	}
	if len(rec.Queues) > 0 {
		e.assign(n, e.unevenShare(n), &rec)
	}
}

// heldOf lists the leases that a reset makes void, by session.
func (e *section) heldOf(slot uint32, topic string, rec *codec.Reset) map[uint64][]protocol.LeaseChanged {
	held := map[uint64][]protocol.LeaseChanged{}
	if e.State.Leases.At(slot).Leased == 0 {
		return held
	}
	var queues queueSet
	for _, q := range rec.Queues {
		queues.put(q.Queue, true)
	}
	for _, id := range e.State.Sessions.LiveOf(e.State.Leases.At(slot).Group) {
		s, _ := e.State.Sessions.Session(id)
		e.State.Leases.HeldBy(s.Slot, func(sub uint32, queue uint16, offset, token uint64, _, _ uint8) {
			if sub == rec.Sub && queues.has(queue) {
				got, _ := e.State.Leases.Granted(slot, queue, offset)
				held[id] = append(held[id], protocol.LeaseChanged{
					Session: id, Token: token, Queue: queue, Offset: offset, Ordinal: uint32(got.Ordinal), Topic: topic,
				})
			}
		})
	}
	return held
}

// tellHolders tells the connections that speak for a session which of its leases are over.
func (e *section) tellHolders(session uint64, list []protocol.LeaseChanged) {
	gate := e.log.Appended()
	for _, loop := range e.loops {
		loop.put(inboxItem{call: func() {
			for i := range list {
				loop.tell(session, protocol.FeatureLeaseChanged, protocol.OpLeaseChanged, &list[i], gate)
			}
		}})
		e.wakeSoon(loop)
	}
}
