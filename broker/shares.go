package broker

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/leasemq/leasemq/assign"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/heartbeat"
	"github.com/leasemq/leasemq/protocol"
)

// Queues of assigned groups are shared out in one place, whatever it was that made them uneven: a session came or
// ended, a queue was given up, or the topic got more. Who is to give up a queue keeps it until he does, or until the
// time of the group's rule MoveMs is over. That time is no part of the state: after a restart it begins anew.

// shareRun is what the engine keeps of a share beside the state.
type shareRun struct {
	uneven bool             // it is in section.uneven
	anew   map[uint16]bool  // queues whose owners get a new claim: the group goes on elsewhere in them
	moving map[uint16]int64 // lease clock at which a queue is taken from its owner, who was asked to give it up
	gate   uint64           // end of the newest ASSIGN record
	news   map[uint64]bool  // sessions whose queues have changed, and who were not told yet
}

// concerns has sessions told that their queues have changed.
func (run *shareRun) concerns(sessions ...uint64) {
	for _, session := range sessions {
		if run.news == nil {
			run.news = map[uint64]bool{}
		}
		if session != 0 {
			run.news[session] = true
		}
	}
}

// unevenShare has a share looked at: before the section is left, unless very many are.
func (e *section) unevenShare(n assign.Name) *shareRun {
	run := e.shares[n]
	if run == nil {
		run = &shareRun{}
		e.shares[n] = run
	}
	if !run.uneven {
		run.uneven = true
		e.uneven = append(e.uneven, n)
	}
	return run
}

// claimAnew ends what the owners of some queues of a share know: they are told, and begin at the committed offset.
func (e *section) claimAnew(n assign.Name, queues ...uint16) {
	s := e.State.Assigned.Find(n)
	if s == nil {
		return
	}
	run := e.unevenShare(n)
	if run.anew == nil {
		run.anew = map[uint16]bool{}
	}
	for _, q := range queues {
		if s.Owner(q).Session != 0 {
			run.anew[q] = true
		}
	}
}

// claimAllAnew is for a start on a log that may lack its end: the machine went down, a backup was restored, or the log
// was repaired. Messages that owners have read may be gone, and others get their offsets. So nobody may go on where he
// was.
func (e *section) claimAllAnew() {
	for _, n := range e.State.Assigned.Names() {
		for q := range e.State.Assigned.Find(n).Owners {
			e.claimAnew(n, uint16(q))
		}
	}
	for e.balance() {
	}
}

// nextClaim names an ownership: greater than all before, also those of earlier starts.
func (e *section) nextClaim() uint64 {
	if e.claimed == ^uint32(0) {
		e.BeginEpoch()
	}
	if e.claimEpoch != e.State.Epoch {
		e.claimEpoch, e.claimed = e.State.Epoch, 0
	}
	e.claimed++
	return uint64(e.claimEpoch)<<32 | uint64(e.claimed)
}

// balance shares out a slice of what is uneven, and tells whether the next one can follow at once. When the log's buffer
// has no room, what is left waits for a later hold of the section: the next tick at the latest.
func (e *section) balance() (more bool) {
	for full := e.done + sectionEntries; len(e.uneven) > 0 && e.done < full; {
		n := e.uneven[0]
		e.uneven = e.uneven[1:]
		if run := e.shares[n]; run != nil {
			if run.uneven = false; !e.balanceShare(n, run) {
				e.unevenShare(n)
				return false
			}
		}
	}
	return len(e.uneven) > 0
}

// balanceShare shares out the queues of one topic. It is false when there is no room for the record.
func (e *section) balanceShare(n assign.Name, run *shareRun) bool {
	topicSlot, ok := e.State.Topics.WithID(n.Topic)
	s := e.State.Assigned.Find(n)
	if !ok || s == nil {
		delete(e.shares, n)
		delete(e.moving, n)
		return true
	}
	queues := int(e.State.Topics.At(topicSlot).Queues)
	give, move := e.State.Assigned.Balance(n, queues)
	e.done += 1 + queues/looksPerEntry + len(give) + len(move) + len(run.anew)
	e.setMoving(n, run, move)
	most := len(give) + len(run.anew)
	if most+len(run.news) == 0 {
		return true
	}
	worst := worstSmall + most*codec.QueueOwnerBytes
	if !e.ClaimMore(worst) {
		return false
	}
	defer e.Release(worst)
	before := e.log.Appended()
	rec := codec.Assign{Group: n.Group, Topic: n.Topic}
	for _, q := range slices.Sorted(maps.Keys(run.anew)) {
		if owner := s.Owner(q); owner.Session != 0 {
			rec.Queues = append(rec.Queues, codec.QueueOwner{Queue: q, Session: owner.Session, Claim: e.nextClaim()})
		}
	}
	for _, x := range give {
		rec.Queues = append(rec.Queues, codec.QueueOwner{Queue: x.Queue, Session: x.Session, Claim: e.nextClaim()})
	}
	run.anew = nil
	e.assign(n, run, &rec) // without queues, too: who misses the push sees another version of the group
	e.beyond += e.log.Appended() - before
	e.tellNews(n, run)
	return true
}

