package heartbeat

import (
	"encoding/binary"
	"fmt"
	"maps"
	"slices"

	"github.com/cespare/xxhash/v2"
)

// slots maps the id of every live or remembered session to its slot.
func (r *Registry) slots() map[uint64]uint32 {
	slots := maps.Clone(r.ended)
	for l := range r.live.all() {
		slots[l.ID] = l.Slot
	}
	return slots
}

// Hash returns a hash of the recorded state, which excludes signs of life. It visits every group and session.
func (r *Registry) Hash() uint64 {
	h := xxhash.New()
	put := func(vs ...uint64) {
		var b [8]byte
		for _, v := range vs {
			binary.LittleEndian.PutUint64(b[:], v)
			_, _ = h.Write(b[:]) // never fails
		}
	}
	put(uint64(r.nextGroup), r.lastID, uint64(r.endedCount))
	for _, id := range r.sortedIDs(slices.Collect(maps.Keys(r.groupNames))) {
		g := r.groups.At(r.groupIDs[id])
		put(uint64(g.live))
		_, _ = h.Write(g.row(nil))
		if g.stated.n > 0 { // the hash must be that of the previous release
			_, _ = h.Write(g.statedRow(nil))
		}
	}
	slots := r.slots()
	for _, id := range slices.Sorted(maps.Keys(slots)) {
		s := r.sessions.At(slots[id])
		ended := uint64(0)
		if s.ended {
			ended = 1
		}
		put(s.id, uint64(r.groups.At(s.group).id)<<32|uint64(s.owner), uint64(s.heartbeatMs)<<32|uint64(s.timeoutMs), ended, uint64(s.cause), uint64(s.endedMs))
		_, _ = h.Write(s.nonce[:])
		if w, ok := s.worker(); ok {
			_, _ = h.Write(w.Append(nil))
		}
		for _, text := range [...]*text{&s.consumer, &s.info} {
			put(uint64(text.n)) // the length keeps adjacent strings apart
			_, _ = h.Write(text.b[:text.n])
		}
	}
	for i := r.endedHead; i != 0; i = r.sessions.At(i).nextEnded {
		put(r.sessions.At(i).id)
	}
	return h.Sum64()
}

// Audit recomputes the registry's counters and links, and returns the first inconsistency.
func (r *Registry) Audit() error {
	live, listed := map[uint32]uint32{}, map[uint32]int{}
	ended, slots := uint32(0), r.slots()
	for id, i := range slots {
		s := r.sessions.At(i)
		if s.id != id {
			return fmt.Errorf("session %d is indexed under id %d", s.id, id)
		}
		listed[s.group]++
		if s.ended {
			ended++
			continue
		}
		live[s.group]++
		if c, ok := r.consumers[consumerKey{r.groups.At(s.group).id, s.consumer.String()}]; !ok || c != i {
			return fmt.Errorf("session %d is not its consumer's current session", id)
		}
		l, ok := r.Live(id)
		if !ok || r.liveBySlot[i] != l {
			return fmt.Errorf("session %d is live but is missing from the live table", id)
		}
		if _, ok := r.wheel.Scheduled(i); !ok && !l.suspect {
			return fmt.Errorf("session %d is live but has no timer", id)
		}
	}
	for id, slot := range r.groupIDs {
		if g := r.groups.At(slot); g.live != live[slot] {
			return fmt.Errorf("group %d counts %d sessions, has %d", id, g.live, live[slot])
		}
		n := 0
		for i, before := r.groups.At(slot).first, uint32(0); i != 0 && n <= listed[slot]; before, i = i, r.sessions.At(i).nextInGroup {
			if s := r.sessions.At(i); s.group != slot || s.prevInGroup != before {
				return fmt.Errorf("session %d is out of place among those of group %d", s.id, id)
			}
			n++
		}
		if n != listed[slot] {
			return fmt.Errorf("group %d lists %d sessions, has %d", id, n, listed[slot])
		}
	}
	if ended != r.endedCount || len(slots) != r.sessions.Len() {
		return fmt.Errorf("%d ended sessions are kept, %d counted; %d sessions are indexed, %d in memory",
			ended, r.endedCount, len(slots), r.sessions.Len())
	}
	return r.auditEnded()
}

// auditEnded checks the list of ended sessions, and the sizes of the lookup tables.
func (r *Registry) auditEnded() error {
	n, last := uint32(0), uint32(0)
	for i := r.endedHead; i != 0 && n <= r.endedCount; i = r.sessions.At(i).nextEnded {
		if s := r.sessions.At(i); !s.ended || (last != 0 && s.endedMs < r.sessions.At(last).endedMs) || s.prevEnded != last {
			return fmt.Errorf("session %d is out of place among the ended ones", s.id)
		}
		if _, timed := r.wheel.Scheduled(i); timed {
			return fmt.Errorf("session %d has ended and has a timer", r.sessions.At(i).id)
		}
		n, last = n+1, i
	}
	if n != r.endedCount || last != r.endedTail {
		return fmt.Errorf("%d ended sessions are listed, %d counted; the last is %d, not %d", n, r.endedCount, last, r.endedTail)
	}
	live := 0
	for range r.live.all() {
		live++
	}
	if live != len(r.consumers) || int(r.endedCount) != len(r.ended) {
		return fmt.Errorf("%d live sessions, %d consumers; %d ended sessions are indexed, %d counted", live, len(r.consumers), len(r.ended), r.endedCount)
	}
	return nil
}
