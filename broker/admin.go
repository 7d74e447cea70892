package broker

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/leasemq/leasemq/access"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/heartbeat"
	"github.com/leasemq/leasemq/protocol"
)

// createTopic appends and applies the record of a new topic, which u makes.
func (e *section) createTopic(u *access.User, name string, queues uint16, uniqueKeyMs uint32) (slot uint32, status protocol.Status, why protocol.ErrorBody) {
	if err := protocol.CheckName("topic", name); err != nil {
		status, why = protocol.Refusal(err)
		return 0, status, why
	}
	if status, why = e.topicsLeft(u); status != protocol.OK {
		return 0, status, why
	}
	return e.makeTopic(name, queues, uniqueKeyMs)
}

// makeTopic is createTopic for any name.
func (e *section) makeTopic(name string, queues uint16, uniqueKeyMs uint32) (slot uint32, status protocol.Status, why protocol.ErrorBody) {
	t := e.State.Topics
	if t.Count() >= e.limits.Topics {
		return 0, protocol.LimitExceeded, atLimit("topics", "topics", e.limits.Topics)
	}
	if t.QueueCount()+int(queues) > e.limits.Queues {
		return 0, protocol.LimitExceeded, atLimit("queues of all topics", "queues", e.limits.Queues)
	}
	if !e.diskFor(worstSmall, grantReserve) {
		return 0, protocol.StoreFull, e.noSpace("new state", worstSmall, grantReserve)
	}
	rec := codec.Topic{
		Op: codec.OpCreate, ID: t.NextID(), Queues: queues, UniqueKeyMs: cmp.Or(uniqueKeyMs, protocol.DefaultUniqueKeyMs), Name: []byte(name),
	}
	e.Append(&rec)
	slot = t.SlotOf(rec.ID)
	e.topicRun = fit(e.topicRun, slot)
	e.topicRun[slot] = topicRun{}
	e.addTopicRun(slot)
	return slot, protocol.OK, protocol.ErrorBody{}
}

func (e *section) createTopicCall(o *op, r *protocol.CreateTopicRequest) {
	if _, taken := e.State.Topics.Named(r.Name); taken {
		o.refuse(protocol.TopicExists, 0, "the topic exists")
		return
	}
	_, o.status, o.why = e.createTopic(o.user, r.Name, r.Queues, r.UniqueKeyMs)
}

func (e *section) updateTopic(o *op, r *protocol.UpdateTopicRequest) {
	t := e.State.Topics
	slot, ok := t.Named(r.Name)
	if !ok {
		o.refuse(protocol.TopicNotFound, 0, "no topic "+r.Name)
		return
	}
	have := t.At(slot).Queues
	queues := cmp.Or(r.Queues, have)
	uniqueKeyMs := cmp.Or(r.UniqueKeyMs, t.At(slot).UniqueKeyMs)
	more := int(queues) - int(have)
	switch {
	case more < 0:
		o.refuse(protocol.Invalid, uint64(have), fmt.Sprintf("a topic never has fewer queues than before: it has %d", have))
		return
	case more == 0 && uniqueKeyMs == t.At(slot).UniqueKeyMs:
		return
	case t.QueueCount()+more > e.limits.Queues:
		o.status, o.why = protocol.LimitExceeded, atLimit("queues of all topics", "queues", e.limits.Queues)
		return
	case e.State.Leases.Cursors()+more*len(e.topicRun[slot].subs) > e.limits.Cursors:
		o.status, o.why = protocol.LimitExceeded, atLimit("cursors, which are queues times groups", "cursors", e.limits.Cursors)
		return
	case !e.diskFor(worstSmall, grantReserve):
		o.status, o.why = protocol.StoreFull, e.noSpace("new state", worstSmall, grantReserve)
		return
	}
	if x := t.At(slot); more > 0 && x.KeyQueues == 0 && e.log.Version() >= 5 { // else keys would move, and overtake themselves
		e.Append(x.RulesRecord(x.Rules, have))
	}
	rec := codec.Topic{Op: codec.OpUpdate, ID: t.At(slot).ID, Queues: queues, UniqueKeyMs: uniqueKeyMs, Name: []byte(r.Name)}
	e.Append(&rec)
	e.addTopicRun(slot)
	for _, n := range e.State.Assigned.OfTopic(rec.ID) {
		e.unevenShare(n)
	}
}

