package node

import (
	"fmt"

	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/heartbeat"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// NotAssigned is the error text for a request that needs a group with assigned queues.
const NotAssigned = "the group has no assigned queues: use Consumer.Run or leasemq pop (POP), " +
	"or run leasemq group update --assigned while the group has no consumers"

// Subscriptions returns a group and the slots of its subscriptions to a topic, or to all topics if topic is empty. It
// refuses the request if the group or the topic does not exist.
func (rd *Reader) Subscriptions(o *request.Request, group, topic string) (g heartbeat.Group, subs []uint32, ok bool) {
	if g, ok = rd.Group(o, group); !ok {
		return g, nil, false
	}
	if topic == "" {
		return g, rd.State.Leases.Subs.OfGroup(g.ID), true
	}
	slot, ok := rd.Topic(o, topic)
	if !ok {
		return g, nil, false
	}
	if sub, ok := rd.State.Leases.Find(g.ID, rd.State.Topics.At(slot).ID); ok {
		subs = []uint32{sub.Slot}
	}
	return g, subs, true
}

// StateInGroup returns the state of a message in the subscription at slot, for a client with the given features.
func (rd *Reader) StateInGroup(slot uint32, found *FoundMessage, nowMs int64, features uint64) protocol.MessageInGroup {
	l := rd.State.Leases.Look(slot, found.Queue, found.Offset)
	x := protocol.MessageInGroup{
		Group: rd.State.Sessions.GroupName(rd.State.Leases.At(slot).Group), Attempt: uint32(l.Attempts),
		Failures: l.Failures, Expiries: l.Expiries, SessionLosses: l.Losses,
	}
	if g, ok := rd.State.Sessions.GroupByID(rd.State.Leases.At(slot).Group); ok {
		x.PausedMs = rd.PauseLeft(&g.Rules.GroupRules)
	}
	if l.Known {
		x.SinceMs = uint64(max(nowMs-l.SinceMs, 0))
	}
	switch l.Progress {
	case lease.Leased:
		x.State, x.LeftMs = protocol.GroupRunning, uint64(max(l.AtMs-nowMs, 0))
		x.SinceMs, x.Session = rd.HeldMs(l.Token, l.SinceMs, nowMs), rd.State.Sessions.SessionAt(l.Holder).ID
		x.ConsumerID, _ = rd.State.Sessions.Names(l.Holder)
	case lease.Waiting:
		x.State, x.LeftMs = protocol.GroupWaiting, uint64(max(l.AtMs-nowMs, 0))
		if l.Suspended && features&protocol.FeatureSteps != 0 {
			x.State = protocol.GroupSuspended
			_, x.LeftMs = rd.AwaitedStep(codec.JobPlace{Sub: rd.State.Leases.At(slot).ID, Queue: found.Queue, Offset: found.Offset})
		}
	case lease.Passed:
		x.State = protocol.GroupDropped
	case lease.Dead:
		x.State = protocol.GroupDead
	case lease.Settled:
		x.State = protocol.GroupSettled
	default:
		x.State = protocol.GroupWaiting
	}
	early := l.Progress == lease.Settled && found.Offset < rd.State.Leases.Position(slot, found.Queue).Start
	if early && !l.Known || l.Ending == protocol.EndingSkipped || rd.isFiltered(slot, found, &l) {
		x.State = protocol.GroupSkipped
	} else if rd.isDoneAtFirstAttempt(slot, found, &l, nowMs) {
		x.Attempt = 1
	}
	return x
}

// isDoneAtFirstAttempt reports whether a message that the group's filter accepts is known to have been acked at its
// first attempt. Such a message has no tombstone, but neither has an old one whose tombstone was discarded.
func (rd *Reader) isDoneAtFirstAttempt(slot uint32, found *FoundMessage, l *lease.Look, nowMs int64) bool {
	// The lease clock stops while the broker is down, so this estimate of the message's birth can only be too early.
	const roundingMs = 1000
	bornMs := nowMs - (rd.DelayNowMs() - found.BornMs) - roundingMs
	return !l.Known && l.Ending == protocol.EndingDone && rd.State.Leases.Endings.KeepsAllSince(slot, bornMs)
}

// CountedInGroup reports whether the counts of attempts that StateInGroup returns are known.
func (rd *Reader) CountedInGroup(slot uint32, found *FoundMessage, nowMs int64) bool {
	l := rd.State.Leases.Look(slot, found.Queue, found.Offset)
	if l.Known {
		return l.Counted
	}
	ending := rd.EndingInGroup(slot, found)
	return ending == protocol.EndingNone || ending == protocol.EndingSkipped ||
		rd.isDoneAtFirstAttempt(slot, found, &l, nowMs)
}

// EndingInGroup returns how the subscription at slot finished with a message.
func (rd *Reader) EndingInGroup(slot uint32, found *FoundMessage) protocol.Ending {
	l := rd.State.Leases.Look(slot, found.Queue, found.Offset)
	if l.Ending != protocol.EndingUnknown && rd.isFiltered(slot, found, &l) {
		return protocol.EndingSkipped
	}
	return l.Ending
}

// isFiltered reports whether the subscription has no record of a message, and its current filter excludes it.
func (rd *Reader) isFiltered(slot uint32, found *FoundMessage, l *lease.Look) bool {
	return !l.Known && l.Progress != lease.Parked && !rd.State.Leases.Accepts(slot, found.tagHash)
}

// Subscription finds the subscription that a request names, or refuses the request.
func (rd *Reader) Subscription(o *request.Request, group, topic string) (sub lease.Sub, ok bool) {
	g, ok := rd.Group(o, group)
	if !ok {
		return sub, false
	}
	slot, ok := rd.Topic(o, topic)
	if !ok {
		return sub, false
	}
	if sub, ok = rd.State.Leases.Find(g.ID, rd.State.Topics.At(slot).ID); !ok {
		o.Refuse(protocol.TopicNotFound, 0, fmt.Sprintf(
			"the group %s does not read the topic %s; to bind it, run: leasemq group update %[1]s --topic %[2]s", group, topic))
	}
	return sub, ok
}

// HasQueue reports whether a topic with the given number of queues has a queue, and refuses the request if not.
func HasQueue(o *request.Request, queue, queues int) bool {
	if queue >= queues {
		o.Refuse(protocol.Invalid, uint64(queues-1), NoQueue(queue, queues))
	}
	return queue < queues
}

// NoQueue returns the error text for a queue number that is out of range.
func NoQueue(queue, queues int) string {
	return fmt.Sprintf("the topic has no queue %d, only 0 to %d", queue, queues-1)
}

// PauseLeft returns for how many more milliseconds a group is paused, or 0, or protocol.PauseForever.
func (rd *Reader) PauseLeft(rules *protocol.GroupRules) uint64 {
	if rules.PauseMs == 0 || rules.PauseMs == protocol.PauseForever {
		return rules.PauseMs
	}
	return uint64(max(int64(rules.PauseMs)-rd.DelayNowMs(), 0))
}

// KeyPauseLeft is PauseLeft for a key whose pause ends at endMs. It is at least 1 until a record has ended the pause.
func (rd *Reader) KeyPauseLeft(endMs uint64) uint64 {
	if endMs == 0 || endMs == protocol.PauseForever {
		return endMs
	}
	return uint64(max(int64(endMs)-rd.DelayNowMs(), 1))
}

// Session returns a live session, or the status and error body that explain why it is not live.
func (rd *Reader) Session(id uint64) (heartbeat.Session, protocol.Status, protocol.ErrorBody) {
	s, ok := rd.State.Sessions.Session(id)
	switch {
	case !ok:
		return s, protocol.SessionNotFound, protocol.ErrorBody{Message: "no such session"}
	case !s.Ended:
		return s, protocol.OK, protocol.ErrorBody{}
	}
	ago := uint64(max(rd.Lease.Now()-s.EndedMs, 0))
	switch s.Cause {
	case codec.EndFenced:
		return s, protocol.SessionFenced, protocol.ErrorBody{
			Message: "a newer registration of the consumer id took over, or an operator has fenced the session",
			Reason:  protocol.ReasonSessionFenced, Detail: ago,
		}
	case codec.EndLeft:
		return s, protocol.SessionNotFound, protocol.ErrorBody{
			Message: "the session has unregistered, or has ended while it was shutting down", Reason: protocol.ReasonSessionLeft, Detail: ago,
		}
	}
	return s, protocol.SessionNotFound, protocol.ErrorBody{
		Message: "the session has ended: it was silent for its timeout, or for its close grace after its connection was closed", Reason: protocol.ReasonSessionExpired, Detail: ago,
	}
}

// DelayMs converts a wall-clock time to the delay clock. It needs no lock.
func (rd *Reader) DelayMs(wallMs uint64) int64 { return max(int64(wallMs)-rd.Delay.AheadMs(), 1) }

// QueueSpan is the range of offsets [Begin, Next) that a queue holds.
type QueueSpan struct {
	Begin, Next uint64
}

// SpansOf returns the span of each queue of a topic.
func (rd *Reader) SpansOf(topicSlot uint32) []QueueSpan {
	queues := rd.State.Topics.QueuesOf(topicSlot)
	spans := make([]QueueSpan, len(queues))
	for i, q := range queues {
		spans[i] = QueueSpan{rd.State.Topics.Queue(q).Begin, rd.State.Topics.Queue(q).Next}
	}
	return spans
}

// PastMs is like DelayMs, but returns an INVALID error for a time in the future.
func (rd *Reader) PastMs(wallMs uint64) (ms int64, err error) {
	nowMs := rd.DelayNowMs()
	if ms = rd.DelayMs(wallMs); ms > nowMs {
		now := uint64(rd.Delay.ShownMs(nowMs))
		return 0, &protocol.RequestError{
			Status: protocol.Invalid, Detail: now,
			Message: "the time is in the future: by the broker's clock it is " + protocol.TextOfMoment(now),
		}
	}
	return ms, nil
}

// Group finds the group that a request names, or refuses the request.
func (rd *Reader) Group(o *request.Request, name string) (g heartbeat.Group, ok bool) {
	if g, ok = rd.State.Sessions.GroupNamed(name); !ok {
		o.Refuse(protocol.GroupNotFound, 0, "no group "+name)
	}
	return g, ok
}

// GroupOrAll is Group for a name that may be empty, for which it returns the id 0.
func (rd *Reader) GroupOrAll(o *request.Request, name string) (id uint32, ok bool) {
	if name == "" {
		return 0, true
	}
	g, ok := rd.Group(o, name)
	return g.ID, ok
}

// Topic finds the slot of the topic that a request names, or refuses the request.
func (rd *Reader) Topic(o *request.Request, name string) (slot uint32, ok bool) {
	if slot, ok = rd.State.Topics.Named(name); !ok {
		o.Refuse(protocol.TopicNotFound, 0, "no topic "+name)
	}
	return slot, ok
}

// LiveSession finds the live session that a request names, or refuses the request.
func (rd *Reader) LiveSession(o *request.Request, id uint64) (s heartbeat.Session, ok bool) {
	s, o.Status, o.Why = rd.Session(id)
	return s, o.Status == protocol.OK
}
