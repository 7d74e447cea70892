package lease

import (
	"fmt"
	"maps"
	"slices"

	"github.com/leasemq/leasemq/internal/container/slab"
)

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

// PopMarks holds the marks of all live sessions.
type PopMarks struct {
	marks *slab.Slab[popMark]
	first []uint32 // head of each session's list, by session slot
}

// At returns the mark of one pop slot of the session in the slot holder.
func (p *PopMarks) At(holder uint32, slot uint8) PopMark {
	if int(holder) < len(p.first) {
		for i := p.first[holder]; i != 0; i = p.marks.At(i).next {
			if m := p.marks.At(i); m.slot == slot {
				return m.PopMark
			}
		}
	}
	return PopMark{}
}

// set records m as the latest successful pop in one pop slot of a session.
func (p *PopMarks) set(holder uint32, slot uint8, m PopMark) {
	for int(holder) >= len(p.first) {
		p.first = append(p.first, 0)
	}
	last := uint32(0)
	i := p.first[holder]
	for i != 0 && p.marks.At(i).slot < slot {
		last, i = i, p.marks.At(i).next
	}
	if i != 0 && p.marks.At(i).slot == slot {
		p.marks.Mut(i).PopMark = m
		return
	}
	fresh := p.marks.Alloc()
	*p.marks.Mut(fresh) = popMark{PopMark: m, next: i, slot: slot}
	if last != 0 {
		p.marks.Mut(last).next = fresh
	} else {
		p.first[holder] = fresh
	}
}

// clear frees the pop marks of a session that has ended.
func (p *PopMarks) clear(holder uint32) {
	if int(holder) >= len(p.first) {
		return
	}
	for i := p.first[holder]; i != 0; {
		next := p.marks.At(i).next
		p.marks.Free(i)
		i = next
	}
	p.first[holder] = 0
}

// Len returns the number of pop marks of all sessions.
func (p *PopMarks) Len() int { return p.marks.Len() }

// hash adds the marks to a hash, in the order of their sessions.
func (p *PopMarks) hash(sessionID func(slot uint32) uint64, put func(...uint64)) {
	marks := map[uint64]uint32{} // first pop mark, by session id
	for holder, i := range p.first {
		if i != 0 {
			marks[sessionID(uint32(holder))] = i
		}
	}
	for _, session := range slices.Sorted(maps.Keys(marks)) {
		for i := marks[session]; i != 0; i = p.marks.At(i).next {
			m := p.marks.At(i)
			put(session, uint64(m.slot), m.Sequence, m.Token, uint64(m.Sub))
		}
	}
}

func (p *PopMarks) audit() error {
	n := 0
	for holder, i := range p.first {
		for last := -1; i != 0; i = p.marks.At(i).next {
			m := p.marks.At(i)
			if int(m.slot) <= last || m.Sequence == 0 || m.Token == 0 {
				return fmt.Errorf("invalid mark for pop slot %d of session slot %d, after pop slot %d: sequence %d, token %d",
					m.slot, holder, last, m.Sequence, m.Token)
			}
			last = int(m.slot)
			n++
		}
	}
	if n != p.marks.Len() {
		return fmt.Errorf("%d pop marks are listed, but %d are allocated", n, p.marks.Len())
	}
	return nil
}