func (e *section) deleteTopic(o *op, r *protocol.NameRequest) {
	t := e.State.Topics
	slot, ok := t.Named(r.Name)
	if !ok {
		o.refuse(protocol.TopicNotFound, 0, "no topic "+r.Name)
		return
	}
	e.noteMessagesOf(o, slot)
	id := t.At(slot).ID
	subs, queues, groups := e.topicRun[slot].subs, t.QueuesOf(slot), e.groupsOf(id)
	for _, q := range queues {
		e.queueRun[q] = queueRun{}
	}
	e.delays.ForgetTopic(e.Tx, id)
	rec := codec.Topic{Op: codec.OpDelete, ID: id, Name: []byte(r.Name)}
	members := map[uint32][]uint64{} // by group: all of them, since nothing else tells those without a queue
	for _, n := range e.State.Assigned.OfTopic(id) {
		members[n.Group] = slices.Collect(e.State.Assigned.Find(n).Members.All())
		e.unevenShare(n)
	}
	e.Append(&rec)
	for _, group := range slices.Sorted(maps.Keys(members)) {
		e.tellChanged(group, r.Name, members[group])
	}
	for _, sub := range subs { // their answers depend on the record
		e.dropSubRun(sub, protocol.TopicNotFound, "the topic was deleted")
	}
	e.topicRun[slot] = topicRun{}
	e.gone = append(e.gone, goneRun{topic: id, drop: true, end: e.log.Appended()})
	e.freedGroups(groups)
	e.retention.Vacate()
}

// purgeTopic removes all messages of a topic. Leases of them are void, and groups go on behind them.
func (e *section) purgeTopic(o *op, r *protocol.NameRequest) {
	t := e.State.Topics
	slot, ok := t.Named(r.Name)
	if !ok {
		o.refuse(protocol.TopicNotFound, 0, "no topic "+r.Name)
		return
	}
	if !e.mayDrop(worstSmall) && e.isEmpty(slot) { // it would take what acks need, and give nothing back
		o.status, o.why = protocol.StoreFull, e.noSpace("the purge of a topic that is empty", worstSmall, grantReserve)
		return
	}
	e.noteMessagesOf(o, slot)
	e.delays.ForgetTopic(e.Tx, t.At(slot).ID)
	subs := e.topicRun[slot].subs
	rec := codec.Topic{Op: codec.OpPurge, ID: t.At(slot).ID, Queues: t.At(slot).Queues, Name: []byte(r.Name)}
	var waited []*waiter
	for _, sub := range subs { // they ask again, and find the new subscription
		for _, w := range e.waitersOf(sub) {
			e.unpark(w)
			e.answerEmpty(w)
			waited = append(waited, w)
		}
		e.subRun[sub] = subRun{}
	}
	e.Append(&rec)
	for _, w := range waited {
		w.gate = e.log.Appended() // the answer depends on the record
		e.hand(w)
	}
	e.topicRun[slot].subs = nil
	for _, sub := range e.State.Leases.SubsOf(rec.ID) {
		e.addSubRun(sub, e.log.Appended())
	}
	shares := e.State.Assigned.OfTopic(rec.ID)
	for i, q := range t.QueuesOf(slot) {
		e.removeEntries(q, t.Queue(q).Begin)
		for _, n := range shares {
			e.claimAnew(n, uint16(i))
		}
	}
	e.freedGroups(e.groupsOf(rec.ID))
	e.retention.Vacate()
}

// isEmpty tells whether a topic has no message: in its queues, delayed, or kept for a group.
func (e *section) isEmpty(topicSlot uint32) bool {
	empty := e.State.Delayed.OfTopic(e.State.Topics.At(topicSlot).ID) == 0
	for q, span := range e.spansOf(topicSlot) {
		empty = empty && span.begin == span.next
		for _, sub := range e.topicRun[topicSlot].subs {
			e.State.Leases.UnsettledBetween(sub, uint16(q), 0, span.begin, func(uint64) bool {
				empty = false
				return false
			})
		}
	}
	return empty
}

// dropSubRun answers who waits for a subscription that is gone.
func (e *section) dropSubRun(slot uint32, s protocol.Status, message string) {
	e.refuseWaiters(e.waitersOf(slot), s, protocol.ErrorBody{Message: message})
	e.subRun[slot] = subRun{}
}

func (e *section) listTopics(o *op) {
	var a protocol.ListTopicsAnswer
	t := e.State.Topics
	for _, slot := range t.Sorted() {
		x := t.At(slot)
		if !sees(o.user, protocol.NamesOfTopics, t.Name(slot)) {
			continue
		}
		info := protocol.TopicInfo{Name: t.Name(slot), ID: x.ID, Queues: x.Queues, UniqueKeyMs: x.UniqueKeyMs}
		for _, q := range t.QueuesOf(slot) {
			info.Messages += t.Queue(q).Next - t.Queue(q).Begin
			info.Sent += t.Queue(q).Next
		}
		a.Topics = append(a.Topics, info)
	}
	o.body = a.Append(o.body[:0])
}

