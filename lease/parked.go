package lease

// Parked messages: the cursor has passed them, nobody was ever given them, and they wait for their key. Two trees of the
// queue know them by offset: one has the line of each, the other one links those of a line: the distance to the next
// one. A message that goes from the middle of a line keeps its link until those before it are gone.

const (
	lastParked = 1         // there is no next one
	farParked  = 1<<32 - 1 // it is farther away than a distance can say: Table.far has it
	mostApart  = farParked - 2
)

func ofTree(cursor uint32) uint32   { return cursor | 1<<29 }
func nextTree(cursor uint32) uint32 { return cursor | 1<<28 }

// messagePlace is a message of a cursor.
type messagePlace struct {
	offset uint64
	cursor uint32
}

// park has the message at an offset, which is behind all that are parked there, wait for its key.
func (t *Table) park(ci uint32, offset, hash uint64) {
	l := t.lineFor(ci, hash)
	x, lane := t.lines.Mut(l), t.laneOf(ci)
	t.index.set(ofTree(ci), &lane.of, offset, l)
	t.index.set(nextTree(ci), &lane.next, offset, lastParked)
	if x.chain == 0 {
		x.head = offset
	} else {
		t.link(ci, lane, x.tail, offset)
	}
	x.tail = offset
	x.chain++
	x.parked++
	lane.nParked++
	t.parked++
	t.reopen(x.key)
}

// link notes which message of a line follows one.
func (t *Table) link(ci uint32, lane *lane, offset, next uint64) {
	distance := next - offset
	if distance > t.mostApart {
		t.far[messagePlace{offset, ci}] = next
		distance = farParked - lastParked
	}
	t.index.replace(nextTree(ci), &lane.next, offset, uint32(distance)+lastParked)
}

// following is the next one of a line; ok is false behind the last one.
func following(index *radix, far map[messagePlace]uint64, ci uint32, lane *lane, offset uint64) (next uint64, ok bool) {
	switch distance := index.get(nextTree(ci), &lane.next, offset); distance {
	case lastParked:
		return 0, false
	case farParked:
		return far[messagePlace{offset, ci}], true
	default:
		return offset + uint64(distance-lastParked), true
	}
}

// isParked tells whether a message waits for its key, and was never given out.
func (t *Table) isParked(ci uint32, offset uint64) bool { return t.parkedIn(ci, offset) != 0 }

// parkedIn is the line of a parked message; 0: it is none.
func (t *Table) parkedIn(ci uint32, offset uint64) uint32 {
	lane := t.cursors.At(ci).lane
	if lane == 0 {
		return 0
	}
	return t.index.get(ofTree(ci), &t.lanes.At(lane).of, offset)
}

// unpark takes a message from those that are parked, and returns its line, which the caller tidies; 0: it is none.
func (t *Table) unpark(ci uint32, offset uint64) uint32 {
	l := t.parkedIn(ci, offset)
	if l == 0 {
		return 0
	}
	x, lane := t.lines.Mut(l), t.laneOf(ci)
	t.index.remove(ofTree(ci), &lane.of, offset)
	x.parked--
	lane.nParked--
	t.parked--
	for x.chain > 0 && t.index.get(ofTree(ci), &lane.of, x.head) == 0 {
		next, _ := following(&t.index, t.far, ci, lane, x.head)
		t.index.remove(nextTree(ci), &lane.next, x.head)
		delete(t.far, messagePlace{x.head, ci})
		x.head = next
		x.chain--
	}
	return l
}

// dropParked ends a parked message without anybody having had it. It is false if there is none at the offset.
func (t *Table) dropParked(ci uint32, offset uint64) bool {
	l := t.unpark(ci, offset)
	if l != 0 {
		t.tidy(l)
	}
	return l != 0
}

// takeParked makes a parked message an entry, on no list and without a timer, which has its line. It is zero if there is
// no such message.
func (t *Table) takeParked(ci uint32, c *cursor, offset uint64) (i uint32) {
	l := t.unpark(ci, offset)
	if l == 0 {
		return 0
	}
	i = t.entries.Alloc()
	*t.entries.Mut(i) = entry{offset: offset, cursor: ci}
	t.index.set(ci, &c.tree, offset, i)
	t.members.add(member{offset, ci, l})
	return i
}

// nextParked is the first parked message of a queue from an offset on.
func (t *Table) nextParked(c *cursor, from uint64) (offset uint64, ok bool) {
	if c.lane != 0 && t.lanes.At(c.lane).nParked > 0 {
		t.index.walkFrom(&t.lanes.At(c.lane).of, from, func(at uint64, _ uint32) bool {
			offset, ok = at, true
			return false
		})
	}
	return offset, ok
}

// Parked is how many messages of all subscriptions wait for their key and were never given out.
func (t *Table) Parked() int { return t.parked }
