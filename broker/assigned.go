package broker

import (
	"slices"

	"github.com/leasemq/leasemq/assign"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/heartbeat"
	"github.com/leasemq/leasemq/protocol"
)

// The requests of assigned groups, but for PULL (pull.go).

const (
	notAssigned  = "the consumers of the group share all queues: Consumer.Run and leasemq pop are for it (POP). To have its queues assigned: leasemq group update --assigned, while it has no consumer"
	onlyAssigned = "the queues of the group are assigned to its consumers: Consumer.RunAssigned is for it (PULL). To pop, take another group, or leasemq group update --assigned=false while it has no consumer"
)

// assignedSession is a live session of an assigned group, or refuses the request.
func (e *section) assignedSession(o *op, id uint64) (s heartbeat.Session, ok bool) {
	if s, o.status, o.why = e.session(id); o.status != protocol.OK {
		return s, false
	}
	if g, _ := e.State.Sessions.GroupByID(s.Group); !g.Rules.Assigned {
		o.refuse(protocol.GroupModeConflict, 0, notAssigned)
		return s, false
	}
	return s, true
}

// joinTopic has a session take part in sharing a topic, and tells its share.
func (e *section) joinTopic(o *op, r *protocol.JoinTopicRequest) {
	s, ok := e.assignedSession(o, r.Session)
	if !ok {
		return
	}
	switch {
	case e.draining.Load():
		o.refuse(protocol.Draining, 0, "the broker is stopping")
		return
	case !e.diskFor(worstPop, grantReserve):
		o.status, o.why = protocol.StoreFull, e.noSpace("new state", worstPop, grantReserve)
		return
	}
	topicSlot, status, why := e.topicToRead(o, r.Topic)
	if status != protocol.OK {
		o.status, o.why = status, why
		return
	}
	topic := e.State.Topics.At(topicSlot).ID
	var starts []uint64
	if _, known := e.State.Leases.Find(s.Group, topic); !known {
		g, _ := e.State.Sessions.GroupByID(s.Group)
		at := e.startOf(&g.Rules.GroupRules, &protocol.PopRequest{Start: r.Start, StartTimeMs: r.StartTimeMs})
		if starts = e.startsOf(at, topicSlot); starts == nil {
			spans := e.spansOf(topicSlot)
			e.answerReadingWith(o, &e.finds, func() (protocol.Body, error) { return e.joinAt(r, topic, e.searchTime(topic, spans, at.ms)) })
			return
		}
	}
	a, err := e.join(&s, r, topicSlot, starts)
	if err != nil {
		o.status, o.why = protocol.Refusal(err)
		return
	}
	o.body = a.Append(o.body[:0])
}

// joinAt is join when the offsets of a time have been found in the log.
func (e *Engine) joinAt(r *protocol.JoinTopicRequest, topic uint32, starts []uint64) (protocol.Body, error) {
	if err := e.ctx.Err(); err != nil { // the search was cut short
		return nil, err
	}
	sec := e.enter()
	defer sec.leave()
	if e.failed.Load() {
		return nil, &protocol.RequestError{Status: protocol.StoreFailed, Message: storeFailed.Message}
	}
	s, status, why := sec.session(r.Session)
	if status != protocol.OK {
		return nil, &protocol.RequestError{Status: status, Message: why.Message}
	}
	topicSlot, there := sec.State.Topics.WithID(topic)
	if !there {
		return nil, &protocol.RequestError{Status: protocol.TopicNotFound, Message: "the topic was deleted"}
	}
	if !sec.Claim(worstPop) {
		return nil, &protocol.RequestError{Status: protocol.LimitExceeded, Message: "the log's buffer is full; nothing was done: try again"}
	}
	defer sec.Release(worstPop)
	for i, q := range sec.spansOf(topicSlot) {
		if i >= len(starts) {
			starts = append(starts, q.begin)
		}
		starts[i] = min(max(starts[i], q.begin), q.next)
	}
	a, err := sec.join(&s, r, topicSlot, starts)
	sec.settleDown(nil)
	return a, err
}

