package heartbeat

import (
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// Group applies a GROUP record; newest is the newest fencing token. It is false when the record does not fit the state.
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
	delete(r.words, rec.ID)
	r.groups.Free(slot)
	return true
}

// GroupRules applies a GROUP_RULES record; newest is the newest fencing token.
func (r *Registry) GroupRules(rec *codec.GroupRules, wallMs int64, newest uint64) error {
	rules, inForce, err := readRules(rec.Rules)
	if err == nil {
		r.setGroup(rec.Op, rec.ID, rec.Name, rules, inForce, wallMs, newest)
	}
	return err
}

// setGroup makes a group or changes its rules.
func (r *Registry) setGroup(op codec.Op, id uint32, name []byte, rules protocol.GroupRules, inForce protocol.RuleSet, wallMs int64, newest uint64) bool {
	slot, known := r.groupIDs[id]
	switch op {
	case codec.OpCreate:
		if _, taken := r.groupNames[string(name)]; taken || id != r.nextGroup {
			r.violate("group %d %q made again", id, name)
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
		g.rules.replaceTotal(total, newest)
		r.words[id].stalledMs.Store(g.rules.StalledMs)
	default:
		r.violate("group operation %d", op)
		return false
	}
	return true
}

// linkGroup makes the derived parts of a group.
func (r *Registry) linkGroup(slot uint32) {
	g := r.groups.At(slot)
	r.groupNames[g.name.String()] = slot
	r.groupIDs[g.id] = slot
	r.words[g.id] = &groupWords{name: g.name.String()}
	r.words[g.id].version.Store(g.version)
	r.words[g.id].stalledMs.Store(g.rules.StalledMs)
}

func (r *Registry) bumpVersion(slot uint32) {
	g := r.groups.Mut(slot)
	g.version++
	r.words[g.id].version.Store(g.version)
}

// Assigned notes that queues of a group were shared out anew.
func (r *Registry) Assigned(group uint32) {
	if slot, ok := r.groupIDs[group]; ok {
		r.bumpVersion(slot)
	}
}

// StartSession applies a SESSION_START record.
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
	r.link(i, stampMs)
	r.lives[i].SinceMs = stampMs
}

// Owner applies a SESSION_OWNER record.
func (r *Registry) Owner(rec *codec.SessionOwner) {
	i, known := r.slotOf(rec.Session)
	if !known || r.sessions.At(i).owner != 0 {
		r.violate("user %d owns session %d", rec.User, rec.Session)
		return
	}
	r.sessions.Mut(i).owner = rec.User
	if int(i) < len(r.lives) && r.lives[i] != nil { // else a snapshot tells of a session that has ended
		r.lives[i].owner.Store(rec.User)
	}
}

// link makes the derived parts of a live session.
func (r *Registry) link(i uint32, seenMs int64) {
	s := r.sessions.At(i)
	group := r.groups.At(s.group).id
	r.consumers[consumerKey{group, s.consumer.String()}] = i
	l := &Live{ID: s.id, Group: group, Slot: i, group: r.words[group], intervalMs: int64(s.heartbeatMs), timeoutMs: int64(s.timeoutMs)}
	l.owner.Store(s.owner)
	l.word.Store(seenMs)
	r.live.add(l)
	for len(r.lives) <= int(i) {
		r.lives = append(r.lives, nil)
	}
	r.lives[i] = l
	r.watch(l, seenMs)
}

// HoldAnew has a group without a session hold its data as if its last one had ended at wallMs.
func (r *Registry) HoldAnew(id uint32, wallMs int64) {
	if slot, ok := r.groupIDs[id]; ok && r.groups.At(slot).live == 0 {
		r.groups.Mut(slot).idleMs = wallMs
	}
}

// EndSession applies a SESSION_END record to the session itself; its leases are the lease table's.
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
	if l := r.lives[i]; l != nil {
		l.close()
		r.live.remove(l)
		r.lives[i] = nil
		r.release(l)
	}
	r.wheel.Cancel(i)
	r.rememberEnded(i)
	return i, true
}

func (r *Registry) rememberEnded(i uint32) {
	if r.endedTail != 0 {
		r.sessions.Mut(r.endedTail).next = i
	} else {
		r.endedHead = i
	}
	s := r.sessions.Mut(i)
	s.previous = r.endedTail
	r.ended[s.id] = i
	r.endedTail = i
	if r.endedCount++; r.endedCount > endedMemory {
		r.forget(r.endedHead)
	}
}

// forget takes an ended session out of the memory.
func (r *Registry) forget(i uint32) {
	s := r.sessions.At(i)
	if s.previous != 0 {
		r.sessions.Mut(s.previous).next = s.next
	} else {
		r.endedHead = s.next
	}
	if s.next != 0 {
		r.sessions.Mut(s.next).previous = s.previous
	} else {
		r.endedTail = s.previous
	}
	r.endedCount--
	r.leaveGroup(i)
	delete(r.ended, s.id)
	r.sessions.Free(i)
}

// forgetEndedOf takes the ended sessions of a group that goes out of the memory.
func (r *Registry) forgetEndedOf(groupSlot uint32) {
	for r.groups.At(groupSlot).first != 0 {
		r.forget(r.groups.At(groupSlot).first)
	}
}

// joinGroup lists a new session with its group.
func (r *Registry) joinGroup(i uint32) {
	s := r.sessions.Mut(i)
	g := r.groups.Mut(s.group)
	if s.before = g.last; s.before != 0 {
		r.sessions.Mut(s.before).after = i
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
	if s.before != 0 {
		r.sessions.Mut(s.before).after = s.after
	} else {
		g.first = s.after
	}
	if s.after != 0 {
		r.sessions.Mut(s.after).before = s.before
	} else {
		g.last = s.before
	}
}
