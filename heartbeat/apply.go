package heartbeat

import (
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// Group applies a GROUP record. wallMs is the record's wall clock, and newest is the newest fencing token. It returns
// false, and changes nothing, if the record's precondition does not hold.
func (r *Registry) Group(rec *codec.Group, wallMs int64, newest uint64) bool {
	if rec.Op != codec.OpDelete {
		return r.setGroup(rec.Op, rec.ID, rec.Name, oldRules(&rec.Rules), 0, wallMs, newest)
	}
	slot, known := r.groupIDs[rec.ID]
	if !known || r.groups.At(slot).live != 0 {
		r.violate("deletion of group %d", rec.ID)
		return false
	}
	r.forgetEndedOf(slot)
	delete(r.groupNames, r.groups.At(slot).name.String())
	delete(r.groupIDs, rec.ID)
	delete(r.shared, rec.ID)
	r.groups.Free(slot)
	return true
}

// GroupRules applies a GROUP_RULES record. wallMs is the record's wall clock, and newest is the newest fencing token.
// It returns an error if the record has an unknown rule or a value that is out of range.
func (r *Registry) GroupRules(rec *codec.GroupRules, wallMs int64, newest uint64) error {
	rules, inForce, err := readRules(rec.Rules)
	if err == nil {
		r.setGroup(rec.Op, rec.ID, rec.Name, rules, inForce, wallMs, newest)
	}
	return err
}

// setGroup creates a group or changes its rules. It returns false if the record's precondition does not hold.
func (r *Registry) setGroup(op codec.Op, id uint32, name []byte, rules protocol.GroupRules, inForce protocol.RuleSet, wallMs int64, newest uint64) bool {
	slot, known := r.groupIDs[id]
	switch op {
	case codec.OpCreate:
		if _, taken := r.groupNames[string(name)]; taken || id != r.nextGroup {
			r.violate("group %d %q was created twice, or has an unexpected id", id, name)
			return false
		}
		r.nextGroup++
		slot = r.groups.Alloc()
		g := r.groups.Mut(slot)
		*g = group{id: id, idleMs: wallMs, name: newText(name)}
		g.rules.set(rules, inForce)
		r.linkGroup(slot)
	case codec.OpUpdate:
		if !known {
			r.violate("update of group %d", id)
			return false
		}
		g := r.groups.Mut(slot)
		total := g.rules.MaxTotalMs
		g.rules.set(rules, inForce)
		g.rules.rememberTotal(total, newest)
		r.shared[id].stalledMs.Store(g.rules.StalledMs)
	default:
		r.violate("group operation %d", op)
		return false
	}
	return true
}

// linkGroup adds the group in slot to the lookup maps, and creates its sharedGroup.
func (r *Registry) linkGroup(slot uint32) {
	g := r.groups.At(slot)
	r.groupNames[g.name.String()] = slot
	r.groupIDs[g.id] = slot
	r.shared[g.id] = &sharedGroup{name: g.name.String()}
	r.shared[g.id].version.Store(g.version)
	r.shared[g.id].stalledMs.Store(g.rules.StalledMs)
}

func (r *Registry) bumpVersion(slot uint32) {
	g := r.groups.Mut(slot)
	g.version++
	r.shared[g.id].version.Store(g.version)
}

// Assigned increases the version of a group whose queues were reassigned.
func (r *Registry) Assigned(group uint32) {
	if slot, ok := r.groupIDs[group]; ok {
		r.bumpVersion(slot)
	}
}

// StartSession applies a SESSION_START record. stampMs is the record's lease clock.
func (r *Registry) StartSession(rec *codec.SessionStart, stampMs int64) {
	slot, known := r.groupIDs[rec.Group]
	key := consumerKey{rec.Group, string(rec.ConsumerID)}
	if _, alive := r.consumers[key]; !known || alive || rec.Session <= r.lastID {
		r.violate("session %d of group %d, consumer %q", rec.Session, rec.Group, rec.ConsumerID)
		return
	}
	r.lastID = rec.Session
	i := r.sessions.Alloc()
	*r.sessions.Mut(i) = session{
		id: rec.Session, group: slot, nonce: rec.Nonce,
		heartbeatMs: r.groups.At(slot).rules.HeartbeatMs, timeoutMs: r.groups.At(slot).rules.SessionTimeoutMs,
		consumer: newText(rec.ConsumerID), info: newText(rec.ClientInfo),
	}
	r.joinGroup(i)
	g := r.groups.Mut(slot)
	g.live++
	g.idleMs = 0
	r.bumpVersion(slot)
	r.linkSession(i, stampMs)
	r.liveBySlot[i].SinceMs = stampMs
}

// Owner applies a SESSION_OWNER record.
func (r *Registry) Owner(rec *codec.SessionOwner) {
	i, known := r.slotOf(rec.Session)
	if !known || r.sessions.At(i).owner != 0 {
		r.violate("user %d owns session %d", rec.User, rec.Session)
		return
	}
	r.sessions.Mut(i).owner = rec.User
	if int(i) < len(r.liveBySlot) && r.liveBySlot[i] != nil { // a snapshot also has owners of ended sessions
		r.liveBySlot[i].owner.Store(rec.User)
	}
}

// linkSession creates the Live of the session in slot i, adds it to the lookup tables, and starts its timer. seenMs is
// the session's last sign of life.
func (r *Registry) linkSession(i uint32, seenMs int64) {
	s := r.sessions.At(i)
	group := r.groups.At(s.group).id
	r.consumers[consumerKey{group, s.consumer.String()}] = i
	l := &Live{ID: s.id, Group: group, Slot: i, group: r.shared[group], intervalMs: int64(s.heartbeatMs), timeoutMs: int64(s.timeoutMs)}
	l.owner.Store(s.owner)
	l.lastSeenMs.Store(seenMs)
	l.slowMs = &r.slowMs
	l.Excuse(r.SlowMs())
	r.live.add(l)
	for len(r.liveBySlot) <= int(i) {
		r.liveBySlot = append(r.liveBySlot, nil)
	}
	r.liveBySlot[i] = l
	r.startTimer(l, seenMs)
}

// HoldAnew restarts the hold period, during which retention keeps the messages of a group without sessions, at the wall
// clock wallMs. It does nothing if the group has a live session.
func (r *Registry) HoldAnew(id uint32, wallMs int64) {
	if slot, ok := r.groupIDs[id]; ok && r.groups.At(slot).live == 0 {
		r.groups.Mut(slot).idleMs = wallMs
	}
}

// EndSession applies a SESSION_END record, given its lease clock and wall clock. It returns the session's slot, so that
// the caller can end the session's leases in the lease table. ok is false if the session is unknown or has ended.
func (r *Registry) EndSession(rec *codec.SessionEnd, stampMs, wallMs int64) (slot uint32, ok bool) {
	i, known := r.slotOf(rec.Session)
	if !known || r.sessions.At(i).ended {
		r.violate("end of session %d", rec.Session)
		return 0, false
	}
	s := r.sessions.Mut(i)
	s.ended, s.cause, s.endedMs = true, rec.Cause, stampMs
	g := r.groups.Mut(s.group)
	if g.live--; g.live == 0 {
		g.idleMs = wallMs
	}
	delete(r.consumers, consumerKey{g.id, s.consumer.String()})
	r.bumpVersion(s.group)
	if l := r.liveBySlot[i]; l != nil {
		l.close()
		r.live.remove(l)
		r.liveBySlot[i] = nil
		r.unbind(l)
	}
	r.wheel.Cancel(i)
	r.rememberEnded(i)
	return i, true
}

// rememberEnded appends the session in slot i to the list of ended sessions, and drops the oldest if the list is full.
func (r *Registry) rememberEnded(i uint32) {
	if r.endedTail != 0 {
		r.sessions.Mut(r.endedTail).nextEnded = i
	} else {
		r.endedHead = i
	}
	s := r.sessions.Mut(i)
	s.prevEnded = r.endedTail
	r.ended[s.id] = i
	r.endedTail = i
	if r.endedCount++; r.endedCount > maxEnded {
		r.forgetEnded(r.endedHead)
	}
}

// forgetEnded removes the ended session in slot i from the registry.
func (r *Registry) forgetEnded(i uint32) {
	s := r.sessions.At(i)
	if s.prevEnded != 0 {
		r.sessions.Mut(s.prevEnded).nextEnded = s.nextEnded
	} else {
		r.endedHead = s.nextEnded
	}
	if s.nextEnded != 0 {
		r.sessions.Mut(s.nextEnded).prevEnded = s.prevEnded
	} else {
		r.endedTail = s.prevEnded
	}
	r.endedCount--
	r.leaveGroup(i)
	delete(r.ended, s.id)
	r.sessions.Free(i)
}

// forgetEndedOf removes the ended sessions of a group that is being deleted. The group must have no live session.
func (r *Registry) forgetEndedOf(groupSlot uint32) {
	for r.groups.At(groupSlot).first != 0 {
		r.forgetEnded(r.groups.At(groupSlot).first)
	}
}

// joinGroup appends the session in slot i to its group's list of sessions.
func (r *Registry) joinGroup(i uint32) {
	s := r.sessions.Mut(i)
	g := r.groups.Mut(s.group)
	if s.prevInGroup = g.last; s.prevInGroup != 0 {
		r.sessions.Mut(s.prevInGroup).nextInGroup = i
	} else {
		g.first = i
	}
	g.last = i
	r.nameBytes += s.nameBytes()
}

func (r *Registry) leaveGroup(i uint32) {
	s := r.sessions.At(i)
	r.nameBytes -= s.nameBytes()
	g := r.groups.Mut(s.group)
	if s.prevInGroup != 0 {
		r.sessions.Mut(s.prevInGroup).nextInGroup = s.nextInGroup
	} else {
		g.first = s.nextInGroup
	}
	if s.nextInGroup != 0 {
		r.sessions.Mut(s.nextInGroup).prevInGroup = s.prevInGroup
	} else {
		g.last = s.prevInGroup
	}
}
