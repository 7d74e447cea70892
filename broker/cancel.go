package broker

import (
	"github.com/leasemq/leasemq/assign"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// cancel has a message given to nobody any more. To find it a worker reads the log.
func (e *section) cancel(o *op, r *protocol.CancelRequest) {
	group := uint32(0)
	if r.Group != "" {
		g, ok := e.State.Sessions.GroupNamed(r.Group)
		if !ok {
			o.refuse(protocol.GroupNotFound, 0, "no group "+r.Group)
			return
		}
		group = g.ID
	}
	if !e.keepsAttempts() {
		o.refuse(protocol.StoreFull, 0, oldSegment("a message is cancelled"))
		return
	}
	if !e.mayDrop(worstSmall) {
		o.status, o.why = protocol.StoreFull, e.noSpace("cancelling a message", worstSmall, dropReserve)
		return
	}
	e.findThen(o, r.Find(), &protocol.CancelAnswer{}, func(id codec.MessageID, found *foundMessage) (protocol.Body, uint64) {
		return e.cancelFound(id, found, group)
	})
}

// oldSegment says why something cannot be written yet.
func oldSegment(what string) string {
	return "the log goes on in a segment of an old format, which can't say that " + what + ", until there is space for a new one"
}

// cancelFound cancels a message in one group, or in all (0). The answer depends on everything below gate.
func (e *Engine) cancelFound(id codec.MessageID, found *foundMessage, group uint32) (_ protocol.Body, gate uint64) {
	sec := e.enter()
	defer sec.leave()
	a := &protocol.CancelAnswer{}
	topicSlot, ok := sec.State.Topics.WithID(found.Topic)
	if found.state == protocol.MessageUnknown || !ok {
		return a, e.log.Appended()
	}
	*a = protocol.CancelAnswer{
		State: found.state, MessageID: id, Topic: sec.State.Topics.Name(topicSlot), Queue: found.Queue, Offset: found.Offset, Handle: uint64(found.handle),
	}
	if found.state != protocol.MessageQueued {
		return a, e.log.Appended()
	}
	nowMs := e.lease.Fine(e.clock.Mono())
	for _, slot := range sec.State.Leases.SubsOf(found.Topic) {
		if of := sec.State.Leases.At(slot).Group; group != 0 && of != group {
			continue
		}
		was := sec.inGroup(slot, found, nowMs)
		x := protocol.CancelledIn{Group: was.Group, Was: was.State}
		switch was.State {
		case protocol.GroupWaiting, protocol.GroupRunning, protocol.GroupDead:
			x.Cancelled = sec.cancelIn(slot, found, a.Topic)
		}
		a.Groups = append(a.Groups, x)
	}
	sec.settleDown(nil)
	return a, e.log.Appended()
}

// cancelIn cancels a message that a group has not settled, and tells who holds it. It is false when the log's buffer is
// full.
func (e *section) cancelIn(slot uint32, found *foundMessage, topic string) bool {
	if !e.Claim(worstSmall) {
		return false
	}
	defer e.Release(worstSmall)
	sub, l := e.State.Leases.At(slot), e.State.Leases.Look(slot, found.Queue, found.Offset)
	session := uint64(0)
	if l.Progress == lease.Leased {
		session = e.State.Sessions.SessionAt(l.Holder).ID
	}
	n := assign.Name{Group: sub.Group, Topic: sub.Topic}
	atHead := e.State.Assigned.Find(n) != nil && found.Offset == e.firstOpen(slot, found.Queue)
	e.Append(&codec.Discard{Sub: sub.ID, Cause: codec.DiscardCancelled, Messages: []codec.HeldMessage{{Queue: found.Queue, Offset: found.Offset, Token: l.Token}}})
	e.stats.cancelled.Add(1)
	if session != 0 {
		e.freed(sub.ID, found.Queue, session)
		e.tellHolder(session, protocol.FeatureCancel, protocol.OpCancelled, &protocol.Cancelled{
			Session: session, Token: l.Token, Queue: found.Queue, Offset: found.Offset, Topic: topic,
		})
	}
	if atHead { // the owner of an assigned queue may fail at it again and again: it begins anew, behind it
		e.claimAnew(n, found.Queue)
	}
	return true
}

// firstOpen is the offset of the first message of a queue that a group has not come to, but for those that were
// cancelled. It passes skipSlice of those at most.
func (e *section) firstOpen(slot uint32, queue uint16) uint64 {
	pos := e.State.Leases.Position(slot, queue)
	offset := pos.Next
	for range min(int(pos.Ahead), skipSlice) {
		if !e.State.Leases.Known(slot, queue, offset) {
			break
		}
		offset++
	}
	return offset
}

// tellHolder tells the connections that speak for a session, and have a feature, what somebody did with a lease of it.
func (e *section) tellHolder(session, feature uint64, push protocol.Opcode, m protocol.Body) {
	gate := e.log.Appended()
	for _, loop := range e.loops {
		loop.put(inboxItem{call: func() { loop.tell(session, feature, push, m, gate) }})
		e.wakeSoon(loop)
	}
}
