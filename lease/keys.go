package lease

import (
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state/keytable"
)

// This file reports the changes of messages to Table.Keys, which decides what each key may start.
//
// The table does not know the key of a message that was granted before its group had key rules, or that was retried as
// a dead letter. Such a message joins a key queue when a pop reaches it and records its key.

// SetKeyRules replaces the key rules of a group. It must be called whenever the group's rules change. stampMs is the
// lease clock of that change.
func (t *Table) SetKeyRules(group uint32, rules keytable.Rules, stampMs int64) {
	if !t.Keys.WouldChange(group, rules) {
		return
	}
	for _, slot := range t.Subs.OfGroup(group) { // several messages of one key could otherwise wait for each other's order
		t.endAside(slot)
	}
	hadRules, wasOrdered := t.Keys.HasKeyRules(group), t.Keys.IsOrdered(group)
	t.Keys.SetRules(group, rules, stampMs)
	if rules.Ordered && !wasOrdered {
		t.FindYielding()
	}
	if !hadRules {
		t.trackKeys(group)
	}
}

// ApplyKeyLimit applies a KEY_LIMIT record, which sets or deletes the limit of one key, at stampMs on the lease clock.
// periodMs is 0 unless it is part of a KEY_RATE record.
func (t *Table) ApplyKeyLimit(r *codec.KeyLimit, periodMs uint32, stampMs int64) {
	hadRules := t.Keys.HasKeyRules(r.Group)
	t.Keys.ApplyLimit(r, periodMs, stampMs)
	if !hadRules && t.Keys.HasKeyRules(r.Group) {
		t.trackKeys(r.Group)
	}
}

// ApplyKeyOverride applies a KEY_OVERRIDE record, which replaces the limits and the pause of one key, at stampMs on the
// lease clock.
func (t *Table) ApplyKeyOverride(r *codec.KeyOverride, stampMs int64) {
	hadRules := t.Keys.HasKeyRules(r.Group)
	t.Keys.ApplyOverride(r, stampMs)
	if !hadRules && t.Keys.HasKeyRules(r.Group) {
		t.trackKeys(r.Group)
	}
}

// trackKeys makes all cursors of a group track keys.
func (t *Table) trackKeys(group uint32) {
	for _, slot := range t.Subs.OfGroup(group) {
		for _, ci := range t.queues[slot] {
			t.ensureCursorKeys(ci)
		}
	}
}

// ensureCursorKeys makes cursor ci track keys, and returns its index in Table.Keys.
func (t *Table) ensureCursorKeys(ci uint32) uint32 {
	if c := t.cursors.At(ci); c.keys == 0 {
		s := t.subs.At(c.sub)
		place := keytable.Place{Slot: c.sub, Sub: s.id, Group: s.group, Topic: s.topic, Queue: c.queue}
		t.cursors.Mut(ci).keys = t.Keys.AddCursor(place)
	}
	return t.cursors.At(ci).keys
}

// keyQueueOf returns the key queue to which entry i belongs, or 0 if there is none.
func (t *Table) keyQueueOf(i uint32) uint32 {
	e := t.entries.At(i)
	if keys := t.cursors.At(e.cursor).keys; keys != 0 {
		return t.Keys.QueueOf(keys, e.offset)
	}
	return 0
}

// keyState returns the state in which e counts against its key.
func (e *entry) keyState() keytable.State {
	switch e.state {
	case leased:
		return keytable.Leased
	case requeued:
		return keytable.Requeued
	case dead, published: // published occurs only while a snapshot is loaded
		return keytable.Dead
	}
	return 0
}

// joinKey adds the unfinished entry i to the key queue of the key with this hash, unless the entry already belongs to
// one.
func (t *Table) joinKey(i uint32, hash uint64) {
	e := t.entries.At(i)
	if t.keyQueueOf(i) != 0 {
		return
	}
	c := t.cursors.Mut(e.cursor)
	wasReady := e.state == requeued && e.ready
	if wasReady {
		t.leaveReady(c, i)
	}
	l := t.Keys.Join(t.ensureCursorKeys(e.cursor), e.offset, hash, e.keyState())
	if wasReady {
		t.makeReady(i)
		return
	}
	t.yieldKey(i, l)
	t.Keys.Refresh(l)
	t.reportBlocker(i)
}

// keyMessageRequeued counts entry i as requeued in its key queue, if it has one, and refreshes the key.
func (t *Table) keyMessageRequeued(i uint32) {
	if l := t.keyQueueOf(i); l != 0 {
		t.Keys.Count(l, keytable.Requeued, 1)
		t.yieldKey(i, l)
		t.Keys.Refresh(l)
		t.reportBlocker(i)
	}
}

// keyMessageDied updates the key of entry i, which has become a dead letter. In an ordered group with HoldDead, the
// dead letter blocks its key. Otherwise it leaves its key queue.
func (t *Table) keyMessageDied(i uint32) {
	l := t.keyQueueOf(i)
	if l == 0 {
		return
	}
	if group, _ := t.Keys.KeyOf(l); !t.Keys.HoldsDead(group) {
		t.leaveKey(i)
		return
	}
	t.Keys.Count(l, keytable.Dead, 1)
	t.Keys.Refresh(l)
}

