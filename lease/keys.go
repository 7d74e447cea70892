package lease

import (
	"cmp"
	"slices"

	"github.com/leasemq/leasemq/internal/container/radix"
)

// This file implements ordering and limits by key. A group can deliver the messages of a key one at a time and in
// order, or limit how many are leased at once or start per period. A message that must wait for its key is blocked. The
// cursor passes it, so it does not hold up other keys, and it takes 9 bytes (parked.go).
//
// A key is active while it has leased, requeued or blocked messages. It has one keyQueue for each cursor in which it
// has such messages. A keyQueue is open while it has a message to deliver and its key may start one. Pops take messages
// from open keyQueues (broker/internal/leader/pick). The set of open keyQueues and their ready lists are
// derived state.
//
// The table does not know the key of a message that was granted before its group had key rules, or that was retried as
// a dead letter. Such a message joins a keyQueue when a pop reaches it and records its key.

// activeKey is a key of one group that has unfinished messages, or whose latest start still counts against its rate.
type activeKey struct {
	hash        uint64
	nextUs      int64  // earliest start of the next message, on the lease clock; 0 if no rate has applied
	refundToken uint64 // token of the grant that last moved nextUs, if that start can be refunded; derived
	group       uint32
	firstQueue  uint32 // head of the list of the key's keyQueues
}

func (k *activeKey) MapKey() (group uint32, hash uint64) { return k.group, k.hash }

// keyQueue holds the unfinished messages that one key has in one cursor.
type keyQueue struct {
	key, cursor  uint32
	nextOfKey    uint32 // next keyQueue of the same key
	prev, next   uint32 // links in the list of all keyQueues of the cursor
	prevOpen     uint32 // links in the cursor's list of open keyQueues
	nextOpen     uint32
	ready        list // requeued messages that are due; sorted by offset in an ordered group
	leased       uint32
	requeued     uint32 // requeued messages, including those in ready
	dead         uint32 // dead letters that block the key
	chainLen     uint32 // offsets in the chain of blocked messages, including removed ones (parked.go)
	blocked      uint32
	rank         uint32 // its key's leased messages in a fair group, and otherwise 0 (fair.go)
	head, tail   uint64 // first and last offset of that chain
	open         bool
	stopped      bool   // it has messages to deliver, but its key may not start one
	blockedFirst bool   // in an unordered group, deliver a blocked message before the ready ones
	overtaken    uint8  // see OpenKey.Overtaken
	turn         uint32 // the value of Table.turns when it last opened or had its turn
}

func (l *keyQueue) hasMessages() bool { return l.messages() > 0 }

// messages returns the number of messages that the keyQueue has to deliver.
func (l *keyQueue) messages() uint32 { return l.ready.count + l.blocked }

// cursorKeys holds the key state of one cursor: its keyQueues, totals over them, and the index of its blocked messages.
type cursorKeys struct {
	firstQueue          uint32 // head of the list of all keyQueues
	firstOpen, lastOpen uint32 // head and tail of the list of open keyQueues
	nReady              uint32 // messages on the ready lists of all keyQueues
	nStopped            uint32 // keyQueues that have messages to deliver, but whose key may not start one
	nOpen               uint32
	nInOpen             uint32 // messages that the open keyQueues have to deliver
	nBlocked            uint32
	blocked             radix.Tree // maps the offset of each blocked message to its keyQueue
	links               radix.Tree // maps each offset in a chain of blocked messages to the next one (parked.go)
}

// keyMember assigns an unfinished entry to the keyQueue of its key.
type keyMember struct {
	offset   uint64
	cursor   uint32
	keyQueue uint32
}

func (m *keyMember) MapKey() (cursor uint32, offset uint64) { return m.cursor, m.offset }

// ensureCursorKeys returns the key state of cursor ci for modification, and creates it if necessary.
func (t *Table) ensureCursorKeys(ci uint32) *cursorKeys {
	c := t.cursors.At(ci)
	if c.keys == 0 {
		t.cursors.Mut(ci).keys = t.cursorKeys.Alloc()
	}
	return t.cursorKeys.Mut(t.cursors.At(ci).keys)
}

