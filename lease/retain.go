package lease

// UnsettledBetween calls visit with the offsets from from up to end, end not among them, that a subscription knows on a
// queue and has not settled; in order, until it returns false.
func (t *Table) UnsettledBetween(slot uint32, queue uint16, from, end uint64, visit func(offset uint64) bool) {
	c := t.cursors.At(t.queues[slot][queue])
	parked, any := t.nextParked(c, from)
	if c.leased+c.waiting+c.nDead == 0 && !any {
		return
	}
	visitParked := func(below uint64) bool {
		for any && parked < min(below, end) {
			if !visit(parked) {
				return false
			}
			parked, any = t.nextParked(c, parked+1)
		}
		return true
	}
	stopped := false
	t.index.walkFrom(&c.tree, from, func(offset uint64, i uint32) bool {
		if offset >= end {
			return false
		}
		stopped = !visitParked(offset) || t.entries.At(i).state != settled && !visit(offset)
		return !stopped
	})
	if !stopped {
		visitParked(end)
	}
}

// UnsettledBelow is UnsettledBetween from offset 0.
//
// Deprecated: Use [Table.UnsettledBetween].
func (t *Table) UnsettledBelow(slot uint32, queue uint16, end uint64, visit func(offset uint64) bool) {
	t.UnsettledBetween(slot, queue, 0, end, visit)
}

// IsUnsettled tells whether a subscription knows a message and has not settled it.
func (t *Table) IsUnsettled(slot uint32, queue uint16, offset uint64) bool {
	if e := t.find(slot, queue, offset); e != nil {
		return e.state != settled
	}
	return int(queue) < len(t.queues[slot]) && t.isParked(t.queues[slot][queue], offset)
}

// Retain applies what a RETAIN record says of one queue: the messages below begin are gone, but for those that kept
// tells of. What a subscription has not settled of the others is dropped, and its cursor goes on at begin. Before,
// the queue began at before: kept would tell of all that is unsettled below that.
func (t *Table) Retain(topic uint32, queue uint16, before, begin uint64, stampMs int64, kept func(offset uint64) bool) {
	for _, slot := range t.ofTopic[topic] {
		if int(queue) >= len(t.queues[slot]) {
			t.violate("queue %d of subscription %d begins at %d", queue, t.subs.At(slot).id, begin)
			continue
		}
		ci := t.queues[slot][queue]
		var gone []uint64
		t.UnsettledBetween(slot, queue, before, begin, func(offset uint64) bool {
			if !kept(offset) {
				gone = append(gone, offset)
			}
			return true
		})
		for _, offset := range gone {
			t.drop(ci, offset, stampMs)
		}
		t.passTo(ci, begin)
		t.evict(slot, stampMs)
	}
}

// DropMessage applies the loss of one message below the beginning of its queue: nothing of it is left.
func (t *Table) DropMessage(topic uint32, queue uint16, offset uint64, stampMs int64) {
	for _, slot := range t.ofTopic[topic] {
		if int(queue) < len(t.queues[slot]) && t.IsUnsettled(slot, queue, offset) {
			t.drop(t.queues[slot][queue], offset, stampMs)
			t.evict(slot, stampMs)
		}
	}
}

// dropAt applies that a message is gone which a pop came upon: one that waits to be granted again, or the next one of the cursor.
func (t *Table) dropAt(g *granting, ci uint32, c *cursor, offset uint64) {
	switch i := t.index.get(ci, &c.tree, offset); {
	case i != 0 && t.entries.At(i).state == waiting, i == 0 && t.isParked(ci, offset):
		t.drop(ci, offset, g.stampMs)
	case i == 0 && offset == c.next:
		c.next++
		c.doubtBelow(c.next)
		c.dropped++
		t.dropped++
	default:
		t.violate("offset %d is dropped, the cursor is at %d", offset, c.next)
	}
}

// drop ends a message that a cursor knows and that is gone: remembered, so that no receipt of it is told that it was settled.
func (t *Table) drop(ci uint32, offset uint64, stampMs int64) {
	c := t.cursors.Mut(ci)
	if t.dropParked(ci, offset) { // it never had a receipt
		c.doubtBelow(offset + 1)
		c.dropped++
		t.dropped++
		return
	}
	i := t.index.get(ci, &c.tree, offset)
	if e := t.entries.At(i); e.state == leased {
		if h, ok := t.keyHoldFor(i); ok && t.OnLeaseDropped != nil {
			t.OnLeaseDropped(e.holder, h)
		}
		t.leaveLeased(c, i)
	} else {
		t.leaveUnheld(c, i)
	}
	t.entries.Mut(i).ending = endedDropped
	t.dropped++
	t.remember(ci, c, i, stampMs)
}

// passTo moves a cursor over offsets that are gone.
func (t *Table) passTo(ci uint32, begin uint64) {
	n := t.pass(ci, begin)
	t.cursors.Mut(ci).dropped += n
	t.dropped += n
}

// pass moves a cursor up to an offset, and tells how many messages it has passed of which the table knew nothing ahead
// of the cursor. The others count as what they are.
func (t *Table) pass(ci uint32, begin uint64) (n uint64) {
	c := t.cursors.Mut(ci)
	if c.next >= begin {
		return 0
	}
	from := c.next
	n = begin - from
	c.next = begin
	c.doubtBelow(begin)
	if c.ahead == 0 {
		return n
	}
	var done []uint32
	t.index.walk(&c.tree, func(offset uint64, i uint32) bool {
		switch {
		case offset < from:
		case offset >= begin:
			return false
		default:
			c.ahead--
			n--
			if t.entries.At(i).state == settled {
				done = append(done, i)
			}
		}
		return true
	})
	for _, i := range done {
		t.keep(ci, c, i)
	}
	return n
}