// createGroup appends and applies the record of a new group.
func (e *section) createGroup(name string, rules protocol.GroupRules) (protocol.Status, protocol.ErrorBody) {
	named := rules.Names()
	rules = rules.WithDefaults()
	err := protocol.CheckName("group", name)
	if err == nil {
		err = rules.Validate()
	}
	if err != nil {
		return protocol.Refusal(err)
	}
	if e.State.Sessions.GroupCount() >= e.limits.Groups {
		return protocol.LimitExceeded, atLimit("groups", "groups", e.limits.Groups)
	}
	if !e.diskFor(worstSmall, grantReserve) {
		return protocol.StoreFull, e.noSpace("new state", worstSmall, grantReserve)
	}
	e.pauseAsked(&rules, rules.PauseMs)
	if status, why := e.startAsked(&rules, rules.From); status != protocol.OK {
		return status, why
	}
	return e.writeRules(codec.OpCreate, e.State.Sessions.NextGroupID(), name, protocol.GroupRules{}, rules, named)
}

// writeRules appends and applies the record that makes a group or changes its rules, which were old. inForce has
// those that a request has named.
func (e *section) writeRules(op codec.Op, id uint32, name string, old, rules protocol.GroupRules, inForce protocol.RuleSet) (protocol.Status, protocol.ErrorBody) {
	rec, err := heartbeat.GroupRecord(e.log.Version(), op, id, name, &rules, inForce)
	if err != nil {
		return protocol.StoreFull, protocol.ErrorBody{Message: err.Error()}
	}
	e.writeGroup(id, rec)
	e.notePause(id)
	e.warnOfFewHeartbeats(name, old, rules)
	return protocol.OK, protocol.ErrorBody{}
}

func (e *section) writeGroup(id uint32, rec codec.StateRecord) {
	e.Append(rec)
	e.gates[id] = e.log.Appended()
}

func (e *section) createGroupCall(o *op, r *protocol.GroupRequest) {
	if _, taken := e.State.Sessions.GroupNamed(r.Name); taken {
		o.refuse(protocol.GroupExists, 0, "the group exists")
		return
	}
	o.status, o.why = e.createGroup(r.Name, r.Rules)
}

// readUpdateGroup leaves the rules unchecked: they may name only what is to change.
func readUpdateGroup(_ *Loop, o *op, b []byte) error {
	_, err := decoded[protocol.GroupRequest](o, b)
	return err
}

func (e *section) updateGroup(o *op, r *protocol.GroupRequest) {
	g, ok := e.State.Sessions.GroupNamed(r.Name)
	if !ok {
		o.refuse(protocol.GroupNotFound, 0, "no group "+r.Name)
		return
	}
	old := g.Rules.GroupRules
	rules := r.Rules.Merge(old)
	if err := rules.Validate(); err != nil {
		o.status, o.why = protocol.Refusal(err)
		return
	}
	if !e.diskFor(worstSmall, grantReserve) {
		o.status, o.why = protocol.StoreFull, e.noSpace("new state", worstSmall, grantReserve)
		return
	}
	if rules.Assigned != old.Assigned && !e.mayChangeMode(o, &g, rules.Assigned) {
		return
	}
	e.pauseAsked(&rules, r.Rules.PauseMs)
	if o.status, o.why = e.startAsked(&rules, r.Rules.From); o.status != protocol.OK {
		return
	}
	o.status, o.why = e.writeRules(codec.OpUpdate, g.ID, r.Name, old, rules, g.Rules.InForce|r.Rules.Names())
	e.stallRules(g.ID, &old, &rules)
	for _, slot := range e.State.Leases.SubsOfGroup(g.ID) { // a cap may have been raised
		for q := range e.State.Leases.Queues(slot) {
			e.markActive(slot, uint16(q))
		}
	}
}

// warnOfFewHeartbeats logs a session timeout that a late heartbeat or two would use up, once for each pair of values.
func (e *section) warnOfFewHeartbeats(group string, old, rules protocol.GroupRules) {
	if !rules.FewHeartbeats() || old.HeartbeatMs == rules.HeartbeatMs && old.SessionTimeoutMs == rules.SessionTimeoutMs {
		return
	}
	e.Later(func() {
		e.logger.Warn("the session timeout of a group is shorter than three heartbeat intervals: a late heartbeat can end the session of a consumer that is well",
			"group", group, "heartbeat", time.Duration(rules.HeartbeatMs)*time.Millisecond,
			"session_timeout", time.Duration(rules.SessionTimeoutMs)*time.Millisecond)
	})
}