// leaveKey removes entry i from its key queue, if it has one. The caller must already have removed the entry from the
// key queue's counters.
func (t *Table) leaveKey(i uint32) {
	e := t.entries.At(i)
	if keys := t.cursors.At(e.cursor).keys; keys != 0 {
		t.Keys.Leave(keys, e.offset)
	}
}

// leaveReady removes the ready entry i from the list or tree that indexes it as deliverable.
func (t *Table) leaveReady(c *cursor, i uint32) {
	t.removeSuspect(c, i)
	e := t.entries.Mut(i)
	if l := t.keyQueueOf(i); l != 0 {
		t.Keys.RemoveReady(l, i)
	} else if e.inPlace() {
		t.index.Remove(unseenTree(e.cursor), &c.unseen, e.offset)
		c.nUnseen--
	} else {
		c.ready.unlink(t.entries, i)
	}
	e.ready = false
}

// isBlocked reports whether a message waits for its key and has never been delivered. Such a message has no entry.
func (t *Table) isBlocked(ci uint32, offset uint64) bool {
	return t.Keys.IsBlocked(t.cursors.At(ci).keys, offset)
}

// takeBlocked turns a blocked message into an entry of the same key queue and returns the entry's index, or 0 if the
// message is not blocked. The entry is on no list and has no timer.
func (t *Table) takeBlocked(ci uint32, c *cursor, offset uint64) (i uint32) {
	if !t.Keys.TakeBlocked(c.keys, offset) {
		return 0
	}
	i = t.entries.Alloc()
	*t.entries.Mut(i) = entry{offset: offset, cursor: ci}
	t.index.Set(ci, &c.entries, offset, i)
	return i
}

// WaitsForKey reports whether a message is due, but held back by its key. The next messages of an open key count as
// ready as far as the key has room. In a fair group, all of them do.
func (t *Table) WaitsForKey(slot uint32, queue uint16, offset uint64) bool {
	l := t.KeyQueueOfDue(slot, queue, offset)
	return l != 0 && t.Keys.IsHeldBack(l, offset)
}

// KeyOfDue returns the group and the hash of the key for which a due message waits, or zeros if it has none.
func (t *Table) KeyOfDue(slot uint32, queue uint16, offset uint64) (group uint32, hash uint64) {
	if l := t.KeyQueueOfDue(slot, queue, offset); l != 0 {
		return t.Keys.KeyOf(l)
	}
	return 0, 0
}

// KeyQueueOfDue returns the key queue of a message that is due, or 0 if it has none.
func (t *Table) KeyQueueOfDue(slot uint32, queue uint16, offset uint64) uint32 {
	if i, e := t.lookup(slot, queue, offset); e != nil && e.state == requeued && e.ready {
		return t.keyQueueOf(i)
	}
	return t.Keys.BlockedIn(t.cursors.At(t.queues[slot][queue]).keys, offset)
}

// HasKey reports whether a message has an entry whose key the table knows.
func (t *Table) HasKey(slot uint32, queue uint16, offset uint64) bool {
	i, e := t.lookup(slot, queue, offset)
	return e != nil && t.keyQueueOf(i) != 0
}

// keyAllowsReclaim reports whether the key of e lets the former holder reclaim the message. It ignores the key's rate.
func (t *Table) keyAllowsReclaim(slot uint32, queue uint16, e *entry) bool {
	if !t.Keys.HasKeyRules(t.subs.At(slot).group) {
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
	return t.Keys.KeyMayRun(t.Keys.KeyOf(l))
}

// KeyHoldFor returns the hold that would keep the key of a lease busy until the lease ends. The caller fills in the
// session. ok is false if the message is not leased, or counts neither against a key nor against a limit on the running
// messages of its group. The key is 0 if only the latter applies.
func (t *Table) KeyHoldFor(slot uint32, queue uint16, offset uint64) (h codec.KeyHold, ok bool) {
	i, e := t.lookup(slot, queue, offset)
	if e == nil || e.state != leased {
		return h, false
	}
	return t.keyHoldFor(i)
}

// countsAsRunning reports whether the leased entry i counts against a key, or against its group's limit on running
// messages.
func (t *Table) countsAsRunning(i uint32) bool {
	_, ok := t.keyHoldFor(i)
	return ok
}

func (t *Table) keyHoldFor(i uint32) (h codec.KeyHold, ok bool) {
	e := t.entries.At(i)
	group, hash := t.subs.At(t.cursors.At(e.cursor).sub).group, uint64(0)
	if l := t.keyQueueOf(i); l != 0 {
		_, hash = t.Keys.KeyOf(l)
	} else if !t.Keys.LimitsRunning(group) {
		return h, false
	}
	return codec.KeyHold{
		Token: e.token, Queue: t.cursors.At(e.cursor).queue, Offset: e.offset,
		Group: group, Key: hash, UntilMs: e.atMs,
	}, true
}