// assign appends and applies an ASSIGN record. Pulls that wait on its queues are looked at.
func (e *section) assign(n assign.Name, run *shareRun, rec *codec.Assign) {
	s := e.State.Assigned.Find(n)
	for _, q := range rec.Queues {
		run.concerns(s.Owner(q.Queue).Session, q.Session)
	}
	e.Append(rec)
	run.gate = e.log.Appended()
	for _, q := range rec.Queues {
		e.lookAtPull(n, q.Queue)
	}
}

// lookAtPull has the pull looked at that waits on a queue.
func (e *section) lookAtPull(n assign.Name, queue uint16) {
	if sub, ok := e.State.Leases.Find(n.Group, n.Topic); ok {
		e.markActive(sub.Slot, queue)
	}
}

// setMoving notes which queues are to be given up, in order.
func (e *section) setMoving(n assign.Name, run *shareRun, move []uint16) {
	s := e.State.Assigned.Find(n)
	for q := range run.moving {
		if _, moves := slices.BinarySearch(move, q); !moves {
			delete(run.moving, q)
			run.concerns(s.Owner(q).Session)
		}
	}
	if len(move) == 0 {
		delete(e.moving, n)
		return
	}
	e.moving[n] = run
	g, _ := e.State.Sessions.GroupByID(n.Group)
	untilMs := e.lease.Now() + int64(g.Rules.MoveMs)
	for _, q := range move {
		if _, asked := run.moving[q]; asked {
			continue
		}
		if run.moving == nil {
			run.moving = map[uint16]int64{}
		}
		run.moving[q] = untilMs
		run.concerns(s.Owner(q).Session)
		e.lookAtPull(n, q)
	}
	if e.movesMs == 0 || untilMs < e.movesMs {
		e.movesMs = untilMs
	}
}

// movesLeft is how long the owner of a queue may still finish with it; 0: it is not to move.
func (e *section) movesLeft(n assign.Name, queue uint16) uint32 {
	run := e.shares[n]
	if run == nil {
		return 0
	}
	untilMs, moves := run.moving[queue]
	if !moves {
		return 0
	}
	return uint32(max(untilMs-e.lease.Now(), 1))
}

// takeMoving takes queues from owners that have not given them up in time, a slice of them.
func (e *section) takeMoving(nowMs int64) {
	if e.movesMs == 0 || nowMs < e.movesMs {
		return
	}
	e.movesMs = 0
	full := e.done + sectionEntries
	for _, n := range slices.SortedFunc(maps.Keys(e.moving), assign.Name.Compare) {
		run, s := e.moving[n], e.State.Assigned.Find(n)
		rec := codec.Assign{Group: n.Group, Topic: n.Topic}
		for _, q := range slices.Sorted(maps.Keys(run.moving)) {
			if s.Owner(q).Session == 0 { // given up, or its owner has ended: it is about to be shared out
				continue
			}
			if run.moving[q] <= nowMs {
				rec.Queues = append(rec.Queues, codec.QueueOwner{Queue: q, Claim: e.nextClaim()})
			} else if e.movesMs == 0 || run.moving[q] < e.movesMs {
				e.movesMs = run.moving[q]
			}
		}
		if len(rec.Queues) == 0 {
			continue
		}
		worst := worstSmall + len(rec.Queues)*codec.QueueOwnerBytes
		if e.done >= full || !e.Claim(worst) {
			e.movesMs = nowMs // the next tick tries again
			return
		}
		e.done += len(rec.Queues)
		e.warnOfTaken(n, &rec)
		e.assign(n, run, &rec)
		e.Release(worst)
		e.unevenShare(n)
	}
}

