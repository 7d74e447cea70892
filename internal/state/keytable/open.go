package keytable

import "math"

// This file has the queries with which a pop finds the keys that may start, and their messages.

// OpenQueues calls visit for each queue of a subscription in which some key can deliver a message.
func (t *Table) OpenQueues(slot uint32, visit func(queue uint16)) {
	for q, ci := range t.cursorsOf(slot) {
		if ci != 0 && t.cursors.At(ci).firstOpen != 0 {
			visit(uint16(q))
		}
	}
}

// OpenKey is a key that has messages to deliver in one queue and may start at least one of them.
type OpenKey struct {
	Key   uint64 // hash of the key
	Room  int    // how many of its messages may start now
	Queue uint16
	// Overtaken counts the starts that the key has given to a higher priority while these messages waited. The broker
	// maintains it with SetOvertaken. It is derived, so a restart resets it.
	Overtaken uint8
	// Leased is the number of the key's leased messages in a fair group, and otherwise 0.
	Leased int
	// Waited orders the open keys of all queues: the key with the greatest value has waited longest for its turn.
	Waited int
	// HasReturned reports whether some of its messages were delivered before.
	HasReturned bool
	keyQueue    uint32
}

// openKey describes keyQueue l, whose key may start room messages.
func (t *Table) openKey(l, room uint32) OpenKey {
	x := t.keyQueues.At(l)
	return OpenKey{
		Key: t.keys.Rows.At(x.key).hash, Room: int(min(room, 1<<30)), Queue: t.cursors.At(x.cursor).queue,
		Overtaken: x.overtaken, Leased: int(x.rank), Waited: t.waited(x), HasReturned: x.ready.count > 0, keyQueue: l,
	}
}

// AppendQueuesOfKey appends to list an OpenKey for each queue of a subscription in which a key has messages to deliver.
// It appends nothing if the key may not start a message at nowMs, the fine reading of the lease clock.
func (t *Table) AppendQueuesOfKey(list []OpenKey, slot uint32, hash uint64, nowMs int64) []OpenKey {
	if t.cursorsOf(slot) == nil {
		return list
	}
	k := t.keys.Find(t.subs[slot].group, hash)
	if k == 0 {
		return list
	}
	room, _ := t.roomOfKey(k, nowMs)
	for l := t.keys.Rows.At(k).firstQueue; l != 0 && room > 0; l = t.keyQueues.At(l).nextOfKey {
		if x := t.keyQueues.At(l); x.hasMessages() && t.cursors.At(x.cursor).sub == slot {
			list = append(list, t.openKey(l, room))
		}
	}
	return list
}

// SetOvertaken sets the value that later calls report in k.Overtaken.
func (t *Table) SetOvertaken(k OpenKey, starts uint8) { t.keyQueues.Mut(k.keyQueue).overtaken = starts }

// EachOpen calls visit for each open key of a queue, in the order of NextOpen, until visit returns false. nowMs is the
// fine reading of the lease clock.
func (t *Table) EachOpen(slot uint32, queue uint16, nowMs int64, visit func(OpenKey) bool) {
	for k, ok := t.NextOpen(slot, OpenKey{Queue: queue}, nowMs); ok && visit(k); {
		k, ok = t.NextOpen(slot, k, nowMs)
	}
}

// NextOpen returns the open key that follows after in its queue, or the first one if after has only its Queue set. The
// keys are sorted by Leased, and equal ones take turns. ok is false at the end.
func (t *Table) NextOpen(slot uint32, after OpenKey, nowMs int64) (k OpenKey, ok bool) {
	var l uint32
	if after.keyQueue != 0 {
		l = t.keyQueues.At(after.keyQueue).nextOpen
	} else if ci := t.cursorOf(slot, after.Queue); ci != 0 {
		l = t.cursors.At(ci).firstOpen
	}
	for ; l != 0; l = t.keyQueues.At(l).nextOpen {
		if room, _ := t.roomOfKey(t.keyQueues.At(l).key, nowMs); room > 0 {
			return t.openKey(l, room), true
		}
	}
	return k, false
}

