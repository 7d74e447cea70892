package lease

import (
	"container/heap"
)

// What is kept of settled messages, so that late and repeated acks are told the truth. A message with a single grant
// needs nothing: its only receipt is the one that settled it. Of any other message that the cursor has passed a
// settledMessage is kept for 24 hours, or until all of them together would take more than MaxSettledBytes. Then the
// oldest one goes of the subscription that has the most, so that a busy group costs a quiet one nothing. Which one
// that is follows from the records alone.
//
// When one is forgotten, the subscription's horizon moves to the time at which it was settled. A receipt that is older
// than the horizon is told that its message is settled, and no longer by which token.

const (
	keepSettledMs = 24 * 60 * 60 * 1000
	// SettledBytes is what a settled message takes: 32 bytes, 4 of its chain and 2 to 4 of the table of chains.
	SettledBytes = 40
	// MaxSettledBytes is the most memory that settled messages take. It is the same in every broker: a replay must
	// forget the same messages.
	MaxSettledBytes = 256 << 20
	// evictPerRecord bounds the work of one record; settling adds at most as many.
	evictPerRecord = 2 * 1024
)

// settledMessage is a message that was granted more than once, or that was passed and not settled. 32 bytes.
type settledMessage struct {
	offset  uint64
	token   uint64 // of the newest grant
	sinceMs int64  // when it was settled
	cursor  uint32 // with the bits lostMessage and markBits
	next    uint32 // the one of the same subscription that was settled after it
}

// lostMessage marks a message that no receipt has settled. markBits say how it ended instead.
const lostMessage = 1 << 31

func (m *settledMessage) cursorAt() uint32 { return m.cursor &^ (lostMessage | markBits) }

func (m *settledMessage) place() (cursor uint32, offset uint64) { return m.cursorAt(), m.offset }

func (m *settledMessage) lost() bool { return m.cursor&lostMessage != 0 }

// entry is what the table would know of m if it still had its entry.
func (m *settledMessage) entry() *entry {
	e := &entry{offset: m.offset, token: m.token, sinceMs: m.sinceMs, cursor: m.cursorAt(), state: settled}
	if m.lost() {
		e.ending = endedUnreadable
	}
	return e
}

// settledMessages finds them by cursor and offset.
type settledMessages struct {
	placed[settledMessage, *settledMessage]
	max    int
	live   int // without those of subscriptions that are gone
	bySize largest
}

func newSettledMessages() settledMessages {
	return settledMessages{placed: newPlaced[settledMessage](), max: MaxSettledBytes / SettledBytes}
}

// remembered is the settled message at an offset that the cursor has passed; nil: nothing is kept of it.
func (t *Table) remembered(cursor uint32, offset uint64) *settledMessage {
	if i := t.settled.find(cursor, offset); i != 0 {
		return t.settled.rows.At(i)
	}
	return nil
}

// known is what the table knows of a message, settled or not; nil: nothing.
func (t *Table) known(slot uint32, queue uint16, offset uint64) *entry {
	if e := t.find(slot, queue, offset); e != nil {
		return e
	}
	if m := t.remembered(t.queues[slot][queue], offset); m != nil {
		return m.entry()
	}
	return nil
}

// keep makes entry i, of a settled message that the cursor has passed, a settledMessage.
func (t *Table) keep(ci uint32, c *cursor, i uint32) {
	e := t.entries.At(i)
	m := settledMessage{offset: e.offset, token: e.token, sinceMs: e.sinceMs, cursor: ci}
	m.cursor |= uint32(e.ending.mark()) << markShift
	switch e.ending.stored() {
	case endedUnreadable:
		c.unreadable++
		m.cursor |= lostMessage
	case endedDropped:
		c.dropped++
		m.cursor |= lostMessage
	case endedFiltered:
		c.skipped++
		m.cursor |= lostMessage
	case endedDiscarded:
		c.settled++
		m.cursor |= lostMessage
	default:
		c.settled++
	}
	t.index.remove(ci, &c.tree, m.offset)
	t.entries.Free(i)
	t.done--
	t.listSettled(c.sub, t.settled.add(m))
	t.trimSettled()
}

// trimSettled forgets what there is no room for.
func (t *Table) trimSettled() {
	for t.settled.live > t.settled.max {
		t.forget(t.settled.bySize.slots[0])
	}
}

// listSettled puts a settled message behind the others of its subscription.
func (t *Table) listSettled(slot, i uint32) {
	l := &t.subs.Mut(slot).memory
	if l.tail != 0 {
		t.settled.rows.Mut(l.tail).next = i
	} else {
		l.head = i
	}
	l.tail = i
	l.count++
	t.settled.live++
	t.settled.bySize.resize(slot, l.count)
}

// forget drops the oldest settled message of a subscription.
func (t *Table) forget(slot uint32) {
	s := t.subs.Mut(slot)
	l := &s.memory
	i := l.head
	m := t.settled.rows.At(i)
	s.horizonMs = max(s.horizonMs, m.sinceMs)
	if m.lost() {
		t.cursors.Mut(m.cursorAt()).doubtBelow(m.offset + 1)
	}
	if l.head = m.next; l.head == 0 {
		l.tail = 0
	}
	l.count--
	t.settled.live--
	t.settled.bySize.resize(slot, l.count)
	t.settled.remove(i)
}

// evict forgets what a subscription has settled too long ago, by the time of the record.
func (t *Table) evict(slot uint32, stampMs int64) {
	for range evictPerRecord {
		i := t.subs.At(slot).memory.head
		if i == 0 || t.settled.rows.At(i).sinceMs+keepSettledMs > stampMs {
			return
		}
		t.forget(slot)
	}
}

// Settled is the number of settled messages that are kept, of all subscriptions.
func (t *Table) Settled() int { return t.settled.live }

// largest has the subscriptions, by slot, of which settled messages are kept: a heap with the one that has the most on
// top. Of equals it is the one with the lower id, so that it is the same after a replay.
type largest struct {
	slots []uint32
	size  []uint32 // by slot
	id    []uint32 // by slot
	place []int    // by slot
}

func (l *largest) Len() int { return len(l.slots) }

func (l *largest) Less(i, j int) bool {
	a, b := l.slots[i], l.slots[j]
	return l.size[a] > l.size[b] || l.size[a] == l.size[b] && l.id[a] < l.id[b]
}

func (l *largest) Swap(i, j int) {
	l.slots[i], l.slots[j] = l.slots[j], l.slots[i]
	l.place[l.slots[i]], l.place[l.slots[j]] = i, j
}

func (l *largest) Push(x any) {
	slot := x.(uint32)
	l.place[slot] = len(l.slots)
	l.slots = append(l.slots, slot)
}

func (l *largest) Pop() any {
	slot := l.slots[len(l.slots)-1]
	l.slots = l.slots[:len(l.slots)-1]
	return slot
}

// enter tells of a subscription without settled messages.
func (l *largest) enter(slot, id uint32) {
	for int(slot) >= len(l.size) {
		l.size, l.id, l.place = append(l.size, 0), append(l.id, 0), append(l.place, 0)
	}
	l.size[slot], l.id[slot] = 0, id
}

// resize tells how many settled messages a subscription has.
func (l *largest) resize(slot, n uint32) {
	had := l.size[slot]
	l.size[slot] = n
	switch {
	case had == 0 && n > 0:
		heap.Push(l, slot)
	case had > 0 && n == 0:
		heap.Remove(l, l.place[slot])
	case had != n:
		heap.Fix(l, l.place[slot])
	}
}