func (e *section) deleteGroup(o *op, r *protocol.NameRequest) {
	g, ok := e.State.Sessions.GroupNamed(r.Name)
	if !ok {
		o.refuse(protocol.GroupNotFound, 0, "no group "+r.Name)
		return
	}
	if g.Live > 0 {
		// Ending many sessions in one hold is not bounded, and deleting what is in use is never meant.
		o.refuse(protocol.Invalid, uint64(g.Live), fmt.Sprintf("the group has %d live sessions", g.Live))
		return
	}
	subs := slices.Clone(e.State.Leases.SubsOfGroup(g.ID))
	for _, slot := range subs {
		if t, ok := e.State.Topics.WithID(e.State.Leases.At(slot).Topic); ok {
			e.topicRun[t].subs = removeSlot(e.topicRun[t].subs, slot)
		}
	}
	e.writeGroup(g.ID, &codec.Group{Op: codec.OpDelete, ID: g.ID, Name: []byte(r.Name)})
	delete(e.gates, g.ID)
	delete(e.paused, g.ID)
	delete(e.measures.groups, g.ID)
	for _, slot := range subs {
		e.dropSubRun(slot, protocol.GroupNotFound, "the group was deleted")
	}
}

func removeSlot(list []uint32, slot uint32) []uint32 {
	for i, s := range list {
		if s == slot {
			return append(list[:i], list[i+1:]...)
		}
	}
	return list
}

func (e *section) listGroups(o *op) {
	var a protocol.ListGroupsAnswer
	for _, id := range e.State.Sessions.Groups() {
		g, _ := e.State.Sessions.GroupByID(id)
		x := protocol.GroupSummary{Name: e.State.Sessions.GroupName(id), ID: id, Sessions: g.Live}
		if !sees(o.user, protocol.NamesOfGroups, x.Name) {
			continue
		}
		for _, slot := range e.State.Leases.SubsOfGroup(id) {
			sub := e.State.Leases.At(slot)
			x.Leased += sub.Leased
			x.Waiting += sub.Waiting
		}
		a.Groups = append(a.Groups, x)
	}
	o.body = a.Append(o.body[:0])
}

// Rows of a SHOW_GROUP answer, so that it stays below the frame limit; what is left off is counted in it.
const (
	maxShownSessions = 4096
	maxShownCursors  = 16 << 10
)

func (e *section) showGroup(o *op, r *protocol.NameRequest) {
	g, ok := e.State.Sessions.GroupNamed(r.Name)
	if !ok {
		o.refuse(protocol.GroupNotFound, 0, "no group "+r.Name)
		return
	}
	rules := g.Rules.GroupRules
	rules.PauseMs = e.pauseLeft(&rules)
	if rules.From != 0 {
		rules.From = uint64(e.delay.ShownMs(int64(rules.From)))
	}
	a := protocol.ShowGroupAnswer{Name: r.Name, ID: g.ID, Version: g.Version, Rules: rules.Known(o.conn.features)}
	if g.Live == 0 {
		a.IdleMs = uint64(max(e.journal.WallMs(e.clock.Mono())-g.IdleMs, 0))
	}
	nowMs := e.lease.Now()
	shown, _ := e.State.Sessions.LiveFrom(g.ID, 0, maxShownSessions)
	a.SessionsLeftOff = g.Live - uint32(len(shown))
	for _, id := range shown {
		s, _ := e.State.Sessions.Session(id)
		info := protocol.SessionInfo{Session: id, Leases: e.State.Leases.Held(s.Slot)}
		info.ConsumerID, info.ClientInfo = e.State.Sessions.Names(s.Slot)
		if live, ok := e.State.Sessions.Live(id); ok {
			seen, _ := live.Seen()
			info.SilentMs = uint32(max(nowMs-seen, 0))
		}
		a.Sessions = append(a.Sessions, info)
	}
	for _, slot := range e.State.Leases.SubsOfGroup(g.ID) {
		topicSlot := e.State.Topics.SlotOf(e.State.Leases.At(slot).Topic)
		for q, qSlot := range e.State.Topics.QueuesOf(topicSlot) {
			if len(a.Cursors) == maxShownCursors {
				a.CursorsLeftOff++
				continue
			}
			pos := e.State.Leases.Position(slot, uint16(q))
			a.Cursors = append(a.Cursors, protocol.CursorInfo{
				Topic: e.State.Topics.Name(topicSlot), Queue: uint16(q), Next: pos.Next,
				End: e.State.Topics.Queue(qSlot).Next, Leased: uint64(pos.Leased), Waiting: uint64(pos.Waiting),
				Settled: pos.Settled, Skipped: pos.Skipped + pos.Start - pos.Kept, Dropped: pos.Dropped,
			})
		}
	}
	o.body = a.Append(o.body[:0])
}
