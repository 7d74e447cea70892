package broker

import (
	"fmt"

	"github.com/leasemq/leasemq/assign"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/state"
)

// fullCheckEvery is how many sections lie between two full recomputations.
const fullCheckEvery = 200

// tryVerify is verify, a panic of which it returns.
func (e *section) tryVerify() (r any) {
	defer func() { r = recover() }()
	e.verify()
	return nil
}

// verify is what tests have checked after every section: the records fit the state (a misfit has panicked
// already), positions keep their order, no pop waits while there is a message for it; and every
// fullCheckEvery sections everything that is counted and linked is recomputed, and the shadow, which
// has applied the records as a recovery would, must have the same state.
func (e *section) verify() {
	appended, written, synced, committed := e.log.Appended(), e.log.Written(), e.log.Synced(), e.journal.Stable()
	if written > appended || committed > appended || synced > e.log.Appended() || e.dispatched.Load() > e.journal.Stable() {
		panic(fmt.Sprintf("broker: appended %d, written %d, synced %d, committed %d, dispatched %d",
			appended, written, synced, committed, e.dispatched.Load()))
	}
	if e.State.LeaseMs > e.lease.Now() {
		panic(fmt.Sprintf("broker: a record is stamped %d, the lease clock is at %d", e.State.LeaseMs, e.lease.Now()))
	}
	if e.waiters.count > 0 && e.waiters.count < 64 {
		if err := e.checkWaiters(); err != nil {
			panic("broker: " + err.Error())
		}
	}
	if e.sections%fullCheckEvery == 0 {
		if err := e.check(); err != nil {
			panic("broker: " + err.Error())
		}
	}
}

// check recomputes everything.
func (e *section) check() error {
	if err := e.Tx.Check(); err != nil {
		return err
	}
	return e.checkWaiters()
}

// checkWaiters looks for a parked pop beside a message that it could have, the long way.
func (e *section) checkWaiters() error {
	if len(e.dirty) > 0 || len(e.loading) > 0 || e.todo.Load() || e.mender.Busy() || e.withheldTo.Load() != 0 {
		return nil // somebody will look
	}
	for slot := range e.subRun {
		for w := e.subRun[slot].waiters[setAside].head; w != nil; w = w.next {
			if _, noted := w.conn.output.heldBack[w.sub]; !w.conn.gone.Load() && (!noted || !w.conn.output.full) {
				return fmt.Errorf("a pop of session %d is set aside, and nobody is going to look at it", w.session)
			}
		}
		for w := e.subRun[slot].waiters[sessionFull].head; w != nil; w = w.next {
			if int(e.State.Leases.Held(w.sessSlot)) < e.limits.LeasesPerSession {
				return fmt.Errorf("session %d has room for a lease, and nobody is going to look at its pop", w.session)
			}
		}
		if e.subRun[slot].paused {
			continue
		}
		for w := e.subRun[slot].waiters[inLine].head; w != nil; w = w.next {
			if w.conn.output.full {
				continue
			}
			if int(e.State.Leases.Held(w.sessSlot)) >= e.limits.LeasesPerSession || e.log.RingFree()-int(e.journal.Promised()) < worstPop {
				continue
			}
			if w.pull.on {
				if e.pullable(w) {
					return fmt.Errorf("session %d waits beside messages of its queue %d", w.session, w.pull.queue)
				}
				continue
			}
			for q := range e.State.Leases.Queues(uint32(slot)) {
				if e.deliverable(w, uint16(q)) {
					return fmt.Errorf("session %d waits beside messages of queue %d that it could have", w.session, q)
				}
			}
		}
	}
	return nil
}

// pullable tells whether a PULL that waits should have been answered, as far as the index is in memory.
func (e *section) pullable(w *waiter) bool {
	n := assign.Name{Group: w.group, Topic: w.topic}
	if _, owns := e.ownership(n, w.pull.queue, w.session, w.pull.claim); !owns || e.movesLeft(n, w.pull.queue) > 0 {
		return true
	}
	queueSlot := e.State.Topics.SlotOfQueue(w.topic, w.pull.queue)
	for offset := max(w.pull.offset, e.State.Topics.Queue(queueSlot).Begin); offset < e.queueRun[queueSlot].visible; offset++ {
		entry, ok := e.entryOf(queueSlot, offset)
		if !ok || !e.sound(entry) {
			return false
		}
		if !e.isRemoved(entry) && e.State.Leases.Accepts(w.sub, entry.TagHash) && !e.State.Leases.Known(w.sub, w.pull.queue, offset) {
			return true
		}
	}
	return false
}

// deliverable tells whether a queue has something for w, as far as the index is in memory.
func (e *section) deliverable(w *waiter, q uint16) bool {
	pos := e.State.Leases.Position(w.sub, q)
	if g, _ := e.State.Sessions.GroupByID(w.group); pos.Leased >= g.Rules.MaxInFlight {
		return false
	}
	sound := false
	look := func(offset uint64) bool {
		entry, ok := e.entryOf(e.State.Topics.SlotOfQueue(w.topic, q), offset)
		sound = ok && e.sound(entry) && !e.isRemoved(entry)
		return !sound
	}
	e.State.Leases.EachReady(w.sub, q, look)
	if !sound {
		e.State.Leases.EachUnseen(w.sub, q, func(offset uint64, _ bool) bool { return look(offset) })
	}
	leases, nowMs := e.State.Leases, e.lease.Now()
	if !sound && pos.ByKey {
		leases.EachOpen(w.sub, q, nowMs, func(k lease.OpenKey) bool {
			leases.EachOfKey(k, false, func(offset uint64, _ bool) bool { look(offset); return false })
			return !sound
		})
	}
	if sound {
		return true
	}
	if room, _ := e.unsettledRoom(int(pos.Leased+pos.Waiting), 0); e.capped || e.parkedFull || room <= 0 {
		return false
	}
	queueSlot := e.State.Topics.SlotOfQueue(w.topic, q)
	for offset := pos.Next; offset < e.queueRun[queueSlot].visible; offset++ {
		entry, ok := e.entryOf(queueSlot, offset)
		if !ok || !e.sound(entry) {
			return false
		}
		if !e.isRemoved(entry) && leases.Accepts(w.sub, entry.TagHash) && !leases.Known(w.sub, q, offset) &&
			leases.KeyRoom(w.sub, q, entry.OrderHash, nowMs) > 0 {
			return true
		}
	}
	return false
}

// Check recomputes everything and compares the state with its replay. For tests.
func (e *Engine) Check() error {
	sec := e.enter()
	defer sec.leave()
	return sec.check()
}

// Hash is the same for engines with equal state. For tests.
func (e *Engine) Hash() state.Hash {
	sec := e.enter()
	defer sec.leave()
	return sec.State.Hash()
}
