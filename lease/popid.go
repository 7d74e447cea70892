package lease

// A pop is identified by a pop slot of its session and a sequence number within that slot, and its GRANT record carries
// both. If the answer is lost, the client repeats the pop and receives the same leases. For this purpose the table
// keeps a mark for each pop slot that a live session has used. The leases themselves are on their holder's list.

// PopMark identifies the latest pop in a pop slot that was granted messages. The zero value means that there was none.
type PopMark struct {
	Sequence uint64
	Token    uint64
	Sub      uint32 // subscription id
}

// popMark is an element of a session's list of marks, which is sorted by pop slot.
type popMark struct {
	PopMark
	next uint32
	slot uint8
}

// PopMark returns the mark of one pop slot of the session in the slot holder.
func (t *Table) PopMark(holder uint32, slot uint8) PopMark {
	if int(holder) < len(t.firstPopMark) {
		for i := t.firstPopMark[holder]; i != 0; i = t.popMarks.At(i).next {
			if m := t.popMarks.At(i); m.slot == slot {
				return m.PopMark
			}
		}
	}
	return PopMark{}
}

// setPopMark records m as the latest successful pop in one pop slot of a session.
func (t *Table) setPopMark(holder uint32, slot uint8, m PopMark) {
	for int(holder) >= len(t.firstPopMark) {
		t.firstPopMark = append(t.firstPopMark, 0)
	}
	last := uint32(0)
	i := t.firstPopMark[holder]
	for i != 0 && t.popMarks.At(i).slot < slot {
		last, i = i, t.popMarks.At(i).next
	}
	if i != 0 && t.popMarks.At(i).slot == slot {
		t.popMarks.Mut(i).PopMark = m
		return
	}
	fresh := t.popMarks.Alloc()
	*t.popMarks.Mut(fresh) = popMark{PopMark: m, next: i, slot: slot}
	if last != 0 {
		t.popMarks.Mut(last).next = fresh
	} else {
		t.firstPopMark[holder] = fresh
	}
}

// clearPopMarks frees the pop marks of a session that has ended.
func (t *Table) clearPopMarks(holder uint32) {
	if int(holder) >= len(t.firstPopMark) {
		return
	}
	for i := t.firstPopMark[holder]; i != 0; {
		next := t.popMarks.At(i).next
		t.popMarks.Free(i)
		i = next
	}
	t.firstPopMark[holder] = 0
}

// EachOf calls visit, oldest first, for each lease with the given token that the session in the slot holder still
// holds.
func (t *Table) EachOf(holder uint32, token uint64, visit func(queue uint16, offset uint64, g Granted)) {
	for i := t.leasesOf(holder).head; i != 0; {
		e := t.entries.At(i)
		i = e.next
		if e.token == token {
			g := e.granted()
			g.Checkpoint = t.noteOf(e).Checkpoint
			visit(t.cursors.At(e.cursor).queue, e.offset, g)
		}
	}
}

// Marks returns the number of pop marks of all sessions.
func (t *Table) Marks() int { return t.popMarks.Len() }
