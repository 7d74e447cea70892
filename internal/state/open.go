package state

import (
	"cmp"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state/dedup"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// Whether a job is open is computed from the lease table on every call. A unique key is not a lock that must be
// released, so no way of ending a job can leave its key taken.

// Now holds the clock readings by which start deadlines are judged.
type Now struct {
	DelayMs int64
	LeaseMs int64
	AheadMs int64 // the wall clock minus the delay clock
}

// Misses reports whether an attempt that cannot start before readyMs on the lease clock is too late.
func (n Now) Misses(d codec.StartDeadline, readyMs int64) bool {
	return d.MissedAt(n.DelayMs+max(readyMs-n.LeaseMs, 0), n.AheadMs)
}

// IsOpen reports whether a message is ready, blocked, leased or retrying in the groups that count for its tag (see covers).
// tagHash is the codec.TagHash of that tag.
// IsOpen ignores the message's start deadline; StandsFor does not.
func (st *State) IsOpen(m MessageName, tagHash uint64) bool {
	return st.StandsFor(m, dedup.Job{TagHash: tagHash}, tagHash, Now{})
}

// StandsFor reports whether the message m, which job describes, is leased or can still start in the groups that count
// for a new message with the given tag.
func (st *State) StandsFor(m MessageName, job dedup.Job, tagHash uint64, now Now) bool {
	return st.covers(m, job, tagHash, protocol.UniqueUntilEnded, now)
}

// KeyVerdict is the result of CheckKey.
type KeyVerdict uint8

const (
	// KeyNew means that the message is no duplicate, and needs room for its key.
	KeyNew KeyVerdict = iota
	// KeyFree means that the message is no duplicate, and takes over the key of another job.
	KeyFree
	// KeyTaken means that the message is a duplicate.
	KeyTaken
)

// CheckKey decides whether a new message with a unique key and a tag is a duplicate. If so, first is the earlier message.
// stampMs is the time stamp that its record would get, and now is called only for a key that is known.
func (st *State) CheckKey(topicSlot uint32, key dedup.KeyHash, tagHash uint64, stampMs int64, now func() Now) (v KeyVerdict, first dedup.Place) {
	topic := st.Topics.At(topicSlot)
	var e dedup.Entry
	if !st.Stored.Find(topic.ID, key, &e) {
		return KeyNew, first
	}
	// The rule is that of the first message. Its tag is unknown only if it comes from a snapshot before format 16.
	rule := st.Topics.UniqueRuleOf(topic, cmp.Or(e.Job.TagHash, tagHash))
	inWindow, first := stampMs < e.Holder.ExpiresMs, dedup.Place{Queue: e.Holder.Queue, Offset: e.Holder.Offset, ID: e.Sent.ID}
	e.Job.Number = e.Holder.Number
	var taken bool
	switch isDelayed := first.Queue&PlaceDelayed != 0; {
	case rule.Until == protocol.UniqueUntilWindow:
		taken = inWindow || isDelayed && st.Delayed.Pending(e.Job.Number)
	case isDelayed:
		taken = st.delayedCovers(topic.ID, first, e.Job, tagHash, now())
	case inWindow || rule.ForMs == 0:
		taken = st.covers(MessageName{Topic: topic.ID, Queue: first.Queue, Offset: first.Offset}, e.Job, tagHash, rule.Until, now())
	}
	switch {
	case taken && inWindow:
		return KeyTaken, e.Sent
	case taken:
		return KeyTaken, first
	case e.Counts:
		return KeyFree, dedup.Place{}
	}
	return KeyNew, dedup.Place{}
}

// CheckSend is CheckKey for the message s. A generated key only tells a repeated send, so it is taken for all of its window,
// even if its job has started or ended.
func (st *State) CheckSend(topicSlot uint32, s *Sending, tagHash uint64, stampMs int64, now func() Now) (v KeyVerdict, first dedup.Place) {
	if s.IsKeyGenerated {
		if verdict, first := st.Stored.CheckKey(st.Topics.At(topicSlot).ID, s.Key, stampMs); verdict == dedup.Duplicate {
			return KeyTaken, first
		}
	}
	return st.CheckKey(topicSlot, s.Key, tagHash, stampMs, now)
}

// HoldersOfLiveKeys returns the messages of which a send could now be a duplicate, except those that are still delayed.
// A Queue with PlaceDelayed means that the place of a message is unknown. from, limit and next are as for
// dedup.Table.MaybeLiveKeys.
func (st *State) HoldersOfLiveKeys(from uint32, limit int, stampMs int64, now Now) (holders []MessageName, next uint32) {
	keys, next := st.Stored.MaybeLiveKeys(from, limit, stampMs)
	for _, k := range keys {
		v, _ := st.CheckKey(st.Topics.SlotOf(k.Topic), k.Hash, k.TagHash, stampMs, func() Now { return now })
		if v == KeyTaken && (k.Holder.Number == 0 || !st.Delayed.Pending(k.Holder.Number)) {
			holders = append(holders, MessageName{Topic: k.Topic, Queue: k.Holder.Queue, Offset: k.Holder.Offset})
		}
	}
	return holders, next
}

// outlastsWindow reports whether the unfinished job of an expired key may still hold it.
func (st *State) outlastsWindow(topic uint32, m dedup.Holder, tagHash uint64) bool {
	return m.Number != 0 || st.Topics.UniqueRuleOf(st.Topics.At(st.Topics.SlotOf(topic)), tagHash).ForMs == 0
}

// delayedCovers is covers for the delayed message at first.
func (st *State) delayedCovers(topic uint32, first dedup.Place, job dedup.Job, tagHash uint64, now Now) bool {
	delayed := st.Delayed.Pending(job.Number)
	if job.Number == 0 { // a snapshot of an older format has only the due time
		delayed = now.DelayMs/1000 < codec.DelayHandle(first.Offset).Second()
	}
	if !delayed || now.Misses(job.Deadline, 0) {
		return false
	}
	for _, sub := range st.Leases.Subs.OfTopic(topic) {
		if st.Leases.Accepts(sub, tagHash) && !st.Leases.Accepts(sub, job.TagHash) {
			return false
		}
	}
	return true
}

// covers reports whether the message m, which job describes, still has to be started or ended (as until selects) in
// every group that would receive a message with newTag. Without such a group, it reports whether a new group would
// start m.
//
// If some of those groups have last declared the job's task, only they count. The job has then ended only when it has in all of
// them, so that none runs two jobs at once. It has still started with the first, so that none misses a later change.
func (st *State) covers(m MessageName, job dedup.Job, newTag uint64, until protocol.UniqueUntil, now Now) bool {
	queueSlot, ok := st.Topics.QueueSlot(m.Topic, m.Queue)
	if !ok || m.Offset >= st.Topics.Queue(queueSlot).Next {
		return false
	}
	hasGroup := false
	for _, group := range st.TaskGroups.Of(m.Topic, cmp.Or(job.TagHash, newTag)) {
		sub, ok := st.Leases.Find(group, m.Topic)
		if !ok || !st.Leases.Accepts(sub.Slot, newTag) {
			continue
		}
		hasGroup = true
		if awaits := st.awaits(sub.Slot, m, job, until, now); awaits == (until == protocol.UniqueUntilEnded) {
			return awaits
		}
	}
	if hasGroup {
		return until != protocol.UniqueUntilEnded
	}
	for _, sub := range st.Leases.Subs.OfTopic(m.Topic) {
		if !st.Leases.Accepts(sub, newTag) {
			continue
		}
		if hasGroup = true; !st.awaits(sub, m, job, until, now) {
			return false
		}
	}
	return hasGroup || m.Offset >= st.Topics.Queue(queueSlot).Begin && !now.Misses(job.Deadline, 0)
}

// awaits reports whether a subscription still has to start or to end the message m, as until selects.
func (st *State) awaits(sub uint32, m MessageName, job dedup.Job, until protocol.UniqueUntil, now Now) bool {
	untilEnded := until == protocol.UniqueUntilEnded
	switch l := st.Leases.Look(sub, m.Queue, m.Offset); l.Progress {
	case lease.Leased:
		return untilEnded
	case lease.Waiting:
		if !l.Retried && !l.HasWaited && now.Misses(job.Deadline, l.AtMs) {
			return false
		}
		return (untilEnded || l.Attempts == 0 && !l.HasWaited) && st.Leases.Accepts(sub, job.TagHash) // the filter may have changed
	case lease.NotReached, lease.Parked:
		if late := now.Misses(job.Deadline, 0); late || !untilEnded {
			// An assigned group ignores deadlines, and the broker does not record what its consumers have started.
			g, _ := st.Sessions.GroupByID(st.Leases.At(sub).Group)
			if g.Rules.Assigned && !untilEnded || !g.Rules.Assigned && late {
				return false
			}
		}
		return st.Leases.Accepts(sub, job.TagHash)
	}
	return false
}

// deadlineFrom returns the start deadline of the message if it becomes visible at ms.
func (s *Sending) deadlineFrom(ms int64, calendar bool) codec.StartDeadline {
	if s.StartWithinMs == 0 {
		return codec.StartDeadline{}
	}
	return codec.StartDeadline{FromMs: ms, WithinMs: s.StartWithinMs, Calendar: calendar}
}

// noteJob stores what CheckKey and MessageOfKey need to know about the message that has just taken a unique key.
func (st *State) noteJob(topicSlot uint32, key dedup.KeyHash, job dedup.Job) {
	if x := st.Topics.At(topicSlot); x.freesKeysEarly() && job != (dedup.Job{}) {
		st.Stored.ApplyJob(x.ID, key, job)
	} else if job.Number != 0 {
		st.Stored.FollowDelayed(x.ID, key, job.Number)
	}
}

// SentDelayed records a new delayed message in the deduplication table.
func (st *State) SentDelayed(topicSlot uint32, s *Sending, p *codec.DelayedPlace, wallMs int64) {
	st.sent(topicSlot, s, p.TagHash, PlaceOfDelayed(p), wallMs)
	if s.Keyed {
		deadline := s.deadlineFrom(p.DueMs, p.Kind == codec.DelayCalendar)
		st.noteJob(topicSlot, s.Key, dedup.Job{TagHash: p.TagHash, Number: p.Number, Deadline: deadline})
	}
}

// MovedDelayed updates the unique key of a delayed message that was rescheduled or copied, so that it points to p.
func (st *State) MovedDelayed(p *codec.DelayedPlace) {
	at := PlaceOfDelayed(p)
	st.Stored.MoveDelayed(p.Replaces, p.Number, at.Queue, at.Offset)
	st.Stored.MoveDeadline(p.Number, p.DueMs, p.Kind == codec.DelayCalendar)
}
