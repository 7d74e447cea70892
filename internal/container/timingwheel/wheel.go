// Package timingwheel tracks large numbers of deadlines, such as those of leases, back-offs, sessions and waiting pops.
//
// It implements a hierarchical timing wheel (Varghese and Lauck, 1987) over int64 milliseconds. There are six levels of
// slots. A slot is 1 ms wide at level 0, and 64 times wider at each higher level. Scheduling, moving and cancelling a
// timer take constant time. A timer never fires early, and fires late only if Advance is called late.
//
// # Levels
//
// To cascade a slot is to move its entries to lower levels. A textbook wheel has 64 slots per level, and cascades a
// slot at the moment it starts. A slot of level 3 is 262 s wide, so ten million five-minute leases would all move at
// once, and delay the first one that is due. Here each level has 128 slots, which cover the current slot of the level
// above and the next one. A slot can therefore be cascaded during the whole preceding slot, a few entries per Advance,
// and is normally empty when it starts.
//
// At time pos, a deadline d belongs to slot (d >> 6l) mod 128 of the lowest level l for which
//
//	(d >> 6(l+1)) - (pos >> 6(l+1)) <= 1
//
// Deadlines beyond level 5 (2.2 to 4.4 years away) wait in an overflow list until they come within range.
//
// # Invariants
//
//  1. Occupied slots are in the future. For each occupied slot k of level l, pos < k << 6l and k - (pos >> 6l) < 128,
//     so slot numbers modulo 128 are unambiguous.
//  2. No entry is due before its slot starts. An entry may be due after its slot ends, because postponing a deadline
//     only overwrites it. The entry moves when its slot is cascaded.
//  3. Every deadline at or before pos is in the list due or the list late.
//  4. pos enters a slot above level 0 only when that slot is empty.
//
// # Memory and locks
//
// The wheel stores 16 bytes per id, without pointers, in chunks of 64 KiB that are never copied. An id is the index of
// the caller's own entry (a lease, session or waiting pop), so scheduling a timer needs no allocation of its own. The
// package has no locks.
package timingwheel

import "math"

const (
	levels    = 6
	slotBits  = 6   // a slot is 64 times as wide as a slot of the level below
	slots     = 128 // slots per level: two rounds of 64
	slotMask  = slots - 1
	spanShift = levels * slotBits // a deadline 1 << spanShift ms away may be beyond the highest level
)

// A node stores its deadline with a ten-bit list index, so deadlines are clamped to 53 bits and a sign (285,000 years).
const (
	maxDeadline = math.MaxInt64 >> listBits
	minDeadline = math.MinInt64 >> listBits
)

const (
	// prepareMin is the number of entries that prepare cascades from a slot in addition to those that its pace
	// requires, if the limit of Advance allows.
	prepareMin = 64
	// prepareCrowded is the slot size from which Advance asks to be called again if prepare falls behind.
	prepareCrowded = 4096
)

// Wheel is a hierarchical timing wheel. Create it with New. It is not safe for concurrent use, so the lock that guards
// the caller's entries must guard the wheel too. In the broker, that is the journal lock.
type Wheel struct {
	pos    int64 // every deadline at or before pos has fired, or is in the list due or late
	target int64 // latest time passed to Advance; ahead of pos only if the limit ended that call early

	// paced is, for each level, the time up to which prepare has kept its pace in cascading the next slot.
	paced [levels]int64

	length   int // number of scheduled ids
	occupied [levels]occupancy
	counts   [levels][slots]uint32 // entries per slot, except at level 0
	nodes    []*chunk

	// Lower bounds for the deadlines in the lists scan and overflow. Each is meaningless while its list is empty.
	scanMin, overflowMin int64
}

// New returns an empty wheel whose current time is now.
func New(now int64) *Wheel {
	now = clamp(now)
	w := &Wheel{pos: now, target: now, scanMin: maxDeadline, overflowMin: maxDeadline}
	for l := range w.paced {
		w.paced[l] = now
	}
	w.nodes = append(w.nodes, new(chunk))
	for h := uint32(1); h < listCount; h++ {
		n := w.node(h)
		n.next, n.prev = h, h
	}
	return w
}

