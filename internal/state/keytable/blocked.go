package keytable

// A blocked message has never been delivered and waits for its key, although the cursor has passed it. The owner keeps
// no record of it. Two trees of its cursor index it by offset. One tree maps the offset to the keyQueue. The other
// chains the blocked messages of each keyQueue by storing the distance to the next one. A message that is removed from
// the middle of a chain keeps its link until all earlier messages are gone.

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

// Block adds the message at an offset to the blocked messages of its key. The offset must be higher than that of every
// message that is already blocked in the keyQueue.
func (t *Table) Block(ci uint32, offset, hash uint64) {
	l := t.ensureKeyQueue(ci, hash)
	x, keys := t.keyQueues.Mut(l), t.cursors.Mut(ci)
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
func (t *Table) linkBlocked(ci uint32, keys *cursor, offset, next uint64) {
	distance := next - offset
	if distance > maxLinkDistance {
		t.farLinks[messagePlace{offset, ci}] = next
		distance = linkFar - linkEnd
	}
	t.index.Replace(linkTree(ci), &keys.links, offset, uint32(distance)+linkEnd)
}

// nextInChain returns the offset that follows offset in a chain of blocked messages. ok is false at the end of the
// chain.
func (t *Table) nextInChain(ci uint32, keys *cursor, offset uint64) (next uint64, ok bool) {
	switch distance := t.index.Get(linkTree(ci), &keys.links, offset); distance {
	case linkEnd:
		return 0, false
	case linkFar:
		return t.farLinks[messagePlace{offset, ci}], true
	default:
		return offset + uint64(distance-linkEnd), true
	}
}

// IsBlocked reports whether a message waits for its key and has never been delivered.
func (t *Table) IsBlocked(ci uint32, offset uint64) bool { return t.BlockedIn(ci, offset) != 0 }

// BlockedIn returns the key queue of a blocked message, or 0 if the message is not blocked or ci is 0.
func (t *Table) BlockedIn(ci uint32, offset uint64) uint32 {
	if ci == 0 {
		return 0
	}
	return t.index.Get(blockedTree(ci), &t.cursors.At(ci).blocked, offset)
}

// unblock removes a message from the blocked messages and returns the index of its keyQueue, or 0 if it was not
// blocked. The caller must make the message a member of that keyQueue or call tidyKeyQueue.
func (t *Table) unblock(ci uint32, offset uint64) uint32 {
	l := t.BlockedIn(ci, offset)
	if l == 0 {
		return 0
	}
	x, keys := t.keyQueues.Mut(l), t.cursors.Mut(ci)
	t.index.Remove(blockedTree(ci), &keys.blocked, offset)
	x.blocked--
	keys.nBlocked--
	t.blocked--
	t.countInOpen(x, -1)
	for x.chainLen > 0 && t.index.Get(blockedTree(ci), &keys.blocked, x.head) == 0 {
		next, _ := t.nextInChain(ci, keys, x.head)
		t.index.Remove(linkTree(ci), &keys.links, x.head)
		delete(t.farLinks, messagePlace{x.head, ci})
		x.head = next
		x.chainLen--
	}
	return l
}

// DropBlocked removes a blocked message without delivering it. It returns false if the message is not blocked.
func (t *Table) DropBlocked(ci uint32, offset uint64) bool {
	l := t.unblock(ci, offset)
	if l != 0 {
		t.tidyKeyQueue(l)
	}
	return l != 0
}

// TakeBlocked makes a blocked message join its key queue, without a state. It returns false if the message is not
// blocked.
func (t *Table) TakeBlocked(ci uint32, offset uint64) bool {
	l := t.unblock(ci, offset)
	if l != 0 {
		t.keyMembers.Add(keyMember{offset, ci, l})
	}
	return l != 0
}

// EachBlocked calls visit, in offset order, with the blocked messages of cursor ci at or above from and their key
// queues, until visit returns false. ci may be 0.
func (t *Table) EachBlocked(ci uint32, from uint64, visit func(offset uint64, l uint32) bool) {
	if ci != 0 {
		t.index.WalkFrom(&t.cursors.At(ci).blocked, from, visit)
	}
}

// NextBlocked returns the lowest offset at or above from at which cursor ci, which may be 0, has a blocked message.
func (t *Table) NextBlocked(ci uint32, from uint64) (offset uint64, ok bool) {
	t.EachBlocked(ci, from, func(at uint64, _ uint32) bool {
		offset, ok = at, true
		return false
	})
	return offset, ok
}

// Parked returns the number of blocked messages of all subscriptions that have never been delivered.
func (t *Table) Parked() int { return t.blocked }