func (e *section) warnOfTaken(n assign.Name, rec *codec.Assign) {
	s := e.State.Assigned.Find(n)
	group, topic := e.State.Sessions.GroupName(n.Group), e.State.Topics.Name(e.State.Topics.SlotOf(n.Topic))
	g, _ := e.State.Sessions.GroupByID(n.Group)
	for _, q := range rec.Queues {
		session, consumer := s.Owner(q.Queue).Session, ""
		if x, ok := e.State.Sessions.Session(session); ok {
			consumer, _ = e.State.Sessions.Names(x.Slot)
		}
		e.Later(func() {
			e.logger.Warn("a consumer has not given up a queue in time: another gets it", "group", group, "topic", topic, "queue", q.Queue,
				"consumer", consumer, "session", session, "waited", time.Duration(g.Rules.MoveMs)*time.Millisecond)
		})
	}
}

// tellNews tells the sessions whose queues have changed.
func (e *section) tellNews(n assign.Name, run *shareRun) {
	sessions := slices.Sorted(maps.Keys(run.news))
	run.news = nil
	e.tellChanged(n.Group, e.State.Topics.Name(e.State.Topics.SlotOf(n.Topic)), sessions)
}

// tellPassed tells the owner of a queue, if it has one, that retention has moved the committed offset up to its
// beginning. The claim stays: a new one would cancel the handler of an owner who lags with each removal.
func (e *section) tellPassed(sub uint32, q codec.QueueBegin) {
	n := assign.Name{Group: e.State.Leases.At(sub).Group, Topic: q.Topic}
	owner := e.State.Assigned.Find(n).Owner(q.Queue).Session
	if owner != 0 && e.State.Leases.Position(sub, q.Queue).Next == q.Begin {
		e.tellChanged(n.Group, e.State.Topics.Name(e.State.Topics.SlotOf(n.Topic)), []uint64{owner})
	}
}

// tellChanged tells sessions of a group that their queues of a topic have changed.
func (e *section) tellChanged(group uint32, topic string, sessions []uint64) {
	g, _ := e.State.Sessions.GroupByID(group)
	push := protocol.QueuesChanged{GroupVersion: g.Version, Topic: topic}
	gate := e.log.Appended()
	for _, loop := range e.loops {
		loop.put(inboxItem{call: func() {
			m := push
			for _, m.Session = range sessions {
				loop.tell(m.Session, protocol.FeatureAssigned, protocol.OpQueuesChanged, &m, gate)
			}
		}})
		e.wakeSoon(loop)
	}
}

// ownership tells whether a session owns a queue by a claim, or why not.
func (e *section) ownership(n assign.Name, queue uint16, session, claim uint64) (protocol.Reason, bool) {
	owner := e.State.Assigned.Find(n).Owner(queue)
	run := e.shares[n]
	switch {
	case owner.Session != session:
		return protocol.ReasonMoved, false
	case owner.Claim != claim, run != nil && run.anew[queue]:
		return protocol.ReasonReset, false
	}
	return protocol.ReasonNone, true
}

// mayChangeMode refuses another way of consuming while it would cut into work.
func (e *section) mayChangeMode(o *op, g *heartbeat.Group, assigned bool) bool {
	if g.Live > 0 {
		o.refuse(protocol.GroupModeConflict, uint64(g.Live), fmt.Sprintf("the group has consumers (%d): whether its queues are assigned changes only while it has none; leasemq session list shows them", g.Live))
		return false
	}
	if !assigned {
		return true
	}
	if n := len(e.State.Leases.OwnLimits(g.ID)); n > 0 {
		o.refuse(protocol.GroupModeConflict, uint64(n), fmt.Sprintf("keys of the group (%d) have limits of their own, "+
			"and an assigned group knows none: leasemq group keys shows them, and leasemq group key takes them away", n))
		return false
	}
	var n uint64
	for _, slot := range e.State.Leases.SubsOfGroup(g.ID) {
		sub := e.State.Leases.At(slot)
		n += sub.Leased + sub.Waiting + uint64(sub.Dead)
		for q := range e.State.Leases.Queues(slot) {
			n += uint64(e.State.Leases.Position(slot, uint16(q)).Parked)
		}
	}
	if n > 0 {
		o.refuse(protocol.GroupModeConflict, n, fmt.Sprintf("the group has messages (%d) that were given out and are not settled, or are dead letters, and an assigned group "+
			"knows only offsets: have a consumer finish them, and retry or drop the dead letters (leasemq dlq), or reset the group (leasemq group reset --drop-dead)", n))
	}
	return n == 0
}
