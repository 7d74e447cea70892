package assigned

import (
	"slices"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/heartbeat"
	"github.com/leasemq/leasemq/internal/state/assign"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/protocol"
)

// AssignedSession returns a live session of an assigned group, or refuses the request.
func (sh *Shares) AssignedSession(o *request.Request, id uint64) (s heartbeat.Session, ok bool) {
	if s, ok = sh.LiveSession(o, id); !ok {
		return s, false
	}
	if g, _ := sh.State.Sessions.GroupByID(s.Group); !g.Rules.Assigned {
		o.Refuse(protocol.GroupModeConflict, 0, node.NotAssigned)
		return s, false
	}
	return s, true
}

// Join makes a session a member of the share of a subscription, and lists the queues that the session owns.
func (sh *Shares) Join(session uint64, topicSlot, sub uint32) *protocol.JoinTopicAnswer {
	n := sh.nameOf(sub)
	if !sh.State.Assigned.TakesPart(session, n) {
		sh.Tx.Append(&codec.Join{Session: session, Topic: n.Topic})
		// If every queue already has its own member, one more member moves nothing.
		if sh.State.Assigned.Find(n).Members.Len() <= int(sh.State.Topics.At(topicSlot).Queues) {
			sh.MarkUneven(n)
		}
	}
	if st := sh.byName[n]; st != nil && st.uneven { // balance now, so that the answer lists the queues
		sh.balanceShare(n, st)
	}
	g, _ := sh.State.Sessions.GroupByID(n.Group)
	share := sh.State.Assigned.Find(n)
	a := &protocol.JoinTopicAnswer{
		GroupVersion: g.Version, Queues: sh.State.Topics.At(topicSlot).Queues, Members: uint32(share.Members.Len()),
	}
	for q, owner := range share.Owners {
		if owner.Session == session {
			q := uint16(q)
			a.Own = append(a.Own, protocol.OwnedQueue{
				Queue: q, Claim: owner.Claim,
				Offset: sh.State.Leases.Position(sub, q).Next, MoveMs: sh.MoveLeftMs(n, q),
			})
		}
	}
	return a
}

// Member returns the session and the share that a request names, and the slot of the share's subscription. It refuses
// the request unless the session is a member of the share.
func (sh *Shares) Member(
	o *request.Request, session uint64, topic string,
) (s heartbeat.Session, n assign.Name, sub uint32, ok bool) {
	if s, ok = sh.AssignedSession(o, session); !ok {
		return s, n, 0, false
	}
	topicSlot, ok := sh.Topic(o, topic)
	if !ok {
		return s, n, 0, false
	}
	n = assign.Name{Group: s.Group, Topic: sh.State.Topics.At(topicSlot).ID}
	x, ok := sh.State.Leases.Find(n.Group, n.Topic)
	if !ok || !sh.State.Assigned.TakesPart(s.ID, n) {
		o.Refuse(protocol.NotOwner, 0, "the session has not joined the topic: send JOIN_TOPIC first")
		return s, n, 0, false
	}
	return s, n, x.Slot, true
}

// LogBytes bounds the log space of a request that lists queues.
func LogBytes(b []byte) int { return node.SmallRecordBytes + 2*len(b) }

// GiveUpQueues releases queues of a session so that other members can own them.
func (sh *Shares) GiveUpQueues(o *request.Request, r *protocol.GiveUpQueuesRequest) {
	s, n, _, ok := sh.Member(o, r.Session, r.Topic)
	if !ok {
		return
	}
	rec := codec.Assign{Group: n.Group, Topic: n.Topic}
	for _, q := range r.Queues {
		twice := slices.ContainsFunc(rec.Queues, func(x codec.QueueOwner) bool { return x.Queue == q.Queue })
		if _, owns := sh.Ownership(n, q.Queue, s.ID, q.Claim); owns && !twice {
			rec.Queues = append(rec.Queues, codec.QueueOwner{Queue: q.Queue, Claim: sh.nextClaim()})
		}
	}
	if len(rec.Queues) > 0 {
		sh.assign(n, sh.MarkUneven(n), &rec)
	}
}

// CommitOffset advances the group's offsets in queues that the session owns.
func (sh *Shares) CommitOffset(o *request.Request, r *protocol.CommitOffsetRequest) {
	s, n, sub, ok := sh.Member(o, r.Session, r.Topic)
	if !ok || o.Refused(sh.Tx.Admit(journal.Need{Bytes: o.Reserved, Disk: journal.ForDrops, What: "offsets"})) {
		return
	}
	rec, committed := codec.Commit{Sub: sh.State.Leases.At(sub).ID}, uint64(0)
	a := protocol.CommitOffsetAnswer{Results: make([]protocol.CommitResult, len(r.Queues))}
	for i, q := range r.Queues {
		res := &a.Results[i]
		if int(q.Queue) >= sh.State.Leases.Queues(sub) {
			*res = protocol.CommitResult{Status: protocol.NotOwner, Reason: protocol.ReasonMoved}
			continue
		}
		at := slices.IndexFunc(rec.Queues, func(x codec.NewStart) bool { return x.Queue == q.Queue })
		if res.Offset = sh.State.Leases.Position(sub, q.Queue).Next; at >= 0 {
			res.Offset = rec.Queues[at].Next
		}
		end := sh.VisibleEnd(sh.State.Topics.SlotOfQueue(n.Topic, q.Queue))
		reason, owns := sh.Ownership(n, q.Queue, s.ID, q.Claim)
		switch {
		case !owns:
			res.Status, res.Reason = protocol.NotOwner, reason
			sh.Stats.CommitsRefused.Add(1)
		case q.Offset < res.Offset:
			res.Status = protocol.Invalid
		case q.Offset > end:
			res.Status, res.Offset = protocol.Invalid, end
		case q.Offset > res.Offset:
			sh.Stats.Committed.Add(q.Offset - res.Offset)
			committed += q.Offset - res.Offset
			if res.Offset = q.Offset; at >= 0 {
				rec.Queues[at].Next = q.Offset
			} else {
				rec.Queues = append(rec.Queues, codec.NewStart{Queue: q.Queue, Next: q.Offset})
			}
		}
	}
	if len(rec.Queues) > 0 {
		sh.Tx.Append(&rec)
		sh.leader.Committed(s.Slot, committed)
		sh.Measures.Of(s.Group).Committed += committed
	}
	o.Reply(&a)
}
