package lease

import (
	"container/heap"
)

// A tombstone remembers a finished message, so that late and repeated acks get a correct answer. A message that was
// acked after a single grant needs none, because its only receipt is the one that acked it. Every other finished entry
// becomes a tombstone when the cursor has passed it.
//
// A tombstone is kept for 24 hours, or until all tombstones together exceed MaxSettledBytes. The subscription with the
// most tombstones then loses its oldest one, so that a busy group does not displace those of a quiet group. The choice
// depends only on the records.
//
// Discarding a tombstone moves the subscription's horizon to the time at which that message finished. A receipt issued
// at or before the horizon gets the answer AlreadySettled, which does not say which token finished the message.

const (
	tombstoneLifeMs = 24 * 60 * 60 * 1000
	// SettledBytes is the memory that the tombstone of one finished message takes: 32 bytes for the row, 4 for its hash
	// chain link and 2 to 4 for chain heads.
	SettledBytes = 40
	// MaxSettledBytes limits the memory of all tombstones. It is not configurable, because a replay must discard the
	// same tombstones.
	MaxSettledBytes = 256 << 20
	// evictPerRecord is the maximum number of tombstones that expire per record. A SETTLE record adds no more than
	// this.
	evictPerRecord = 2 * 1024
)

// tombstone remembers a finished message that had several grants or a lost grant, or that finished without an ack. It
// takes 32 bytes.
type tombstone struct {
	offset  uint64
	token   uint64 // fencing token of the latest grant
	sinceMs int64  // when the message finished
	cursor  uint32 // cursor index, combined with notAckedBit and markBits
	next    uint32 // next newer tombstone of the same subscription
}

// notAckedBit is set in tombstone.cursor if the message finished without an ack. markBits then say how it ended.
const notAckedBit = 1 << 31

func (m *tombstone) cursorIndex() uint32 { return m.cursor &^ (notAckedBit | markBits) }

func (m *tombstone) MapKey() (cursor uint32, offset uint64) { return m.cursorIndex(), m.offset }

func (m *tombstone) notAcked() bool { return m.cursor&notAckedBit != 0 }

// entry returns a temporary finished entry with the contents of m.
func (m *tombstone) entry() *entry {
	e := &entry{offset: m.offset, token: m.token, sinceMs: m.sinceMs, cursor: m.cursorIndex(), state: finished}
	if m.notAcked() {
		e.ending = endedUnreadable
	}
	return e
}

// tombstoneSet holds the tombstones of all subscriptions, and finds them by cursor and offset.
type tombstoneSet struct {
	rowMap[tombstone, *tombstone]
	max    int
	live   int // number of tombstones, excluding those of dropped cursors
	bySize sizeHeap
}

func newTombstoneSet() tombstoneSet {
	return tombstoneSet{rowMap: newRowMap[tombstone](), max: MaxSettledBytes / SettledBytes}
}

// tombstoneAt returns the tombstone of a message, or nil if it has none.
func (t *Table) tombstoneAt(cursor uint32, offset uint64) *tombstone {
	if i := t.tombstones.find(cursor, offset); i != 0 {
		return t.tombstones.rows.At(i)
	}
	return nil
}

// entryOrTombstone returns the entry of a message, or a temporary entry built from its tombstone, or nil.
func (t *Table) entryOrTombstone(slot uint32, queue uint16, offset uint64) *entry {
	if e := t.find(slot, queue, offset); e != nil {
		return e
	}
	if m := t.tombstoneAt(t.queues[slot][queue], offset); m != nil {
		return m.entry()
	}
	return nil
}

// makeTombstone replaces the finished entry i, which the cursor has passed, with a tombstone, and counts the message in
// the cursor's totals.
func (t *Table) makeTombstone(ci uint32, c *cursor, i uint32) {
	e := t.entries.At(i)
	m := tombstone{offset: e.offset, token: e.token, sinceMs: e.sinceMs, cursor: ci}
	m.cursor |= uint32(e.ending.mark()) << markShift
	switch e.ending.stored() {
	case endedUnreadable:
		c.unreadable++
		m.cursor |= notAckedBit
	case endedDropped:
		c.dropped++
		m.cursor |= notAckedBit
	case endedFiltered:
		c.skipped++
		m.cursor |= notAckedBit
	case endedDiscarded:
		c.finished++
		m.cursor |= notAckedBit
	default:
		c.finished++
	}
	t.index.Remove(ci, &c.entries, m.offset)
	t.entries.Free(i)
	t.finishedEntries--
	t.appendTombstone(c.sub, t.tombstones.add(m))
	t.trimTombstones()
}

