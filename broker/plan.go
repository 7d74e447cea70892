package broker

import (
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/reindex"
)

// What a pop is given. Nothing that can be had waits for ever behind the rest:
//
//   - Queues take turns: an answer begins with the next queue, behind that of the answer before, that has something
//     (subRun.turn).
//   - In a queue, what came back and what is new take turns: each goes first in every other answer while there is some
//     of both (subRun.newFirst).
//   - What came back is given in the order in which it became visible, what is new in the order of its offsets. A
//     delayed message gets its offset when it is due, and is a new one then.
//   - A message that was given back unseen is a new one that has kept its place.
//
// Turns are no part of the state: GRANT records say what was given.

// plan is the grant that is being put together. The section reuses it.
type plan struct {
	runs  []codec.GrantRun
	rows  []popRow
	bytes int
	pass  int  // offsets passed without a grant
	again bool // somebody may have begun with one of the messages before
	known bool // one of the messages was granted before
	load  bool
	nowMs int64 // lease clock, read finely
	byKey
}

// queuePlan is what the plan goes by in one queue.
type queuePlan struct {
	q         uint16
	slot      uint32 // of the queue
	pos       lease.Position
	room      int  // leases that the group's cap leaves
	unsettled int  // messages between first grant and settling, with the planned ones
	most      int  // rows of the whole plan
	ruled     bool // the group has order, or limits, by key
}

// planQueue adds to the plan what a queue has for w. It is true when the queue has nothing more that
// could be granted before something happens that marks it active again.
func (e *section) planQueue(w *waiter, p *plan, q uint16, most int) (exhausted bool) {
	g, _ := e.State.Sessions.GroupByID(w.group)
	x := queuePlan{
		q: q, slot: e.State.Topics.SlotOfQueue(w.topic, q), pos: e.State.Leases.Position(w.sub, q), most: most,
	}
	x.room = int(g.Rules.MaxInFlight) - int(x.pos.Leased)
	x.unsettled = int(x.pos.Leased) + int(x.pos.Waiting)
	if x.pos.ByKey {
		x.ruled = e.State.Leases.HasKeyRules(w.group)
		p.begin(len(p.rows))
	}
	run := &e.subRun[w.sub]
	had, newFirst := len(p.rows), run.newFirst.has(q)
	if x.pos.ByKey {
		exhausted = e.planByKey(w, p, &x, newFirst)
		if len(p.rows) > had {
			run.newFirst.put(q, !newFirst)
		}
		return exhausted
	}
	if newFirst {
		exhausted = e.planNew(w, p, &x)
	} else {
		exhausted = e.planReturned(w, p, &x)
	}
	// What the answer begins with, if it gets anything: where one kind has nothing, it is the other one.
	beganNew := newFirst == (len(p.rows) > had)
	if newFirst {
		exhausted = e.planReturned(w, p, &x) && exhausted
	} else {
		exhausted = e.planNew(w, p, &x) && exhausted
	}
	if len(p.rows) > had {
		run.newFirst.put(q, !beganNew)
	}
	return exhausted
}

// planReturned plans what came back. It is false when it left some that could be granted.
func (e *section) planReturned(w *waiter, p *plan, x *queuePlan) (exhausted bool) {
	if x.pos.Ready == x.pos.Unseen {
		return true
	}
	known := knownPlan{exhausted: true}
	e.State.Leases.EachReady(w.sub, x.q, func(offset uint64) bool { return e.planKnown(w, p, x, &known, offset, false) })
	return known.exhausted
}

// planUnseen plans what was given back unseen. It is false when it left some that could be granted.
func (e *section) planUnseen(w *waiter, p *plan, x *queuePlan) (exhausted bool) {
	if x.pos.Unseen == 0 {
		return true
	}
	known := knownPlan{exhausted: true}
	e.State.Leases.EachUnseen(w.sub, x.q, func(offset uint64, first bool) bool {
		return e.planKnown(w, p, x, &known, offset, first)
	})
	return known.exhausted
}

// knownPlan is how far the messages of a queue that can be granted again are planned.
type knownPlan struct {
	exhausted bool // none was left that could be granted
	hole      bool // the index has lost an entry
}