// join makes a session a member, and the subscription if it is the first. An error is a refusal.
func (e *section) join(s *heartbeat.Session, r *protocol.JoinTopicRequest, topicSlot uint32, starts []uint64) (*protocol.JoinTopicAnswer, error) {
	n := assign.Name{Group: s.Group, Topic: e.State.Topics.At(topicSlot).ID}
	sub, known := e.State.Leases.Find(n.Group, n.Topic)
	if !known {
		var status protocol.Status
		var why protocol.ErrorBody
		if sub, status, why = e.subscribe(n.Group, topicSlot, filterHashes(r.FilterTags), starts); status != protocol.OK {
			return nil, &protocol.RequestError{Status: status, Message: why.Message, Detail: why.Detail}
		}
	} else if !e.fitsFilter(&waiter{session: s.ID, sessSlot: s.Slot}, &sub, filterHashes(r.FilterTags)) {
		return nil, &protocol.RequestError{Status: protocol.FilterConflict, Message: otherFilter}
	}
	if !e.State.Assigned.TakesPart(s.ID, n) {
		e.Append(&codec.Join{Session: s.ID, Topic: n.Topic})
		// When there is a member for each queue already, one more changes nothing.
		if e.State.Assigned.Find(n).Members.Len() <= int(e.State.Topics.At(topicSlot).Queues) {
			e.unevenShare(n)
		}
	}
	if run := e.shares[n]; run != nil && run.uneven { // before its turn, for the answer
		e.balanceShare(n, run)
	}
	g, _ := e.State.Sessions.GroupByID(n.Group)
	share := e.State.Assigned.Find(n)
	a := &protocol.JoinTopicAnswer{GroupVersion: g.Version, Queues: e.State.Topics.At(topicSlot).Queues, Members: uint32(share.Members.Len())}
	for q, owner := range share.Owners {
		if owner.Session == s.ID {
			q := uint16(q)
			a.Own = append(a.Own, protocol.OwnedQueue{
				Queue: q, Claim: owner.Claim, Offset: e.State.Leases.Position(sub.Slot, q).Next, MoveMs: e.movesLeft(n, q),
			})
		}
	}
	return a, nil
}

// sharedTopic finds the share that a request names, and the subscription of its group.
func (e *section) sharedTopic(o *op, s *heartbeat.Session, topic string) (n assign.Name, sub uint32, ok bool) {
	topicSlot, ok := e.State.Topics.Named(topic)
	if !ok {
		o.refuse(protocol.TopicNotFound, 0, "no topic "+topic)
		return n, 0, false
	}
	n = assign.Name{Group: s.Group, Topic: e.State.Topics.At(topicSlot).ID}
	x, ok := e.State.Leases.Find(n.Group, n.Topic)
	if !ok || !e.State.Assigned.TakesPart(s.ID, n) {
		o.refuse(protocol.NotOwner, 0, "the session takes no part in the topic: JOIN_TOPIC")
		return n, 0, false
	}
	return n, x.Slot, true
}

func readGiveUp(_ *Loop, o *op, b []byte) error {
	r, err := decoded[protocol.GiveUpQueuesRequest](o, b)
	if err != nil {
		return err
	}
	return r.Validate()
}

// worstOfQueues is for requests with a list of queues, whose entries take no more in the log.
func worstOfQueues(b []byte) int { return worstSmall + 2*len(b) }

// giveUpQueues has queues of a session go to others.
func (e *section) giveUpQueues(o *op, r *protocol.GiveUpQueuesRequest) {
	s, ok := e.assignedSession(o, r.Session)
	if !ok {
		return
	}
	n, _, ok := e.sharedTopic(o, &s, r.Topic)
	if !ok {
		return
	}
	rec := codec.Assign{Group: n.Group, Topic: n.Topic}
	for _, q := range r.Queues {
		twice := slices.ContainsFunc(rec.Queues, func(x codec.QueueOwner) bool { return x.Queue == q.Queue })
		if _, owns := e.ownership(n, q.Queue, s.ID, q.Claim); owns && !twice {
			rec.Queues = append(rec.Queues, codec.QueueOwner{Queue: q.Queue, Claim: e.nextClaim()})
		}
	}
	if len(rec.Queues) > 0 {
		e.assign(n, e.unevenShare(n), &rec)
	}
}

func readCommit(_ *Loop, o *op, b []byte) error {
	r, err := decoded[protocol.CommitOffsetRequest](o, b)
	if err != nil {
		return err
	}
	return r.Validate()
}