// trimTombstones discards tombstones until they fit their memory limit. It always takes the oldest tombstone of the
// subscription that has the most.
func (t *Table) trimTombstones() {
	for t.tombstones.live > t.tombstones.max {
		t.dropOldestTombstone(t.tombstones.bySize.slots[0])
	}
}

// appendTombstone adds tombstone i to the end of its subscription's list.
func (t *Table) appendTombstone(slot, i uint32) {
	l := &t.subs.Mut(slot).tombstones
	if l.tail != 0 {
		t.tombstones.rows.Mut(l.tail).next = i
	} else {
		l.head = i
	}
	l.tail = i
	l.count++
	t.tombstones.live++
	t.tombstones.bySize.resize(slot, l.count)
}

// dropOldestTombstone discards the oldest tombstone of a subscription and advances the subscription's horizon.
func (t *Table) dropOldestTombstone(slot uint32) {
	s := t.subs.Mut(slot)
	l := &s.tombstones
	i := l.head
	m := t.tombstones.rows.At(i)
	s.horizonMs = max(s.horizonMs, m.sinceMs)
	if m.notAcked() {
		t.cursors.Mut(m.cursorIndex()).forgetEndingsBelow(m.offset + 1)
	}
	if l.head = m.next; l.head == 0 {
		l.tail = 0
	}
	l.count--
	t.tombstones.live--
	t.tombstones.bySize.resize(slot, l.count)
	t.removeTombstone(i)
}

// expireTombstones discards up to evictPerRecord tombstones of a subscription that are at least 24 hours old at
// stampMs.
func (t *Table) expireTombstones(slot uint32, stampMs int64) {
	for range evictPerRecord {
		i := t.subs.At(slot).tombstones.head
		if i == 0 || t.tombstones.rows.At(i).sinceMs+tombstoneLifeMs > stampMs {
			return
		}
		t.dropOldestTombstone(slot)
	}
}

// Settled returns the number of finished messages of all subscriptions that the table still remembers in tombstones.
func (t *Table) Settled() int { return t.tombstones.live }

// sizeHeap is a max-heap of the subscriptions that have tombstones, ordered by their number of tombstones. Ties go to
// the lower subscription id, so that a replay makes the same choice.
type sizeHeap struct {
	slots     []uint32
	size      []uint32 // number of tombstones, by slot
	id        []uint32 // subscription id, by slot
	heapIndex []int    // index into slots, by slot
}

func (l *sizeHeap) Len() int { return len(l.slots) }

func (l *sizeHeap) Less(i, j int) bool {
	a, b := l.slots[i], l.slots[j]
	return l.size[a] > l.size[b] || l.size[a] == l.size[b] && l.id[a] < l.id[b]
}

func (l *sizeHeap) Swap(i, j int) {
	l.slots[i], l.slots[j] = l.slots[j], l.slots[i]
	l.heapIndex[l.slots[i]], l.heapIndex[l.slots[j]] = i, j
}

func (l *sizeHeap) Push(x any) {
	slot := x.(uint32)
	l.heapIndex[slot] = len(l.slots)
	l.slots = append(l.slots, slot)
}

func (l *sizeHeap) Pop() any {
	slot := l.slots[len(l.slots)-1]
	l.slots = l.slots[:len(l.slots)-1]
	return slot
}

// register prepares the slot of a new subscription, which has no tombstones yet.
func (l *sizeHeap) register(slot, id uint32) {
	for int(slot) >= len(l.size) {
		l.size, l.id, l.heapIndex = append(l.size, 0), append(l.id, 0), append(l.heapIndex, 0)
	}
	l.size[slot], l.id[slot] = 0, id
}

// resize sets a subscription's number of tombstones to n and restores the heap order.
func (l *sizeHeap) resize(slot, n uint32) {
	had := l.size[slot]
	l.size[slot] = n
	switch {
	case had == 0 && n > 0:
		heap.Push(l, slot)
	case had > 0 && n == 0:
		heap.Remove(l, l.heapIndex[slot])
	case had != n:
		heap.Fix(l, l.heapIndex[slot])
	}
}
