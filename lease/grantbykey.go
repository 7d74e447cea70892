package lease

import (
	"math"

	"github.com/leasemq/leasemq/codec"
)

// forgottenPerGrant is how many idle keys a grant removes beyond those that it can add. Advance removes the rest.
const forgottenPerGrant = 256

// GrantByKey applies a GRANT_BY_KEY record, which leases messages to the session in the slot holder, blocks others, and
// records the keys of both.
func (t *Table) GrantByKey(r *codec.GrantByKey, epoch uint32, stampMs int64, holder uint32) {
	keys := r.Keys
	t.grantedMs = max(t.grantedMs, stampMs)
	t.grant(&r.Grant, epoch, stampMs, holder, r.AtMs, func(g *grantBatch, ci uint32, run *codec.GrantRun) {
		g.refundable = g.token
		if !run.Kind.HasKeys() {
			t.grantRun(g, ci, run)
			return
		}
		if len(keys) < int(run.Count) {
			t.violate("the grant has only %d keys left for %d messages at offset %d", len(keys), run.Count, run.Offset)
			return
		}
		t.grantKeyed(g, ci, run, keys[:run.Count])
		keys = keys[run.Count:]
	})
	t.forgetIdleKeys(stampMs, len(r.Keys)+forgottenPerGrant)
}

// grantKeyed applies one run of a GRANT_BY_KEY record. keys has the key hash of each message in the run.
func (t *Table) grantKeyed(g *grantBatch, ci uint32, run *codec.GrantRun, keys []uint64) {
	c := t.cursors.Mut(ci)
	switch run.Kind {
	case codec.RunParked:
		if run.Offset != c.next || c.ahead > 0 && t.anyKnown(ci, c, run) {
			t.violate("blocked run at offset %d overlaps an entry or does not begin at the cursor, which is at %d",
				run.Offset, c.next)
			return
		}
		for k, key := range keys {
			c.next++
			t.block(ci, run.Offset+uint64(k), key)
		}
		return
	case codec.RunUnparked:
		for k := range keys {
			if i := t.takeBlocked(ci, c, run.Offset+uint64(k)); i != 0 {
				t.startLease(g, c, i)
			} else {
				t.violate("grant of offset %d, which is not blocked", run.Offset+uint64(k))
			}
		}
		return
	case codec.RunNew, codec.RunAgain:
		t.grantRun(g, ci, run)
	}
	for k, key := range keys {
		i := t.index.Get(ci, &c.entries, run.Offset+uint64(k))
		if key == 0 || i == 0 || t.keyQueueOf(i) != 0 {
			continue
		}
		t.joinKey(i, key)
		if l := t.keyQueueOf(i); t.entries.At(i).state == leased {
			t.countKeyStart(t.keyQueues.At(l).key, g.startMs, g.refundable)
			t.refreshKey(t.keyQueues.At(l).key)
		}
	}
}