// Schedule sets the deadline of id, and replaces any previous one. The first Advance that reaches the deadline fires id
// once. A deadline that has already passed fires in the next call of Advance, never in a running one. Schedule panics
// if id is 0 or one of the 1,024 highest values.
func (w *Wheel) Schedule(id uint32, deadline int64) {
	deadline = clamp(deadline)
	i := w.index(id)
	n := w.node(i)
	if n.next == 0 {
		w.length++
		w.place(i, n, deadline)
		return
	}
	if deadline >= n.deadline() {
		// The node can stay in its list, which is visited no later than the old deadline, and be moved then. This makes
		// renewals, the most common change, cheap.
		n.setDeadline(deadline)
		return
	}
	w.unlink(n)
	w.place(i, n, deadline)
}

// Cancel removes the deadline of id, if it has one.
func (w *Wheel) Cancel(id uint32) {
	n := w.find(id)
	if n == nil || n.next == 0 {
		return
	}
	w.unlink(n)
	w.length--
}

// Scheduled returns the deadline of id. ok is false if it has none.
func (w *Wheel) Scheduled(id uint32) (deadline int64, ok bool) {
	n := w.find(id)
	if n == nil || n.next == 0 {
		return 0, false
	}
	return n.deadline(), true
}

// Len returns the number of scheduled ids.
func (w *Wheel) Len() int { return w.length }

// Now returns the latest time that was passed to Advance or New.
func (w *Wheel) Now() int64 { return w.target }

// Next returns a lower bound for the earliest deadline, or Now if that is later. ok is false if nothing is scheduled.
// The bound is exact for a deadline that is less than 64 ms away and was not moved. Otherwise, advancing to the bound
// makes the next result more precise.
func (w *Wheel) Next() (at int64, ok bool) {
	if w.length == 0 {
		return w.target, false
	}
	if !w.empty(due) || !w.empty(late) {
		return w.target, true
	}
	_, _, at, ok = w.earliest()
	return max(at, w.target), ok
}

// Advance moves the wheel's time to now, and calls fire for each id that is due. It first fires the ids whose deadlines
// had passed when they were scheduled, and then the others by deadline. The order among equal deadlines is
// deterministic. An id is no longer scheduled when it fires. fire may schedule or cancel any id, including its own, but
// must not call Advance. If now is before Now, the time stays unchanged.
//
// limit bounds the number of ids fired plus entries moved between levels. If more is true, work is left: let other
// goroutines run, and call Advance again with the same now. That means that due ids remain or, rarely, that a slot with
// thousands of entries must be cascaded faster than limit allows.
func (w *Wheel) Advance(now int64, limit int, fire func(id uint32)) (more bool) {
	w.target = max(w.target, clamp(now))
	w.splice(late, due)
	for {
		for !w.empty(due) {
			if limit <= 0 {
				return true
			}
			limit--
			i := w.node(due).next
			n := w.node(i)
			w.unlink(n)
			if d := n.deadline(); d > w.pos {
				w.place(i, n, d) // its deadline was postponed
				continue
			}
			w.length--
			fire(i - listSpace)
		}
		level, slot, at, ok := w.earliest()
		if !ok || at > w.target {
			break
		}
		if level == 0 {
			w.pos = at
			h := head(0, slot)
			w.splice(h, due)
			w.occupied[0].clear(h - firstSlot)
			continue
		}
		// To keep invariant 4, stop just before the slot until it is empty. Nothing is due earlier.
		w.pos = at - 1
		if limit = w.cascade(level, slot, limit); limit < 0 {
			return true
		}
	}
	w.pos = w.target
	behind := w.prepare(limit)
	return behind || !w.empty(late)
}

func clamp(t int64) int64 { return min(max(t, minDeadline), maxDeadline) }
