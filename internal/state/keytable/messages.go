package keytable

// This file has the calls with which the owner reports the changes of a message that has been delivered.

// State is the state in which a message counts against its key.
type State uint8

// The zero State is that of a finished message, which is not counted.
const (
	Leased   State = 1 + iota
	Requeued       // retrying, suspended or ready again
	Dead           // a dead letter that blocks its key
)

// keyMember assigns a delivered message to the keyQueue of its key.
type keyMember struct {
	offset   uint64
	cursor   uint32
	keyQueue uint32
}

func (m *keyMember) MapKey() (cursor uint32, offset uint64) { return m.cursor, m.offset }

// QueueOf returns the key queue that a message of cursor ci has joined, or 0 if there is none.
func (t *Table) QueueOf(ci uint32, offset uint64) uint32 {
	if m := t.keyMembers.Find(ci, offset); m != 0 {
		return t.keyMembers.Rows.At(m).keyQueue
	}
	return 0
}

// Members returns the number of messages that have joined a key queue.
func (t *Table) Members() int { return t.keyMembers.Rows.Len() }

// KeyOf returns the key of key queue l.
func (t *Table) KeyOf(l uint32) (group uint32, hash uint64) {
	return t.keys.Rows.At(t.keyQueues.At(l).key).MapKey()
}

// Join adds a message of cursor ci, which belongs to no key queue, to the key queue of a key and returns that. The
// caller must then call Refresh.
func (t *Table) Join(ci uint32, offset, hash uint64, s State) (l uint32) {
	l = t.ensureKeyQueue(ci, hash)
	t.keyMembers.Add(keyMember{offset, ci, l})
	t.Count(l, s, 1)
	return l
}

// Count adds delta to the number of messages that key queue l has in a state. A message changes its state in several
// calls, and the key must not open between them. The caller therefore ends with Refresh, Start or Leave.
func (t *Table) Count(l uint32, s State, delta int) {
	switch x := t.keyQueues.Mut(l); s {
	case Leased:
		x.leased += uint32(delta)
	case Requeued:
		x.requeued += uint32(delta)
	case Dead:
		x.dead += uint32(delta)
	}
}

// Refresh opens or closes the key queues of the key of key queue l, after its messages have changed.
func (t *Table) Refresh(l uint32) { t.refreshKey(t.keyQueues.At(l).key) }

// Leave removes a message of cursor ci from its key queue, if it has one. The message must not be counted in any state.
func (t *Table) Leave(ci uint32, offset uint64) {
	if m := t.keyMembers.Find(ci, offset); m != 0 {
		l := t.keyMembers.Rows.At(m).keyQueue
		t.keyMembers.Remove(m)
		t.tidyKeyQueue(l)
	}
}

// Start counts a message of key queue l as leased, charges its start as ChargeStart does, and ends the key's turn.
// isRepeated says whether the message was delivered before.
func (t *Table) Start(l uint32, isRepeated bool, atMs int64, refundable uint64) {
	x := t.keyQueues.Mut(l)
	x.leased++
	x.blockedFirst = isRepeated
	t.countKeyStart(x.key, atMs, refundable)
	if x.open { // close and reopen the keyQueue, which moves it behind the other open ones
		t.setOpen(l, false, false)
	}
	// refreshKey calls KeyOpened in the order of the key's list, and the broker serves the last call first. The other
	// topics of the group therefore get the key's next start.
	if t.keys.Rows.At(x.key).firstQueue != l {
		t.unlinkFromKey(l)
		x.nextOfKey, t.keys.Rows.Mut(x.key).firstQueue = t.keys.Rows.At(x.key).firstQueue, l
	}
	if x.nextOfKey != 0 {
		t.endTurnInLevel(l)
	}
	t.refreshKey(x.key)
}

// ChargeStart charges one start at atMs to the rate of the key of key queue l, and refreshes the key. refundable is the
// token of the grant, or 0 if the start cannot be refunded because the lease returns to a handler that is already
// running.
func (t *Table) ChargeStart(l uint32, atMs int64, refundable uint64) {
	t.countKeyStart(t.keyQueues.At(l).key, atMs, refundable)
	t.Refresh(l)
}

// IsOpen reports whether key queue l has a message to deliver and its key may start one.
func (t *Table) IsOpen(l uint32) bool { return t.keyQueues.At(l).open }

// Room returns how many more messages the key of key queue l may start at nowMs.
func (t *Table) Room(l uint32, nowMs int64) uint32 {
	room, _ := t.roomOfKey(t.keyQueues.At(l).key, nowMs)
	return room
}

// IsBlockedWithoutLease reports whether the key of key queue l has no room, apart from its rate, although none of its
// messages is leased.
func (t *Table) IsBlockedWithoutLease(l uint32) bool {
	room, leased, _ := t.leaseRoomOfKey(t.keyQueues.At(l).key)
	return room == 0 && leased == 0
}