// OpenQueues calls visit for each queue of a subscription in which some key can deliver a message.
func (t *Table) OpenQueues(slot uint32, visit func(queue uint16)) {
	for q, ci := range t.queues[slot] {
		if keys := t.cursors.At(ci).keys; keys != 0 && t.cursorKeys.At(keys).firstOpen != 0 {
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
		Key: t.keys.rows.At(x.key).hash, Room: int(min(room, 1<<30)), Queue: t.cursors.At(x.cursor).queue,
		Overtaken: x.overtaken, Leased: int(x.rank), Waited: t.waited(x), HasReturned: x.ready.count > 0, keyQueue: l,
	}
}

// AppendQueuesOfKey appends to list an OpenKey for each queue of a subscription in which a key has messages to deliver.
// It appends nothing if the key may not start a message at nowMs, the fine reading of the lease clock.
func (t *Table) AppendQueuesOfKey(list []OpenKey, slot uint32, hash uint64, nowMs int64) []OpenKey {
	k := t.keys.find(t.subs.At(slot).group, hash)
	if k == 0 {
		return list
	}
	room, _ := t.roomOfKey(k, nowMs)
	for l := t.keys.rows.At(k).firstQueue; l != 0 && room > 0; l = t.keyQueues.At(l).nextOfKey {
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
	} else if c := t.cursors.At(t.queues[slot][after.Queue]); c.keys != 0 {
		l = t.cursorKeys.At(c.keys).firstOpen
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
	g := t.keyedGroups[t.keys.rows.At(x.key).group]
	ordered := g != nil && g.Ordered && k.Key != NoKey // a group that was fair may still have such a key queue
	i := x.ready.head
	visitReadyBelow := func(end uint64) bool {
		for ; i != 0 && t.entries.At(i).offset < end; i = t.entries.At(i).next {
			if !visit(t.entries.At(i).offset, false) {
				return false
			}
		}
		return true
	}
	if !ordered && (onlyReady || !x.blockedFirst) && (!visitReadyBelow(math.MaxUint64) || onlyReady) {
		return
	}
	keys := t.cursorKeys.At(t.cursors.At(x.cursor).keys)
	for offset, more := x.head, x.blocked > 0; more; offset,
		more = nextInChain(&t.index, t.farLinks, x.cursor, keys, offset) {
		if !t.isBlocked(x.cursor, offset) {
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
	t.EachOpen(slot, queue, t.wheel.Now(), func(k OpenKey) bool {
		t.EachOfKey(k, false, func(offset uint64, _ bool) bool {
			first, ok = offset, true
			return false
		})
		return false
	})
	return first, ok
}

// WaitsForKey reports whether a message is due, but held back by its key. The next messages of an open key count as
// ready as far as the key has room. In a fair group, all of them do.
func (t *Table) WaitsForKey(slot uint32, queue uint16, offset uint64) (waits bool) {
	l := t.blockedIn(t.queues[slot][queue], offset)
	if i, e := t.lookup(slot, queue, offset); e != nil && e.state == requeued && e.ready {
		l = t.keyQueueOf(i)
	}
	if l == 0 {
		return false
	}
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

// EachForKey calls visit for the messages of a queue that wait for their keys, until visit returns false. It first
// visits the requeued messages that are due, key by key, and then those never delivered, in offset order.
func (t *Table) EachForKey(slot uint32, queue uint16, visit func(offset uint64) bool) {
	c := t.cursors.At(t.queues[slot][queue])
	if c.keys == 0 {
		return
	}
	for l := t.cursorKeys.At(c.keys).firstQueue; l != 0; l = t.keyQueues.At(l).next {
		for i := t.keyQueues.At(l).ready.head; i != 0; i = t.entries.At(i).next {
			if !visit(t.entries.At(i).offset) {
				return
			}
		}
	}
	t.index.Walk(&t.cursorKeys.At(c.keys).blocked, func(offset uint64, _ uint32) bool { return visit(offset) })
}

// KeyRoom returns how many new messages of a key may be delivered from the cursor of a queue at nowMs. A result of 0
// means that the next one must be blocked, either by a limit or because earlier messages of the key are waiting. A
// message without a key (hash 0) is never limited.
func (t *Table) KeyRoom(slot uint32, queue uint16, hash uint64, nowMs int64) int {
	group := t.subs.At(slot).group
	g := t.keyedGroups[group]
	if g == nil || hash == 0 {
		return 1 << 30
	}
	k := t.keys.find(group, hash)
	if k == 0 {
		limit := g.limitOf(hash)
		if g.Ordered {
			limit.Running = min(limit.Running, 1)
		}
		limit.Running -= min(limit.Running, t.holds.perKey[groupKey{group, hash}])
		return int(min(limit.Running, limit.startsAt(0, nowMs), 1<<30))
	}
	ci := t.queues[slot][queue]
	for l := t.keys.rows.At(k).firstQueue; l != 0; l = t.keyQueues.At(l).nextOfKey {
		if t.keyQueues.At(l).cursor == ci && t.keyQueues.At(l).hasMessages() {
			return 0
		}
	}
	room, _ := t.roomOfKey(k, nowMs)
	return int(min(room, 1<<30))
}

// HasKey reports whether a message has an entry whose key the table knows.
func (t *Table) HasKey(slot uint32, queue uint16, offset uint64) bool {
	i, e := t.lookup(slot, queue, offset)
	return e != nil && t.keyQueueOf(i) != 0
}

// keyAllowsReclaim reports whether the key of e lets the former holder reclaim the message. It ignores the key's rate.
func (t *Table) keyAllowsReclaim(slot uint32, queue uint16, e *entry) bool {
	g := t.keyedGroups[t.subs.At(slot).group]
	if g == nil {
		return true
	}
	i, _ := t.lookup(slot, queue, e.offset)
	if i == 0 {
		return true
	}
	l := t.keyQueueOf(i)
	if l == 0 {
		return e.state != dead // later messages of its key may have run since it died
	}
	return t.keyAllowsLease(l)
}

// keyAllowsLease reports whether the key of keyQueue l is below its limit on leased messages. It ignores the key's rate
// and its waiting messages.
func (t *Table) keyAllowsLease(l uint32) bool {
	key := t.keys.rows.At(t.keyQueues.At(l).key)
	return t.KeyMayRun(key.group, key.hash)
}