// ensureKeyQueue returns the index of a key's keyQueue in cursor ci. It creates the keyQueue and the activeKey if
// necessary.
func (t *Table) ensureKeyQueue(ci uint32, hash uint64) uint32 {
	c := t.cursors.At(ci)
	group := t.subs.At(c.sub).group
	k := t.keys.find(group, hash)
	if k == 0 {
		k = t.keys.add(activeKey{hash: hash, group: group})
	}
	for l := t.keys.rows.At(k).firstQueue; l != 0; l = t.keyQueues.At(l).nextOfKey {
		if t.keyQueues.At(l).cursor == ci {
			return l
		}
	}
	l, key, x := t.keyQueues.Alloc(), t.keys.rows.Mut(k), t.ensureCursorKeys(ci)
	*t.keyQueues.Mut(l) = keyQueue{key: k, cursor: ci, nextOfKey: key.firstQueue, next: x.firstQueue}
	if x.firstQueue != 0 {
		t.keyQueues.Mut(x.firstQueue).prev = l
	}
	key.firstQueue, x.firstQueue = l, l
	return l
}

// keyQueueOf returns the index of the keyQueue to which entry i belongs, or 0 if there is none.
func (t *Table) keyQueueOf(i uint32) uint32 {
	e := t.entries.At(i)
	if t.cursors.At(e.cursor).keys == 0 {
		return 0
	}
	if m := t.keyMembers.find(e.cursor, e.offset); m != 0 {
		return t.keyMembers.rows.At(m).keyQueue
	}
	return 0
}

// joinKey adds the unfinished entry i to the keyQueue of the key with this hash, unless the entry already belongs to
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
	l := t.ensureKeyQueue(e.cursor, hash)
	t.keyMembers.add(keyMember{e.offset, e.cursor, l})
	switch x := t.keyQueues.Mut(l); {
	case e.state == leased:
		x.leased++
	case e.state == requeued:
		x.requeued++
	case e.state == dead || e.state == published: // published occurs only while a snapshot is loaded
		x.dead++
	}
	if wasReady {
		t.makeReady(i)
		return
	}
	t.refreshKey(t.keyQueues.At(l).key)
	t.reportBlocker(i)
}

// keyLeaseStarted counts the new lease of entry i against the limits of its key, if it has one. countKeyStart explains
// refundable.
func (t *Table) keyLeaseStarted(i uint32, atMs int64, refundable uint64) {
	l := t.keyQueueOf(i)
	if l == 0 {
		return
	}
	x := t.keyQueues.Mut(l)
	x.leased++
	x.blockedFirst = t.entries.At(i).attempts > 1
	t.countKeyStart(x.key, atMs, refundable)
	if x.open { // close and reopen the keyQueue, which moves it behind the other open ones
		t.setOpen(l, false, false)
	}
	// refreshKey calls OnReady in the order of the key's list, and the broker serves the last call first. The other
	// topics of the group therefore get the key's next start.
	if t.keys.rows.At(x.key).firstQueue != l {
		t.unlinkFromKey(l)
		x.nextOfKey, t.keys.rows.Mut(x.key).firstQueue = t.keys.rows.At(x.key).firstQueue, l
	}
	if x.nextOfKey != 0 {
		t.endTurnInLevel(l)
	}
	t.refreshKey(x.key)
}

// countKeyStart charges one start at atMs to the rate of key k. refundable is the token of the grant, or 0 if the start
// cannot be refunded because the lease returns to a handler that is already running.
func (t *Table) countKeyStart(k uint32, atMs int64, refundable uint64) {
	delete(t.loadedLeasesMs, k)
	key := t.keys.rows.At(k)
	g := t.keyedGroups[key.group]
	if g == nil {
		return
	}
	if limit := g.limitOf(key.hash); limit.Starts != NoLimit {
		x := t.keys.rows.Mut(k)
		x.nextUs, x.refundToken = limit.nextStart(key.nextUs, atMs), refundable
	}
}

