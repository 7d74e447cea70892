package state

import (
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/dedup"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// Whether a job is open is computed from the lease table on every call. A unique key is not a lock that must be
// released, so no way of ending a job can leave its key taken.

// IsOpen reports whether a message is ready, blocked, leased or retrying in every group whose filter accepts its tag.
// Without such a group, a message is open while its topic stores it. tagHash is the codec.TagHash of its tag.
func (st *State) IsOpen(m MessageName, tagHash uint64) bool {
	return st.covers(m, tagHash, tagHash, protocol.UniqueUntilEnded)
}

// KeyTaken reports whether a new message with the given tag is a duplicate of the message at first, which
// dedup.Table.CheckKey has found for its unique key. wallMs is the time that CheckKey was given.
func (st *State) KeyTaken(topicSlot uint32, key dedup.KeyHash, first dedup.Place, tagHash uint64, wallMs int64) bool {
	topic := st.Topics.At(topicSlot)
	if topic.Rules.UniqueUntil == protocol.UniqueUntilWindow {
		return true
	}
	job := st.Stored.JobOf(topic.ID, key)
	if first.Queue&PlaceDelayed == 0 {
		m := MessageName{Topic: topic.ID, Queue: first.Queue, Offset: first.Offset}
		return st.covers(m, job.TagHash, tagHash, topic.Rules.UniqueUntil)
	}
	delayed := st.Delayed.Pending(job.Number)
	if job.Number == 0 { // sent before the topic got its rule, so only the due time is known
		delayed = wallMs/1000 < codec.DelayHandle(first.Offset).Second()
	}
	if !delayed {
		return false
	}
	for _, sub := range st.Leases.SubsOf(topic.ID) {
		if st.Leases.Accepts(sub, tagHash) && !st.Leases.Accepts(sub, job.TagHash) {
			return false
		}
	}
	return true
}

// covers reports whether the message m, whose tag hash is ownTag, still has to be started or ended (as until selects)
// in every group that would receive a message with newTag. Without such a group, it reports whether m is still stored.
func (st *State) covers(m MessageName, ownTag, newTag uint64, until protocol.UniqueUntil) bool {
	queueSlot, ok := st.Topics.QueueSlot(m.Topic, m.Queue)
	if !ok || m.Offset >= st.Topics.Queue(queueSlot).Next {
		return false
	}
	hasGroup := false
	for _, sub := range st.Leases.SubsOf(m.Topic) {
		if !st.Leases.Accepts(sub, newTag) {
			continue
		}
		if hasGroup = true; !st.awaits(sub, m, ownTag, until) {
			return false
		}
	}
	return hasGroup || m.Offset >= st.Topics.Queue(queueSlot).Begin
}

// awaits reports whether a subscription still has to start or to end the message m, as until selects.
func (st *State) awaits(sub uint32, m MessageName, tagHash uint64, until protocol.UniqueUntil) bool {
	untilEnded := until == protocol.UniqueUntilEnded
	switch l := st.Leases.Look(sub, m.Queue, m.Offset); l.Progress {
	case lease.Leased:
		return untilEnded
	case lease.Waiting:
		return (untilEnded || l.Attempts == 0) && st.Leases.Accepts(sub, tagHash) // the filter may have changed
	case lease.NotReached, lease.Parked:
		if !untilEnded { // the broker does not record what the consumers of an assigned group have started
			if g, _ := st.Sessions.GroupByID(st.Leases.At(sub).Group); g.Rules.Assigned {
				return false
			}
		}
		return st.Leases.Accepts(sub, tagHash)
	}
	return false
}

// noteJob stores what KeyTaken needs to know about the message that has just taken a unique key.
func (st *State) noteJob(topicSlot uint32, key dedup.KeyHash, job dedup.Job) {
	if x := st.Topics.At(topicSlot); x.Rules.UniqueUntil != protocol.UniqueUntilWindow && job != (dedup.Job{}) {
		st.Stored.ApplyJob(x.ID, key, job)
	}
}

// SentDelayed is like Sent for a new delayed message.
func (st *State) SentDelayed(topicSlot uint32, s *Sending, p *codec.DelayedPlace, wallMs int64) {
	st.Sent(topicSlot, s, PlaceOfDelayed(p), wallMs)
	if s.Keyed {
		st.noteJob(topicSlot, s.Key, dedup.Job{TagHash: p.TagHash, Number: p.Number})
	}
}

// MovedDelayed updates the unique key of a delayed message that was rescheduled or copied, so that it points to p.
func (st *State) MovedDelayed(p *codec.DelayedPlace) {
	at := PlaceOfDelayed(p)
	st.Stored.MoveDelayed(p.Replaces, p.Number, at.Queue, at.Offset)
}
