package lease

import (
	"math"

	"github.com/leasemq/leasemq/codec"
)

// GrantByKey applies a GRANT_BY_KEY record of the session in the slot holder.
func (t *Table) GrantByKey(r *codec.GrantByKey, epoch uint32, stampMs int64, holder uint32) {
	keys := r.Keys
	t.grantedMs = max(t.grantedMs, stampMs)
	t.grant(&r.Grant, epoch, stampMs, holder, r.AtMs, func(g *granting, ci uint32, run *codec.GrantRun) {
		g.refundable = g.token
		if !run.Kind.HasKeys() {
			t.grantRun(g, ci, run)
			return
		}
		if len(keys) < int(run.Count) {
			t.violate("%d keys for %d messages from offset %d on", len(keys), run.Count, run.Offset)
			return
		}
		t.grantKeyed(g, ci, run, keys[:run.Count])
		keys = keys[run.Count:]
	})
	t.forgetIdle()
}

// grantKeyed applies a run of messages with their keys.
func (t *Table) grantKeyed(g *granting, ci uint32, run *codec.GrantRun, keys []uint64) {
	c := t.cursors.Mut(ci)
	switch run.Kind {
	case codec.RunParked:
		if run.Offset != c.next || c.ahead > 0 && t.anyKnown(ci, c, run) {
			t.violate("messages are parked from offset %d on, the cursor is at %d", run.Offset, c.next)
			return
		}
		for k, key := range keys {
			c.next++
			t.park(ci, run.Offset+uint64(k), key)
		}
		return
	case codec.RunUnparked:
		for k := range keys {
			if i := t.takeParked(ci, c, run.Offset+uint64(k)); i != 0 {
				t.lend(g, c, i)
			} else {
				t.violate("grant of offset %d, which is not parked", run.Offset+uint64(k))
			}
		}
		return
	case codec.RunNew, codec.RunAgain:
		t.grantRun(g, ci, run)
	}
	for k, key := range keys {
		i := t.index.get(ci, &c.tree, run.Offset+uint64(k))
		if key == 0 || i == 0 || t.lineOf(i) != 0 {
			continue
		}
		t.join(i, key)
		if l := t.lineOf(i); t.entries.At(i).state == leased {
			t.noteStart(t.lines.At(l).key, g.startMs, g.refundable)
			t.reopen(t.lines.At(l).key)
		}
	}
}

// OpenQueues calls visit with the queues of a subscription that have open keys.
func (t *Table) OpenQueues(slot uint32, visit func(queue uint16)) {
	for q, ci := range t.queues[slot] {
		if lane := t.cursors.At(ci).lane; lane != 0 && t.lanes.At(lane).open != 0 {
			visit(uint16(q))
		}
	}
}

// OpenKey is a key of a queue that has messages to give, and room for them.
type OpenKey struct {
	Key  uint64 // its hash
	Room int    // how many more of its messages may start now
	line uint32
}

// EachOpen calls visit with those of a queue, the one that has waited for longest at the beginning, until it returns
// false. nowMs is the lease clock, read finely.
func (t *Table) EachOpen(slot uint32, queue uint16, nowMs int64, visit func(OpenKey) bool) {
	c := t.cursors.At(t.queues[slot][queue])
	if c.lane == 0 {
		return
	}
	for l := t.lanes.At(c.lane).open; l != 0; l = t.lines.At(l).openAfter {
		k := t.lines.At(l).key
		if room, _ := t.room(k, nowMs); room > 0 && !visit(OpenKey{t.keys.rows.At(k).hash, int(min(room, 1<<30)), l}) {
			return
		}
	}
}

// EachOfKey calls visit with the messages of an open key in its queue, in the order in which they are given out, until it
// returns false. onlyReturned: parked ones are left out, and in an ordered group what comes behind one.
func (t *Table) EachOfKey(k OpenKey, onlyReturned bool, visit func(offset uint64, parked bool) bool) {
	x := t.lines.At(k.line)
	g := t.keyed[t.keys.rows.At(x.key).group]
	ordered := g != nil && g.Ordered
	i := x.returned.head
	returnedBelow := func(end uint64) bool {
		for ; i != 0 && t.entries.At(i).offset < end; i = t.entries.At(i).next {
			if !visit(t.entries.At(i).offset, false) {
				return false
			}
		}
		return true
	}
	if !ordered && (onlyReturned || !x.parkedFirst) && (!returnedBelow(math.MaxUint64) || onlyReturned) {
		return
	}
	lane := t.lanes.At(t.cursors.At(x.cursor).lane)
	for offset, more := x.head, x.parked > 0; more; offset, more = following(&t.index, t.far, x.cursor, lane, offset) {
		if !t.isParked(x.cursor, offset) {
			continue
		}
		if ordered && !returnedBelow(offset) || onlyReturned || !visit(offset, true) {
			return
		}
	}
	returnedBelow(math.MaxUint64)
}

// FirstOfOpen is the next message of the open key of a queue that has waited for longest.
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

// EachForKey calls visit with messages that wait for their keys, until it returns false: those that came back, by key,
// then those that were never given out, by offset.
func (t *Table) EachForKey(slot uint32, queue uint16, visit func(offset uint64) bool) {
	c := t.cursors.At(t.queues[slot][queue])
	if c.lane == 0 {
		return
	}
	for l := t.lanes.At(c.lane).lines; l != 0; l = t.lines.At(l).after {
		for i := t.lines.At(l).returned.head; i != 0; i = t.entries.At(i).next {
			if !visit(t.entries.At(i).offset) {
				return
			}
		}
	}
	t.index.walk(&t.lanes.At(c.lane).of, func(offset uint64, _ uint32) bool { return visit(offset) })
}

// KeyRoom is how many new messages of a key may be given out from the position of a queue on; 0: the next one has to be
// parked, also because others of the key are there before it. A message without a key has room.
func (t *Table) KeyRoom(slot uint32, queue uint16, hash uint64, nowMs int64) int {
	group := t.subs.At(slot).group
	g := t.keyed[group]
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
		return int(min(limit.Running, startsAt(0, nowMs, limit.PerSecond), 1<<30))
	}
	ci := t.queues[slot][queue]
	for l := t.keys.rows.At(k).lines; l != 0; l = t.lines.At(l).ofKey {
		if t.lines.At(l).cursor == ci && t.lines.At(l).hasMore() {
			return 0
		}
	}
	room, _ := t.room(k, nowMs)
	return int(min(room, 1<<30))
}

// HasKey tells whether a message that came back is known with its key.
func (t *Table) HasKey(slot uint32, queue uint16, offset uint64) bool {
	i, e := t.lookup(slot, queue, offset)
	return e != nil && t.lineOf(i) != 0
}

// mayGoOn tells whether the message e may be given back to who held it, whatever its key may start.
func (t *Table) mayGoOn(slot uint32, queue uint16, e *entry) bool {
	g := t.keyed[t.subs.At(slot).group]
	if g == nil {
		return true
	}
	i, _ := t.lookup(slot, queue, e.offset)
	if i == 0 {
		return true
	}
	l := t.lineOf(i)
	if l == 0 {
		return e.state != dead // its key may have gone on without it
	}
	return t.mayRun(l)
}

// mayRun tells whether another message may run for the key of a line, whatever waits for it.
func (t *Table) mayRun(l uint32) bool {
	key := t.keys.rows.At(t.lines.At(l).key)
	return t.KeyMayRun(key.group, key.hash)
}
