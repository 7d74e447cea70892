package broker

import (
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/reindex"
)

// What a pop is given of a group that has order, or limits, by key: see lease/keys.go. Messages of keys that have no
// room are parked, and given out when pops come to their keys again.

const (
	// parkSlice is how many messages one pop may grant and park in one hold, where they have keys.
	parkSlice = 2048
	// parkRounds is how often a new pop goes on in the same hold where it has only parked messages.
	parkRounds = 4
	// mostUnloaded is how many keys one pop passes over whose next message has to be looked up on the disk.
	mostUnloaded = 64
)

// byKey is what a plan has of keys.
type byKey struct {
	on      bool           // keys has one for each message that has one in the record
	any     bool           // one of them counts
	keys    []uint64       // hashes
	started map[uint64]int // messages of each key that are planned
}

func (b *byKey) reset() {
	if b.on {
		clear(b.started)
		b.on, b.any, b.keys = false, false, b.keys[:0]
	}
}

// begin has the plan keep keys. There are rows in it that have none.
func (b *byKey) begin(rows int) {
	if b.on {
		return
	}
	b.on = true
	if b.started == nil {
		b.started = map[uint64]int{}
	}
	for range rows {
		b.keys = append(b.keys, 0)
	}
}

// note keeps the key of a message that is planned.
func (b *byKey) note(kind codec.RunKind, key uint64) {
	b.keys = append(b.keys, key)
	b.any = b.any || key != 0
	switch {
	case key == 0 || kind == codec.RunParked:
	case kind == codec.RunJoined: // it may come before those that wait for the key already, and nothing knows that yet
		b.started[key] += noMore
	default:
		b.started[key]++
	}
}

// noMore is more messages than any key may start.
const noMore = 1 << 40

// planByKey is planQueue where the group does something by key. Messages of which the state does not know the key come
// first: it is told, or they are given out.
func (e *section) planByKey(w *waiter, p *plan, x *queuePlan, newFirst bool) (exhausted bool) {
	if !e.planReturned(w, p, x) || !e.planUnseen(w, p, x) {
		return false
	}
	if newFirst {
		exhausted = e.planFresh(w, p, x)
		return e.planKeys(w, p, x) && exhausted
	}
	exhausted = e.planKeys(w, p, x)
	return e.planFresh(w, p, x) && exhausted
}

// keyOf is the key of a message, 0 if the group does nothing by key.
func (x *queuePlan) keyOf(entry *consumequeue.Entry) uint64 {
	if !x.ruled {
		return 0
	}
	return entry.OrderHash
}

// keyHasRoom tells whether another message of a key can be given out from the cursor on.
func (e *section) keyHasRoom(w *waiter, p *plan, x *queuePlan, key uint64) bool {
	return key == 0 || e.State.Leases.KeyRoom(w.sub, x.q, key, p.nowMs) > p.started[key]
}

// parks plans that a message waits for its key.
func (p *plan) parks(q uint16, kind codec.RunKind, offset, key uint64) {
	p.passed(q, kind, offset)
	p.note(kind, key)
}

// planKeys plans messages that have waited for their keys. It is false when it left some that could be granted.
func (e *section) planKeys(w *waiter, p *plan, x *queuePlan) (exhausted bool) {
	more, stop, unloaded := false, false, 0
	e.State.Leases.EachOpen(w.sub, x.q, p.nowMs, func(k lease.OpenKey) bool {
		room := k.Room - p.started[k.Key]
		if room <= 0 {
			return true // whether it has some is known when this plan is carried out: see lookAtOpen
		}
		left, all := e.unsettledRoom(x.unsettled, len(p.rows))
		if left <= 0 { // what came back needs no room
			if all {
				e.capAll() // settling anywhere goes on here
			}
			more = more || all
			if x.pos.Returned == 0 {
				stop = true
				return false
			}
		}
		e.State.Leases.EachOfKey(k, left <= 0, func(offset uint64, parked bool) bool {
			if x.room <= 0 { // the end of a lease marks the queue active
				stop = true
				return false
			}
			if left, _ := e.unsettledRoom(x.unsettled, len(p.rows)); parked && left <= 0 {
				more = true // others that came back may be behind it
				return false
			}
			entry, ok := e.entryOf(x.slot, offset)
			switch {
			case !ok: // other keys go on
				p.load, more = true, true
				unloaded++
				stop = unloaded == mostUnloaded
				return false
			case !e.sound(entry):
				e.indexHole(w, x.q, offset)
				return false
			case e.isRemoved(entry):
				p.passed(x.q, codec.RunDropped, offset)
				stop = len(p.runs) >= maxGrantRuns || p.pass >= skipSlice
				more = more || stop
				return !stop
			case entry.Flags&reindex.Lost == 0 && !e.State.Leases.Accepts(w.sub, entry.TagHash): // the filter was changed
				p.passed(x.q, codec.RunFiltered, offset)
				stop = len(p.runs) >= maxGrantRuns || p.pass >= skipSlice
				more = more || stop
				return !stop
			}
			kind := codec.RunAgain
			if parked {
				kind = codec.RunUnparked
			}
			if !p.take(w, x, kind, offset, entry, k.Key) {
				more, stop = true, true
				return false
			}
			if parked {
				x.unsettled++
				e.hasRead(w.sub, entry.Position)
			} else {
				p.known, p.again = true, true
			}
			room--
			return room > 0
		})
		return !stop
	})
	return !more
}

// lookAtOpen marks the queues of a subscription that have open keys after a grant. A plan goes by the room that keys had
// before it.
func (e *section) lookAtOpen(slot uint32) {
	e.State.Leases.OpenQueues(slot, func(q uint16) { e.markActive(slot, q) })
}

// mayPark tells whether another message may be parked. If not, pops go on when there is room again.
func (e *section) mayPark(p *plan) bool {
	if e.State.Leases.Parked()+len(p.keys) < e.limits.Parked {
		return true
	}
	e.parkedFull = true
	return false
}

// unparked has pops looked at that were held back because too many messages were parked.
func (e *section) unparked() {
	if e.parkedFull && e.State.Leases.Parked() <= e.limits.Parked-max(1, e.limits.Parked/64) {
		e.parkedFull = false
		e.lookAtPops()
	}
}