// EachOfKey calls visit for the messages that an open key has in its queue, in delivery order, until visit returns
// false. blocked is true for a message that has never been delivered. If onlyReady is set, EachOfKey omits those
// messages, and in an ordered group it stops at the first of them.
func (t *Table) EachOfKey(k OpenKey, onlyReady bool, visit func(offset uint64, blocked bool) bool) {
	x := t.keyQueues.At(k.keyQueue)
	g := t.keyedGroups[t.keys.Rows.At(x.key).group]
	ordered := g != nil && g.Ordered && k.Key != NoKey // a group that was fair may still have such a key queue
	i := x.ready.head
	visitReadyBelow := func(end uint64) bool {
		for i != 0 {
			offset, _, next := t.links.At(i)
			if offset >= end {
				break
			}
			if !visit(offset, false) {
				return false
			}
			i = next
		}
		return true
	}
	if !ordered && (onlyReady || !x.blockedFirst) && (!visitReadyBelow(math.MaxUint64) || onlyReady) {
		return
	}
	keys := t.cursors.At(x.cursor)
	for offset, more := x.head, x.blocked > 0; more; offset,
		more = t.nextInChain(x.cursor, keys, offset) {
		if !t.IsBlocked(x.cursor, offset) {
			continue
		}
		if ordered && !visitReadyBelow(offset) || onlyReady || !visit(offset, true) {
			return
		}
	}
	visitReadyBelow(math.MaxUint64)
}

// FirstOfOpen returns the offset of the next message of the first open key of a queue. ok is false if no key is open.
func (t *Table) FirstOfOpen(slot uint32, queue uint16) (first uint64, ok bool) {
	t.EachOpen(slot, queue, t.owner.NowMs(), func(k OpenKey) bool {
		t.EachOfKey(k, false, func(offset uint64, _ bool) bool {
			first, ok = offset, true
			return false
		})
		return false
	})
	return first, ok
}

// IsNext reports whether the message at an offset is the one that key queue l delivers next.
func (t *Table) IsNext(l uint32, offset uint64) (isNext bool) {
	t.EachOfKey(OpenKey{keyQueue: l}, false, func(first uint64, _ bool) bool {
		isNext = first == offset
		return false
	})
	return isNext
}

// IsHeldBack reports whether a ready or blocked message of key queue l waits for its key. The next messages of an open
// key count as ready as far as the key has room. In a fair group, all of them do.
func (t *Table) IsHeldBack(l uint32, offset uint64) (waits bool) {
	room := t.readyIn(l)
	if room == 0 || room == t.keyQueues.At(l).messages() {
		return room == 0
	}
	t.EachOfKey(OpenKey{keyQueue: l}, false, func(next uint64, _ bool) bool {
		waits, room = next != offset, room-min(room, 1)
		return waits && room > 0
	})
	return waits
}

// HeldBackSteps returns how many messages IsHeldBack visits at most for a message of key queue l.
func (t *Table) HeldBackSteps(l uint32) int {
	if room := t.readyIn(l); room < t.keyQueues.At(l).messages() {
		return int(room)
	}
	return 0
}

// EachForKey calls visit for the messages of a queue that wait for their keys, until visit returns false. It first
// visits the requeued messages that are due, key by key, and then those never delivered, in offset order.
func (t *Table) EachForKey(slot uint32, queue uint16, visit func(offset uint64) bool) {
	ci := t.cursorOf(slot, queue)
	if ci == 0 {
		return
	}
	for l := t.cursors.At(ci).firstQueue; l != 0; l = t.keyQueues.At(l).next {
		for i := t.keyQueues.At(l).ready.head; i != 0; i = t.nextReady(i) {
			if !visit(t.offsetOf(i)) {
				return
			}
		}
	}
	t.index.Walk(&t.cursors.At(ci).blocked, func(offset uint64, _ uint32) bool { return visit(offset) })
}

// KeyRoom returns how many new messages of a key may be delivered from the cursor of a queue at nowMs. A result of 0
// means that the next one must be blocked, either by a limit or because earlier messages of the key are waiting. A
// message without a key (hash 0) is never limited.
func (t *Table) KeyRoom(slot uint32, queue uint16, hash uint64, nowMs int64) int {
	ci := t.cursorOf(slot, queue)
	if ci == 0 {
		return 1 << 30
	}
	group := t.subs[slot].group
	g := t.keyedGroups[group]
	if g == nil || hash == 0 {
		return 1 << 30
	}
	k := t.keys.Find(group, hash)
	if k == 0 {
		limit := g.limitOf(hash)
		if g.Ordered {
			limit.Running = min(limit.Running, 1)
		}
		limit.Running -= min(limit.Running, t.holds.perKey[groupKey{group, hash}])
		limit.Running = min(limit.Running, t.BudgetRoomOfKey(group, hash, nowMs))
		return int(min(limit.Running, t.paceOf(group, hash, limit.Rate, 0).room(nowMs), 1<<30))
	}
	for l := t.keys.Rows.At(k).firstQueue; l != 0; l = t.keyQueues.At(l).nextOfKey {
		if t.keyQueues.At(l).cursor == ci && t.keyQueues.At(l).hasMessages() {
			return 0
		}
	}
	room, _ := t.roomOfKey(k, nowMs)
	return int(min(room, 1<<30))
}