// keyLeaseEnded removes the lease of entry i from the count of its key, if it has one.
func (t *Table) keyLeaseEnded(i uint32) {
	if l := t.keyQueueOf(i); l != 0 {
		t.keyQueues.Mut(l).leased--
	}
}

// keyMessageRequeued counts entry i as requeued in its keyQueue, if it has one, and refreshes the key.
func (t *Table) keyMessageRequeued(i uint32) {
	if l := t.keyQueueOf(i); l != 0 {
		t.keyQueues.Mut(l).requeued++
		t.refreshKey(t.keyQueues.At(l).key)
		t.reportBlocker(i)
	}
}

// keyMessageDied updates the key of entry i, which has become a dead letter. In an ordered group with HoldDead, the
// dead letter blocks its key. Otherwise it leaves its keyQueue.
func (t *Table) keyMessageDied(i uint32) {
	l := t.keyQueueOf(i)
	if l == 0 {
		return
	}
	if !t.HoldsDead(t.keys.rows.At(t.keyQueues.At(l).key).group) {
		t.leaveKey(i)
		return
	}
	t.keyQueues.Mut(l).dead++
	t.refreshKey(t.keyQueues.At(l).key)
}

// leaveKey removes entry i from its keyQueue, if it has one. The caller must already have removed the entry from the
// keyQueue's counters.
func (t *Table) leaveKey(i uint32) {
	e := t.entries.At(i)
	if t.cursors.At(e.cursor).keys == 0 {
		return
	}
	if m := t.keyMembers.find(e.cursor, e.offset); m != 0 {
		l := t.keyMembers.rows.At(m).keyQueue
		t.keyMembers.remove(m)
		t.tidyKeyQueue(l)
	}
}

// tidyKeyQueue must be called after a message has left keyQueue l. It frees the keyQueue if it is empty. It then
// refreshes the key, or retires the key if it has no keyQueues left.
func (t *Table) tidyKeyQueue(l uint32) {
	x := t.keyQueues.At(l)
	k := x.key
	if x.leased+x.requeued+x.dead+x.blocked == 0 {
		t.freeKeyQueue(l)
	}
	if t.keys.rows.At(k).firstQueue != 0 {
		t.refreshKey(k)
		return
	}
	t.keyWheel.Cancel(k)
	delete(t.loadedLeasesMs, k)
	if key := t.keys.rows.At(k); t.delaysStarts(key.nextUs) {
		t.addIdleKey(idleKey{key.nextUs, key.hash, key.group})
	} else {
		t.keys.remove(k)
	}
}

// freeKeyQueue unlinks keyQueue l from the lists of its cursor and its key, and frees it.
func (t *Table) freeKeyQueue(l uint32) {
	t.setOpen(l, false, false)
	x := t.keyQueues.At(l)
	if keys := t.ensureCursorKeys(x.cursor); keys.firstQueue == l {
		keys.firstQueue = x.next
	} else {
		t.keyQueues.Mut(x.prev).next = x.next
	}
	if x.next != 0 {
		t.keyQueues.Mut(x.next).prev = x.prev
	}
	t.unlinkFromKey(l)
	t.keyQueues.Free(l)
}

// unlinkFromKey removes keyQueue l from the list of its key.
func (t *Table) unlinkFromKey(l uint32) {
	x := t.keyQueues.At(l)
	if key := t.keys.rows.Mut(x.key); key.firstQueue == l {
		key.firstQueue = x.nextOfKey
	} else {
		at := key.firstQueue
		for t.keyQueues.At(at).nextOfKey != l {
			at = t.keyQueues.At(at).nextOfKey
		}
		t.keyQueues.Mut(at).nextOfKey = x.nextOfKey
	}
}

