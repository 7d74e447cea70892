package broker

import (
	"errors"
	"fmt"
	"maps"

	"github.com/leasemq/leasemq/protocol"
)

// This file models suspects. Which session is reserved for a suspect is left to the broker, and the model does not know the
// connection of a pop. session_suspects_test.go covers both.

func (e *modelEntry) isSuspect() bool { return e.counts.losses >= 2 && e.workerLost && !e.cancelled }

func (e *modelEntry) isReadySuspect() bool {
	return e.state == modelRequeued && e.readyEvent > 0 && e.isSuspect()
}

func (s *modelSub) hasReadySuspect() bool {
	for _, e := range s.entries {
		if e.isReadySuspect() {
			return true
		}
	}
	return false
}

// countLoss counts a session loss and reports whether it makes the message a dead letter. Two losses make a suspect, and
// only the losses of a suspect count after that.
func (g *modelGroup) countLoss(e *modelEntry, alone bool) bool {
	counted := e.counts.losses + 1
	if e.counts.losses < 2 || e.isSuspect() {
		e.counts.losses++
	}
	if g.rules.MaxSessionLosses <= 2 {
		return reachesLimit(counted, g.rules.MaxSessionLosses)
	}
	return alone && reachesLimit(counted-2, g.rules.MaxSessionLosses)
}

// isAbsent reports whether a session has missed two heartbeats.
func (m *model) isAbsent(session uint64) bool {
	s := m.sessions[session]
	return m.fineMs-s.seenMs >= 2*int64(m.groups[s.group].rules.HeartbeatMs)
}

// runsAlone reports whether a session holds a suspect and nothing else.
func (m *model) runsAlone(session uint64) bool {
	for _, sub := range m.groups[m.sessions[session].group].subs {
		for _, e := range sub.entries {
			if e.state == modelLeased && e.session == session {
				return e.isSuspect() && m.leaseCount(session) == 1
			}
		}
	}
	return false
}

// mayBeHeldBack reports whether a suspect may be the reason why p gets nothing.
func (m *model) mayBeHeldBack(p *modelPop) bool {
	for _, sub := range m.groups[m.sessions[p.session].group].subs {
		if sub.hasReadySuspect() {
			return true
		}
	}
	return m.runsAlone(p.session)
}

// suspectsFor lists the ready suspects that p may get, as far as its session and the limits of queues and keys decide.
func (m *model) suspectsFor(p *modelPop, atMs int64) map[modelPlace]bool {
	g := m.groups[m.sessions[p.session].group]
	if m.leaseCount(p.session) > 0 || m.isAbsent(p.session) {
		return nil
	}
	places := map[modelPlace]bool{}
	for at, e := range g.subs[p.topic].entries {
		// onQueue has subtracted the place of the suspect from the room.
		if e.isReadySuspect() && m.queueOffer(g, p.topic, at.queue).room >= 0 &&
			(!g.hasKeyRules() || m.keyRoom(g, m.keyAt(p.topic, at), atMs) > 0 && m.checkKeyRules(g, p.topic, at) == nil) {
			places[at] = true
		}
	}
	return places
}

func (m *model) mayGetSuspect(p *modelPop) bool { return len(m.suspectsFor(p, m.fineMs)) > 0 }

// mustGetSuspect reports whether p is certain to get a suspect: no other session, which might share its connection, is
// running one, and no suspect has to wait for the repair of its index entry.
func (m *model) mustGetSuspect(p *modelPop) bool {
	suspects := m.suspectsFor(p, m.nowMs)
	if len(suspects) == 0 || m.disturbance == lostIndexEntry && p.topic == m.lostTopic && suspects[m.lostAt] {
		return false
	}
	g := m.groups[m.sessions[p.session].group]
	for _, e := range g.subs[p.topic].entries {
		if g.rules.Ordered && e.predatesOrder && e.isUnsettled() {
			return false // it may precede the suspect, whatever their offsets
		}
	}
	for id := range m.sessions {
		if m.runsAlone(id) {
			return false
		}
	}
	return true
}

// suspectsFollowUnknownKeys reports whether the group of p is ordered, and each suspect that p may get lies ahead of the
// cursor, or follows a message that has kept its place in the queue. The broker must first read the keys up to the
// suspect, and delivers other messages meanwhile. first is the first message that p got: if it follows the suspect in
// its queue, the cursor reached the suspect while p had nothing.
func (m *model) suspectsFollowUnknownKeys(p *modelPop, first modelPlace) bool {
	g := m.groups[m.sessions[p.session].group]
	if !g.rules.Ordered {
		return false
	}
	sub, suspects := g.subs[p.topic], m.suspectsFor(p, m.nowMs)
	maps.DeleteFunc(suspects, func(suspect modelPlace, _ bool) bool {
		for at := (modelPlace{queue: suspect.queue}); at.offset < suspect.offset; at.offset++ {
			if e := sub.entries[at]; e != nil && e.state == modelRequeued && e.unseen {
				return true
			}
		}
		return sub.isUnread(suspect) && (first.queue != suspect.queue || first.offset < suspect.offset)
	})
	return len(suspects) == 0
}

// checkSuspects checks the rows of a pop against the rules for suspects, and reports whether they are a suspect.
func (m *model) checkSuspects(p *modelPop, rows []modelRow) (alone bool, err error) {
	sub := m.groups[m.sessions[p.session].group].subs[p.topic]
	for _, r := range rows {
		if e := sub.entries[r.at]; e != nil && e.isSuspect() {
			if len(rows) > 1 || !m.suspectsFor(p, m.fineMs)[r.at] {
				return false, fmt.Errorf("the suspect at %v is granted in %d rows to a session that holds %d messages",
					r.at, len(rows), m.leaseCount(p.session))
			}
			return true, nil
		}
	}
	if m.mustGetSuspect(p) && !m.suspectsFollowUnknownKeys(p, rows[0].at) {
		return false, errors.New("an empty session gets other messages although a suspect waits")
	}
	return false, nil
}

// stepKillWorker has a worker take what it can get, die and start again, up to three times.
func (d *lockstep) stepKillWorker(x *client) {
	topic := one(d.rnd, d.topics...)
	for range 1 + d.rnd.IntN(3) {
		if d.isLive(x.session) {
			d.pop(x, popRequest(x.session, topic, 4), false)
		}
		d.replaceWorker(x)
	}
}

// replaceWorker registers the successor of a worker that has died, which ends that worker's session.
func (d *lockstep) replaceWorker(x *client) {
	d.serial++
	req := protocol.RegisterRequest{Group: x.group, ConsumerID: x.consumer}
	copy(req.Nonce[:], fmt.Sprint(d.serial))
	d.register(x, req)
	d.awaitIdle()
}

// compareSuspects checks what LIST_BACKLOG says about the suspects of a row that has ready messages.
func (d *lockstep) compareSuspects(row *protocol.Backlog, got protocol.Holdup) {
	var suspects, isolated uint32
	for _, e := range d.m.groups[row.Group].subs[row.Topic].entries {
		if e.isReadySuspect() {
			suspects++
			d.coverage["backlogs held up by suspects"]++
		}
	}
	for id, s := range d.m.sessions {
		if s.group == row.Group && s.endReason == protocol.ReasonNone && d.m.runsAlone(id) {
			isolated++
		}
	}
	d.wantEqual("ready suspects and isolated sessions", [2]uint32{got.Suspects, got.Isolated}, [2]uint32{suspects, isolated})
}
