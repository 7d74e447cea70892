package timingwheel

import "math/bits"

// occupancy is a bitmap of the non-empty slots of a level.
type occupancy [slots / 64]uint64

func (o *occupancy) set(slot uint32) { o[slot/64] |= 1 << (slot % 64) }

func (o *occupancy) clear(slot uint32) { o[slot/64] &^= 1 << (slot % 64) }

// first returns the distance from the slot number from to the next occupied slot, wrapping around. ok is false if all
// slots are empty.
func (o *occupancy) first(from int64) (distance int64, ok bool) {
	const words = slots / 64
	i := uint32(from) & slotMask
	word, bit := i/64, i%64
	if x := o[word] >> bit; x != 0 {
		return int64(bits.TrailingZeros64(x)), true
	}
	if x := o[(word+1)%words]; x != 0 {
		return int64(64 - bit + uint32(bits.TrailingZeros64(x))), true
	}
	if x := o[word] & (1<<bit - 1); x != 0 {
		return int64(128 - bit + uint32(bits.TrailingZeros64(x))), true
	}
	return 0, false
}

// head returns the index of the list head for a slot of a level. slot is absolute: the time divided by the slot width.
func head(level int, slot int64) uint32 {
	return firstSlot + uint32(level)*slots + uint32(slot)&slotMask
}

// place links node i into the list that is right for deadline at the wheel's current position.
func (w *Wheel) place(i uint32, n *node, deadline int64) {
	if deadline <= w.pos {
		w.link(i, n, late, deadline)
		return
	}
	// If the distance has 6l+1 to 6l+6 bits, the slot numbers of deadline and pos differ by at most one at level l+1,
	// by at least one at level l, and by at least 64 at level l-1. The level is therefore l, or l-1 if they differ by
	// exactly one at level l.
	level := (bits.Len64(uint64(deadline-w.pos)) - 1) / slotBits
	if level > 0 && deadline>>(level*slotBits)-w.pos>>(level*slotBits) <= 1 {
		level--
	}
	if level >= levels {
		if w.empty(overflow) || deadline < w.overflowMin {
			w.overflowMin = deadline
		}
		w.link(i, n, overflow, deadline)
		return
	}
	h := head(level, deadline>>(level*slotBits))
	w.link(i, n, h, deadline)
	w.occupied[level].set((h - firstSlot) % slots)
}

// earliest returns the occupied slot that starts first, and its start time. In a tie, the highest level wins. The level
// number levels stands for the overflow lists. ok is false if all slots and the overflow lists are empty.
func (w *Wheel) earliest() (level int, slot, at int64, ok bool) {
	for l := range levels {
		from := w.pos>>(l*slotBits) + 1
		if d, found := w.occupied[l].first(from); found {
			if t := (from + d) << (l * slotBits); !ok || t <= at {
				level, slot, at, ok = l, from+d, t, true
			}
		}
	}
	if least, found := w.earliestOverflow(); found {
		// The bound can be in the past if its entry was postponed or cancelled. Scan the list at the next opportunity.
		s := max(least>>spanShift, w.pos>>spanShift+1)
		if t := s << spanShift; !ok || t <= at {
			level, slot, at, ok = levels, s, t, true
		}
	}
	return level, slot, at, ok
}

// earliestOverflow returns a lower bound for the deadlines in the overflow lists. ok is false if they are empty.
func (w *Wheel) earliestOverflow() (least int64, ok bool) {
	least = maxDeadline
	if !w.empty(scan) {
		least, ok = w.scanMin, true
	}
	if !w.empty(overflow) {
		least, ok = min(least, w.overflowMin), true
	}
	return least, ok
}

// cascade moves up to limit entries of a slot to the lists where they now belong. It returns the unused part of limit,
// or -1 if the slot is not empty yet. pos must be in the preceding slot, so that no entry returns to the same list.
func (w *Wheel) cascade(level int, slot int64, limit int) int {
	if level == levels {
		return w.cascadeOverflow(limit)
	}
	return w.placeAll(head(level, slot), limit)
}

// placeAll is cascade for the list with the head h.
func (w *Wheel) placeAll(h uint32, limit int) int {
	hd := w.node(h)
	for hd.next != h {
		if limit <= 0 {
			return -1
		}
		limit--
		i := hd.next
		n := w.node(i)
		w.unlink(n)
		w.place(i, n, n.deadline())
	}
	return limit
}

// cascadeOverflow is cascade for the overflow list. Entries that are still too far away return to that list.
func (w *Wheel) cascadeOverflow(limit int) int {
	hd := w.node(scan)
	if hd.next == scan {
		w.splice(overflow, scan)
		w.scanMin = w.overflowMin
	}
	return w.placeAll(scan, limit)
}

// prepare cascades the next slot of each level ahead of time, at twice the pace that would just empty it before it
// starts. It reports whether limit made a crowded slot fall behind that pace.
func (w *Wheel) prepare(limit int) (behind bool) {
	for l := 1; l < levels; l++ {
		slot := w.pos>>(l*slotBits) + 1
		count := int64(w.counts[l][slot&slotMask])
		elapsed := w.pos - w.paced[l]
		w.paced[l] = w.pos
		if count == 0 {
			continue
		}
		// The slot is in the future, so left >= 1. The product fits: count < 2^32, and elapsed < left <= 2^31.
		left := slot<<(l*slotBits) - w.pos
		quota := count
		if elapsed < left {
			quota = min(count, count*elapsed/left*2+prepareMin)
		}
		if allowed := int64(max(limit, 0)); quota > allowed {
			if count >= prepareCrowded && quota > prepareMin {
				behind = true
				// Leave the unfinished share of the work to the next call.
				w.paced[l] -= elapsed - int64(float64(elapsed)*float64(allowed)/float64(quota))
			}
			quota = allowed
		}
		w.cascade(l, slot, int(quota))
		limit -= int(quota)
	}
	if limit > 0 {
		if least, ok := w.earliestOverflow(); ok && least>>spanShift <= w.pos>>spanShift+1 {
			w.cascadeOverflow(limit)
		}
	}
	return behind
}