// roomOfKey returns how many more messages of key k may start at nowMs. If only the key's rate prevents a start,
// retryAtMs is when the rate allows the next one. Otherwise retryAtMs is 0.
func (t *Table) roomOfKey(k uint32, nowMs int64) (n uint32, retryAtMs int64) {
	room, _, limit := t.leaseRoomOfKey(k)
	if room == 0 {
		return 0, 0
	}
	nextUs := t.keys.rows.At(k).nextUs
	if n = limit.startsAt(nextUs, nowMs); n == 0 {
		retryAtMs = (nextUs + 999) / 1000
	}
	return min(n, room), retryAtMs
}

// leaseRoomOfKey returns how many more messages of key k may be leased, apart from the rate in its limit.
func (t *Table) leaseRoomOfKey(k uint32) (room, leased uint32, limit KeyLimit) {
	key := t.keys.rows.At(k)
	g := t.keyedGroups[key.group]
	if g == nil {
		return NoLimit, 0, Unlimited
	}
	var nRequeued, nReady, dead uint32
	leased = t.holds.perKey[groupKey{key.group, key.hash}]
	for l := key.firstQueue; l != 0; l = t.keyQueues.At(l).nextOfKey {
		x := t.keyQueues.At(l)
		if t.cursors.At(x.cursor).sub == 0 { // the cursor was dropped
			continue
		}
		leased, nRequeued, nReady, dead = leased+x.leased, nRequeued+x.requeued, nReady+x.ready.count, dead+x.dead
	}
	limit = g.limitOf(key.hash)
	if g.Ordered && key.hash != NoKey {
		limit.Running = min(limit.Running, 1)
		if nRequeued > nReady || g.HoldDead && dead > 0 {
			limit.Running = 0
		}
	}
	return limit.Running - min(limit.Running, leased), leased, limit
}

// refreshKey opens each keyQueue of key k that has messages to deliver if the key may start one, and closes the others.
// If the key's rate prevents a start, it sets a timer for the next one.
func (t *Table) refreshKey(k uint32) {
	if t.keys.rows.At(k).hash == wholeGroup {
		t.awaitStart(k)
		return
	}
	room, retryAtMs := t.roomOfKey(k, t.wheel.Now())
	rank := t.rankOfKey(k)
	for l := t.keys.rows.At(k).firstQueue; l != 0; l = t.keyQueues.At(l).nextOfKey {
		t.setRank(l, rank)
		x := t.keyQueues.At(l)
		more := x.hasMessages() && t.cursors.At(x.cursor).sub != 0
		if more && retryAtMs > 0 {
			t.keyWheel.Schedule(k, retryAtMs)
		}
		if open, stopped := more && room > 0, more && room == 0; open != x.open || stopped != x.stopped {
			t.setOpen(l, open, stopped)
			// If the rules have just changed, a pop may have found this open keyQueue without room, so wake it.
		} else if open && t.recheckKeysBelow > 1 && t.OnReady != nil {
			c := t.cursors.At(x.cursor)
			t.OnReady(c.sub, c.queue)
		}
	}
}

// setOpen sets the flags of keyQueue l, and updates its cursor's counters and list of open keyQueues. It calls OnReady
// if the keyQueue opens.
func (t *Table) setOpen(l uint32, open, stopped bool) {
	x := t.keyQueues.Mut(l)
	c := t.cursors.At(x.cursor)
	keys := t.cursorKeys.Mut(c.keys)
	if stopped != x.stopped {
		if x.stopped = stopped; stopped {
			keys.nStopped++
		} else {
			keys.nStopped--
		}
	}
	if open == x.open {
		return
	}
	x.open = open
	if !open {
		keys.nOpen--
		keys.nInOpen -= x.messages()
		t.unlinkOpen(l)
		return
	}
	keys.nOpen++
	keys.nInOpen += x.messages()
	t.turns++
	x.turn = t.turns
	t.linkOpen(l)
	if t.OnReady != nil {
		t.OnReady(c.sub, c.queue)
	}
}