// planKnown plans a message that can be granted again. first: the grant is like its first one. It is false when no more
// can be planned.
func (e *section) planKnown(w *waiter, p *plan, x *queuePlan, known *knownPlan, offset uint64, first bool) bool {
	if x.room <= 0 {
		return false // the end of a lease marks the queue active
	}
	entry, ok := e.entryOf(x.slot, offset)
	if !ok { // the rest is looked at when this has been loaded
		p.load, known.exhausted = true, false
		return false
	}
	if !e.sound(entry) {
		if !known.hole { // one is enough to have the queue mended
			e.indexHole(w, x.q, offset)
		}
		known.hole = true
		return true
	}
	if e.isRemoved(entry) {
		p.passed(x.q, codec.RunDropped, offset)
		known.exhausted = len(p.runs) < maxGrantRuns && p.pass < skipSlice
		return known.exhausted
	}
	if entry.Flags&reindex.Lost == 0 && !e.State.Leases.Accepts(w.sub, entry.TagHash) { // the filter was changed
		p.passed(x.q, codec.RunFiltered, offset)
		known.exhausted = len(p.runs) < maxGrantRuns && p.pass < skipSlice
		return known.exhausted
	}
	key := x.keyOf(&entry)
	if !e.keyHasRoom(w, p, x, key) {
		p.parks(x.q, codec.RunJoined, offset, key)
		known.exhausted = len(p.runs) < maxGrantRuns && len(p.keys) < parkSlice
		return known.exhausted
	}
	if known.exhausted = p.take(w, x, codec.RunAgain, offset, entry, key); known.exhausted {
		p.known, p.again = true, p.again || !first
	}
	return known.exhausted
}

// planNew plans what nobody has begun with.
func (e *section) planNew(w *waiter, p *plan, x *queuePlan) (exhausted bool) {
	return e.planUnseen(w, p, x) && e.planFresh(w, p, x)
}

// planFresh plans what has not been granted before, as far as the caps let it. It is true when there is no more, or a cap
// holds the rest whose easing marks the queue active.
func (e *section) planFresh(w *waiter, p *plan, x *queuePlan) (exhausted bool) {
	table, run := e.State.Leases, &e.queueRun[x.slot]
	for offset := x.pos.Next; offset < run.visible; offset++ {
		room, all := e.unsettledRoom(x.unsettled, len(p.rows))
		if x.room <= 0 || room <= 0 && !all {
			return true // the end of a lease, and settling, mark the queue active
		}
		if room <= 0 {
			e.capAll() // settling anywhere goes on here
			return false
		}
		if len(p.runs) >= maxGrantRuns || p.pass >= skipSlice || len(p.keys) >= parkSlice {
			return false
		}
		if x.pos.Ahead > 0 && table.Known(w.sub, x.q, offset) {
			p.passed(x.q, codec.RunKnown, offset)
			continue
		}
		entry, ok := e.entryOf(x.slot, offset)
		if !ok {
			p.load = true
			return false
		}
		if !e.sound(entry) {
			e.indexHole(w, x.q, offset)
			return true
		}
		// Of one that is lost nobody knows the tag.
		if entry.Flags&reindex.Lost == 0 && !table.Accepts(w.sub, entry.TagHash) {
			p.passed(x.q, codec.RunSkipped, offset)
			e.hasRead(w.sub, entry.Position)
			continue
		}
		if e.isRemoved(entry) {
			kind := codec.RunDropped
			if entry.Position < e.subRun[w.sub].logStart { // the group came later, and has lost nothing
				kind = codec.RunSkipped
			}
			p.passed(x.q, kind, offset)
			continue
		}
		key := x.keyOf(&entry)
		if !e.keyHasRoom(w, p, x, key) {
			if !e.mayPark(p) {
				return false
			}
			p.parks(x.q, codec.RunParked, offset, key)
			continue
		}
		if !p.take(w, x, codec.RunNew, offset, entry, key) {
			return false
		}
		e.hasRead(w.sub, entry.Position)
		x.unsettled++
	}
	return true
}

// take adds a message to the plan unless the answer is full. One message always fits.
func (p *plan) take(w *waiter, x *queuePlan, kind codec.RunKind, offset uint64, entry consumequeue.Entry, key uint64) bool {
	if len(p.rows) >= x.most || len(p.runs) >= maxGrantRuns {
		return false
	}
	size := codec.Padded(int(entry.Size))
	if len(p.rows) > 0 && p.bytes+size > w.maxBytes {
		return false
	}
	p.bytes += size
	p.rows = append(p.rows, popRow{offset: offset, position: entry.Position, size: entry.Size, flags: entry.Flags, queue: x.q, attempts: 1})
	p.run(x.q, kind, offset)
	if p.on {
		p.note(kind, key)
	}
	x.room--
	return true
}

// passed adds an offset that the cursor passes without a grant.
func (p *plan) passed(q uint16, kind codec.RunKind, offset uint64) {
	p.pass++
	p.run(q, kind, offset)
}

func (p *plan) run(q uint16, kind codec.RunKind, offset uint64) {
	if n := len(p.runs); n > 0 {
		if last := &p.runs[n-1]; last.Queue == q && last.Kind == kind && last.Offset+uint64(last.Count) == offset {
			last.Count++
			return
		}
	}
	p.runs = append(p.runs, codec.GrantRun{Queue: q, Kind: kind, Count: 1, Offset: offset})
}
