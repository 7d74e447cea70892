package lease

// UnsettledBetween calls visit, in offset order, for each leased, requeued, blocked or dead message of a queue in the
// range [from, end), until visit returns false.
func (t *Table) UnsettledBetween(slot uint32, queue uint16, from, end uint64, visit func(offset uint64) bool) {
	c := t.cursors.At(t.queues[slot][queue])
	blocked, any := t.Keys.NextBlocked(c.keys, from)
	if c.leased+c.requeued+c.nDead == 0 && !any {
		return
	}
	visitBlocked := func(below uint64) bool {
		for any && blocked < min(below, end) {
			if !visit(blocked) {
				return false
			}
			blocked, any = t.Keys.NextBlocked(c.keys, blocked+1)
		}
		return true
	}
	stopped := false
	t.index.WalkFrom(&c.entries, from, func(offset uint64, i uint32) bool {
		if offset >= end {
			return false
		}
		stopped = !visitBlocked(offset) || t.entries.At(i).state != finished && !visit(offset)
		return !stopped
	})
	if !stopped {
		visitBlocked(end)
	}
}

// IsUnsettled reports whether a message is leased, requeued, blocked or dead in a subscription. It is false for a
// message that the subscription has not reached.
func (t *Table) IsUnsettled(slot uint32, queue uint16, offset uint64) bool {
	if e := t.find(slot, queue, offset); e != nil {
		return e.state != finished
	}
	return int(queue) < len(t.queues[slot]) && t.isBlocked(t.queues[slot][queue], offset)
}

// Retain applies the part of a RETAIN record that moves the beginning of one queue from before to begin. In every
// subscription, it drops the unfinished messages in that range, except those for which kept reports that a copy exists.
// It then moves the cursors up to begin. Unfinished messages below before need no check, because they all have copies.
func (t *Table) Retain(topic uint32, queue uint16, before, begin uint64, stampMs int64, kept func(offset uint64) bool) {
	for _, slot := range t.Subs.OfTopic(topic) {
		if int(queue) >= len(t.queues[slot]) {
			t.violate("retention moves unknown queue %d of subscription %d to offset %d",
				queue, t.subs.At(slot).id, begin)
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
		t.dropUpTo(ci, begin)
		t.Endings.Expire(slot, stampMs)
	}
}

// DropMessage drops one message from every subscription that has not finished it. The message lies below the beginning
// of its queue, and its last copy is gone.
func (t *Table) DropMessage(topic uint32, queue uint16, offset uint64, stampMs int64) {
	for _, slot := range t.Subs.OfTopic(topic) {
		if int(queue) < len(t.queues[slot]) && t.IsUnsettled(slot, queue, offset) {
			t.drop(t.queues[slot][queue], offset, stampMs)
			t.Endings.Expire(slot, stampMs)
		}
	}
}

// dropAt drops a message that a pop found to be deleted. The message must be requeued, blocked, or the next one of the
// cursor.
func (t *Table) dropAt(g *grantBatch, ci uint32, c *cursor, offset uint64) {
	switch i := t.index.Get(ci, &c.entries, offset); {
	case i != 0 && t.entries.At(i).state == requeued, i == 0 && t.isBlocked(ci, offset):
		t.drop(ci, offset, g.stampMs)
	case i == 0 && offset == c.next:
		c.next++
		c.forgetEndingsBelow(c.next)
		t.noteDropped(c, offset, c.next)
		c.dropped++
		t.dropped++
	default:
		t.violate("offset %d is dropped, but is not requeued, blocked or at the cursor, which is at %d", offset, c.next)
	}
}

// drop finishes an unfinished message that was deleted from the log. Unless the message was blocked, it gets a
// tombstone, so that a later ack is not answered with OK.
func (t *Table) drop(ci uint32, offset uint64, stampMs int64) {
	c := t.cursors.Mut(ci)
	if t.Keys.DropBlocked(c.keys, offset) { // a blocked message has no receipt, so it needs no tombstone
		c.forgetEndingsBelow(offset + 1)
		t.noteDropped(c, offset, offset+1)
		c.dropped++
		t.dropped++
		return
	}
	i := t.index.Get(ci, &c.entries, offset)
	if e := t.entries.At(i); e.state == leased {
		if h, ok := t.keyHoldFor(i); ok && t.OnLeaseDropped != nil {
			t.OnLeaseDropped(e.holder, h)
		}
		t.leaveLeased(c, i)
	} else {
		t.leaveUnleased(c, i)
	}
	t.entries.Mut(i).ending = endedDropped
	t.dropped++
	t.finish(ci, c, i, stampMs)
}

// dropUpTo moves cursor ci up to begin, and counts the messages without an entry that it passes as dropped.
func (t *Table) dropUpTo(ci uint32, begin uint64) {
	if c := t.cursors.At(ci); c.next < begin {
		t.noteDropped(c, c.next, begin)
	}
	n := t.advanceCursor(ci, begin)
	t.cursors.Mut(ci).dropped += n
	t.dropped += n
}

// advanceCursor moves cursor ci up to begin, and returns how many of the passed messages have no entry. The caller must
// add that number to one of the cursor's totals. Finished entries that are passed become tombstones.
func (t *Table) advanceCursor(ci uint32, begin uint64) (n uint64) {
	c := t.cursors.Mut(ci)
	if c.next >= begin {
		return 0
	}
	from := c.next
	n = begin - from
	c.next = begin
	c.forgetEndingsBelow(begin)
	if c.ahead == 0 {
		return n
	}
	var done []uint32
	t.index.Walk(&c.entries, func(offset uint64, i uint32) bool {
		switch {
		case offset < from:
		case offset >= begin:
			return false
		default:
			c.ahead--
			n--
			if t.entries.At(i).state == finished {
				done = append(done, i)
			}
		}
		return true
	})
	for _, i := range done {
		t.makeTombstone(ci, c, i)
	}
	return n
}