// commitOffset moves a group on in queues that the session owns.
func (e *section) commitOffset(o *op, r *protocol.CommitOffsetRequest) {
	s, ok := e.assignedSession(o, r.Session)
	if !ok {
		return
	}
	n, sub, ok := e.sharedTopic(o, &s, r.Topic)
	if !ok {
		return
	}
	if !e.mayDrop(o.worst) {
		o.status, o.why = protocol.StoreFull, e.noSpace("offsets", o.worst, dropReserve)
		return
	}
	rec := codec.Commit{Sub: e.State.Leases.At(sub).ID}
	a := protocol.CommitOffsetAnswer{Results: make([]protocol.CommitResult, len(r.Queues))}
	for i, q := range r.Queues {
		res := &a.Results[i]
		if int(q.Queue) >= e.State.Leases.Queues(sub) {
			*res = protocol.CommitResult{Status: protocol.NotOwner, Reason: protocol.ReasonMoved}
			continue
		}
		at := slices.IndexFunc(rec.Queues, func(x codec.NewStart) bool { return x.Queue == q.Queue })
		if res.Offset = e.State.Leases.Position(sub, q.Queue).Next; at >= 0 {
			res.Offset = rec.Queues[at].Next
		}
		end := e.queueRun[e.State.Topics.SlotOfQueue(n.Topic, q.Queue)].visible
		reason, owns := e.ownership(n, q.Queue, s.ID, q.Claim)
		switch {
		case !owns:
			res.Status, res.Reason = protocol.NotOwner, reason
			e.stats.commitsRefused.Add(1)
		case q.Offset < res.Offset:
			res.Status = protocol.Invalid
		case q.Offset > end:
			res.Status, res.Offset = protocol.Invalid, end
		case q.Offset > res.Offset:
			e.stats.committed.Add(q.Offset - res.Offset)
			e.sessRun[s.Slot].acked += q.Offset - res.Offset
			if res.Offset = q.Offset; at >= 0 {
				rec.Queues[at].Next = q.Offset
			} else {
				rec.Queues = append(rec.Queues, codec.NewStart{Queue: q.Queue, Next: q.Offset})
			}
		}
	}
	if len(rec.Queues) > 0 {
		e.Append(&rec)
		e.getsOn(s.Slot, e.lease.Fine(e.clock.Mono()))
	}
	o.body = a.Append(o.body[:0])
}

// queryOffset tells how far a group is with a topic, and who owns its queues.
func (e *section) queryOffset(o *op, r *protocol.QueryOffsetRequest) {
	sub, ok := e.subscription(o, r.Group, r.Topic)
	if !ok {
		return
	}
	g, _ := e.State.Sessions.GroupByID(sub.Group)
	if !g.Rules.Assigned {
		o.refuse(protocol.GroupModeConflict, 0, notAssigned)
		return
	}
	n := assign.Name{Group: sub.Group, Topic: sub.Topic}
	share := e.State.Assigned.Find(n)
	a := protocol.QueryOffsetAnswer{GroupVersion: g.Version}
	owned := map[uint64]uint16{}
	for q := range e.State.Leases.Queues(sub.Slot) {
		queueSlot, owner := e.State.Topics.SlotOfQueue(n.Topic, uint16(q)), share.Owner(uint16(q))
		x := protocol.QueueState{
			Begin: e.State.Topics.Queue(queueSlot).Begin, Committed: e.State.Leases.Position(sub.Slot, uint16(q)).Next, End: e.queueRun[queueSlot].visible,
		}
		if owner.Session != 0 {
			owned[owner.Session]++
			x.Session, x.Claim, x.MoveMs = owner.Session, owner.Claim, e.movesLeft(n, uint16(q))
		}
		a.Queues = append(a.Queues, x)
	}
	if share != nil {
		for id := range share.Members.All() {
			if len(a.Members) == maxShownSessions {
				break
			}
			s, _ := e.State.Sessions.Session(id)
			m := protocol.QueueMember{Session: id, Queues: owned[id]}
			m.ConsumerID, m.ClientInfo = e.State.Sessions.Names(s.Slot)
			a.Members = append(a.Members, m)
		}
	}
	o.body = a.Append(o.body[:0])
}