// countInOpen must be called when the number of messages that x has to deliver changes by delta.
func (t *Table) countInOpen(x *keyQueue, delta int) {
	if x.open {
		t.cursorKeys.Mut(t.cursors.At(x.cursor).keys).nInOpen += uint32(delta)
	}
}

// recheckAllKeys makes Advance refresh every key, for example because the rules of a group have changed.
func (t *Table) recheckAllKeys() { t.recheckKeysBelow = t.keys.rows.End() }

// advanceKeys refreshes up to limit keys whose rate timer has fired, and up to limit keys on behalf of recheckAllKeys.
// It also removes idle keys, and reports whether work remains.
func (t *Table) advanceKeys(nowMs int64, limit int) (more bool) {
	more = t.keyWheel.Advance(nowMs, limit, t.refreshKey)
	more = t.forgetIdleKeys(nowMs, limit) || more
	for ; limit > 0 && t.recheckKeysBelow > 1; limit-- {
		if t.recheckKeysBelow--; t.keys.rows.Used(t.recheckKeysBelow) {
			t.refreshKey(t.recheckKeysBelow)
		}
	}
	return more || t.recheckKeysBelow > 1
}

// pushKeyReady adds entry i to the ready list of keyQueue l: in offset order in an ordered group, and otherwise at the
// end.
func (t *Table) pushKeyReady(l, i uint32) {
	x := t.keyQueues.Mut(l)
	t.cursorKeys.Mut(t.cursors.At(x.cursor).keys).nReady++
	t.countInOpen(x, 1)
	g := t.keyedGroups[t.keys.rows.At(x.key).group]
	prev := x.ready.tail
	for g != nil && g.Ordered && prev != 0 && t.entries.At(prev).offset > t.entries.At(i).offset {
		prev = t.entries.At(prev).prev
	}
	if prev == x.ready.tail {
		t.pushEntry(&x.ready, i)
		return
	}
	e := t.entries.Mut(i)
	if e.prev = prev; prev != 0 {
		e.next = t.entries.At(prev).next
		t.entries.Mut(prev).next = i
	} else {
		e.next = x.ready.head
		x.ready.head = i
	}
	t.entries.Mut(e.next).prev = i
	x.ready.count++
}

// sortKeyReady sorts the ready lists of a group's keyQueues by offset, as an ordered group needs them.
func (t *Table) sortKeyReady(group uint32) {
	var ready []uint32
	for l := uint32(1); l < t.keyQueues.End(); l++ {
		if !t.keyQueues.Used(l) || t.keyQueues.At(l).ready.count < 2 || t.keys.rows.At(t.keyQueues.At(l).key).group != group {
			continue
		}
		if t.cursors.At(t.keyQueues.At(l).cursor).sub == 0 { // the cursor was dropped, and its entries may be freed
			continue
		}
		x := t.keyQueues.Mut(l)
		ready = ready[:0]
		for i := x.ready.head; i != 0; i = t.entries.At(i).next {
			ready = append(ready, i)
		}
		slices.SortFunc(ready, func(a, b uint32) int { return cmp.Compare(t.entries.At(a).offset, t.entries.At(b).offset) })
		x.ready = list{}
		for _, i := range ready {
			t.pushEntry(&x.ready, i)
		}
	}
}

// leaveReady removes the ready entry i from the list or tree that indexes it as deliverable.
func (t *Table) leaveReady(c *cursor, i uint32) {
	t.removeSuspect(c, i)
	e := t.entries.Mut(i)
	if l := t.keyQueueOf(i); l != 0 {
		t.unlinkEntry(&t.keyQueues.Mut(l).ready, i)
		t.cursorKeys.Mut(c.keys).nReady--
		t.countInOpen(t.keyQueues.At(l), -1)
	} else if e.inPlace() {
		t.index.Remove(unseenTree(e.cursor), &c.unseen, e.offset)
		c.nUnseen--
	} else {
		t.unlinkEntry(&c.ready, i)
	}
	e.ready = false
}
