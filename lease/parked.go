package lease

import "github.com/leasemq/leasemq/internal/container/radix"

// A blocked message has never been delivered and waits for its key, although the cursor has passed it. It has no entry.
// Instead, two trees of its cursor index it by offset. One tree maps the offset to the keyQueue. The other chains the
// blocked messages of each keyQueue by storing the distance to the next one. A message that is removed from the middle
// of a chain keeps its link until all earlier messages are gone.

const (
	linkEnd         = 1         // link value of the last message in a chain
	linkFar         = 1<<32 - 1 // link value if the distance is too large; see Table.farLinks
	maxLinkDistance = linkFar - 2
)

func blockedTree(cursor uint32) uint32 { return cursor | 1<<29 }
func linkTree(cursor uint32) uint32    { return cursor | 1<<28 }

// messagePlace identifies a message by its cursor and offset.
type messagePlace struct {
	offset uint64
	cursor uint32
}

// block adds the message at an offset to the blocked messages of its key. The offset must be higher than that of every
// message that is already blocked in the keyQueue.
func (t *Table) block(ci uint32, offset, hash uint64) {
	l := t.ensureKeyQueue(ci, hash)
	x, keys := t.keyQueues.Mut(l), t.ensureCursorKeys(ci)
	t.index.Set(blockedTree(ci), &keys.blocked, offset, l)
	t.index.Set(linkTree(ci), &keys.links, offset, linkEnd)
	if x.chainLen == 0 {
		x.head = offset
	} else {
		t.linkBlocked(ci, keys, x.tail, offset)
	}
	x.tail = offset
	x.chainLen++
	x.blocked++
	keys.nBlocked++
	t.blocked++
	t.countInOpen(x, 1)
	t.refreshKey(x.key)
}

// linkBlocked records that next follows offset in a chain of blocked messages.
func (t *Table) linkBlocked(ci uint32, keys *cursorKeys, offset, next uint64) {
	distance := next - offset
	if distance > t.maxLinkDistance {
		t.farLinks[messagePlace{offset, ci}] = next
		distance = linkFar - linkEnd
	}
	t.index.Replace(linkTree(ci), &keys.links, offset, uint32(distance)+linkEnd)
}

// nextInChain returns the offset that follows offset in a chain of blocked messages. ok is false at the end of the
// chain.
func nextInChain(index *radix.Index, far map[messagePlace]uint64, ci uint32, keys *cursorKeys, offset uint64) (next uint64, ok bool) {
	switch distance := index.Get(linkTree(ci), &keys.links, offset); distance {
	case linkEnd:
		return 0, false
	case linkFar:
		return far[messagePlace{offset, ci}], true
	default:
		return offset + uint64(distance-linkEnd), true
	}
}

// isBlocked reports whether a message waits for its key and has never been delivered.
func (t *Table) isBlocked(ci uint32, offset uint64) bool { return t.blockedIn(ci, offset) != 0 }

// blockedIn returns the index of the keyQueue of a blocked message, or 0 if the message is not blocked.
func (t *Table) blockedIn(ci uint32, offset uint64) uint32 {
	keys := t.cursors.At(ci).keys
	if keys == 0 {
		return 0
	}
	return t.index.Get(blockedTree(ci), &t.cursorKeys.At(keys).blocked, offset)
}

// unblock removes a message from the blocked messages and returns the index of its keyQueue, or 0 if it was not
// blocked. The caller must give the message an entry in that keyQueue or call tidyKeyQueue.
func (t *Table) unblock(ci uint32, offset uint64) uint32 {
	l := t.blockedIn(ci, offset)
	if l == 0 {
		return 0
	}
	x, keys := t.keyQueues.Mut(l), t.ensureCursorKeys(ci)
	t.index.Remove(blockedTree(ci), &keys.blocked, offset)
	x.blocked--
	keys.nBlocked--
	t.blocked--
	t.countInOpen(x, -1)
	for x.chainLen > 0 && t.index.Get(blockedTree(ci), &keys.blocked, x.head) == 0 {
		next, _ := nextInChain(&t.index, t.farLinks, ci, keys, x.head)
		t.index.Remove(linkTree(ci), &keys.links, x.head)
		delete(t.farLinks, messagePlace{x.head, ci})
		x.head = next
		x.chainLen--
	}
	return l
}

// dropBlocked removes a blocked message without delivering it. It returns false if the message is not blocked.
func (t *Table) dropBlocked(ci uint32, offset uint64) bool {
	l := t.unblock(ci, offset)
	if l != 0 {
		t.tidyKeyQueue(l)
	}
	return l != 0
}

// takeBlocked turns a blocked message into an entry of the same keyQueue and returns the entry's index, or 0 if the
// message is not blocked. The entry is on no list and has no timer.
func (t *Table) takeBlocked(ci uint32, c *cursor, offset uint64) (i uint32) {
	l := t.unblock(ci, offset)
	if l == 0 {
		return 0
	}
	i = t.entries.Alloc()
	*t.entries.Mut(i) = entry{offset: offset, cursor: ci}
	t.index.Set(ci, &c.entries, offset, i)
	t.keyMembers.add(keyMember{offset, ci, l})
	return i
}

// nextBlocked returns the lowest offset at or above from at which c has a blocked message.
func (t *Table) nextBlocked(c *cursor, from uint64) (offset uint64, ok bool) {
	if c.keys != 0 && t.cursorKeys.At(c.keys).nBlocked > 0 {
		t.index.WalkFrom(&t.cursorKeys.At(c.keys).blocked, from, func(at uint64, _ uint32) bool {
			offset, ok = at, true
			return false
		})
	}
	return offset, ok
}

// Parked returns the number of blocked messages of all subscriptions that have never been delivered.
func (t *Table) Parked() int { return t.blocked }
