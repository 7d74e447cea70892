package lease

import "github.com/leasemq/leasemq/codec"

// A suspect is a message that may be killing its workers: it has lost SuspectLosses sessions or more, and its last
// attempt ended with such a loss. The broker runs a suspect alone in its session (broker/internal/leader/suspects.go).
//
// A ready suspect is on the same list as any other ready message. Each cursor also has a tree of its ready suspects, so
// that a pop finds one without walking the lists. The tree is derived.

// SuspectLosses is the number of session losses from which a message is a suspect.
const SuspectLosses = 2

// suspectTree returns the id under which the index caches a cursor's tree of ready suspects.
func suspectTree(cursor uint32) uint32 { return cursor | 1<<27 }

// suspect reports whether a leased or requeued message is a suspect. A grant keeps the ending of the previous lease.
func (e *entry) suspect() bool { return e.losses >= SuspectLosses && e.ending.cause() == CauseLost }

// LoneLossesFormat is the first format version in which only a suspect counts losses beyond SuspectLosses. Those losses
// are therefore all of attempts that ran alone.
const LoneLossesFormat = 15

// countLoss counts a session loss of the leased message e.
func (t *Table) countLoss(e *entry) {
	t.notes.keepSumAtLoss(e)
	if e.losses < SuspectLosses || e.suspect() || t.Format < LoneLossesFormat {
		bump8(&e.losses)
	}
}

// addSuspect adds entry i, which has become ready, to the tree of its cursor if it is a suspect.
func (t *Table) addSuspect(i uint32) {
	if e := t.entries.At(i); e.suspect() {
		c := t.cursors.Mut(e.cursor)
		t.index.Set(suspectTree(e.cursor), &c.suspects, e.offset, i)
		c.nSuspects++
		t.subs.Mut(c.sub).nSuspects++
		if l := t.keyQueueOf(i); l != 0 {
			t.Keys.PreferReady(l) // otherwise blocked messages could use up the key's limit
		}
	}
}

// removeSuspect undoes addSuspect when entry i stops being ready.
func (t *Table) removeSuspect(c *cursor, i uint32) {
	if e := t.entries.At(i); e.suspect() {
		t.index.Remove(suspectTree(e.cursor), &c.suspects, e.offset)
		c.nSuspects--
		t.subs.Mut(c.sub).nSuspects--
	}
}

// Abandon applies an ABANDON record. It is like Expire, but counts session losses instead of expiries.
func (t *Table) Abandon(r *codec.Abandon, stampMs int64) {
	for k := range r.Entries {
		x := &r.Entries[k]
		if c, i := t.dueLease(x, stampMs); i != 0 {
			t.countLoss(t.entries.Mut(i))
			t.endLease(c, i, x.AtMs, stampMs, endedAbandoned)
		}
	}
}

// Suspects returns the number of a subscription's ready suspects, including those whose key may not start a message.
func (t *Table) Suspects(slot uint32) uint32 { return t.subs.At(slot).nSuspects }

// IsSuspect reports whether a leased, retrying or ready message is a suspect.
func (t *Table) IsSuspect(slot uint32, queue uint16, offset uint64) bool {
	e := t.find(slot, queue, offset)
	return e != nil && e.suspect()
}

// NextSuspect returns the lowest offset in a queue of a ready suspect that its key allows to start at nowMs on the
// lease clock, and for which wants returns true unless it is nil. ok is false if there is none.
func (t *Table) NextSuspect(
	slot uint32, queue uint16, nowMs int64, wants func(queue uint16, offset uint64) bool,
) (offset uint64, ok bool) {
	c := t.cursors.At(t.queues[slot][queue])
	if c.nSuspects == 0 {
		return 0, false
	}
	t.index.Walk(&c.suspects, func(at uint64, i uint32) bool {
		offset, ok = at, t.keyAllowsStart(i, nowMs) && (wants == nil || wants(queue, at))
		return !ok
	})
	return offset, ok
}

// keyAllowsStart reports whether the order and the limits of its key allow the ready entry i to start.
func (t *Table) keyAllowsStart(i uint32, nowMs int64) bool {
	l := t.keyQueueOf(i)
	if l == 0 {
		return true
	}
	allowed := t.Keys.Room(l, nowMs) > 0
	if group, _ := t.Keys.KeyOf(l); allowed && t.Keys.IsOrdered(group) {
		// The cursor may still find earlier messages of the key, and a retried dead letter may turn out to be one.
		e := t.entries.At(i)
		c := t.cursors.At(e.cursor)
		unknownFrom := c.next
		t.index.Walk(&c.unseen, func(offset uint64, _ uint32) bool {
			unknownFrom = min(unknownFrom, offset)
			return false
		})
		return e.offset < unknownFrom && t.Keys.IsNext(l, e.offset)
	}
	return allowed
}

// RunsAlone reports whether the session in a slot holds a suspect and nothing else.
func (t *Table) RunsAlone(holder uint32) bool {
	l := t.leasesOf(holder)
	return l.count == 1 && t.entries.At(l.head).suspect()
}

// auditSuspects reports whether the trees and counts of a subscription have exactly its ready suspects.
func (t *Table) auditSuspects(slot uint32) bool {
	total, ok := uint32(0), true
	for _, ci := range t.queues[slot] {
		c, n := t.cursors.At(ci), uint32(0)
		t.index.Walk(&c.entries, func(offset uint64, i uint32) bool {
			if e := t.entries.At(i); e.state == requeued && e.ready && e.suspect() {
				n++
				ok = ok && t.index.Get(suspectTree(ci), &c.suspects, offset) == i
			}
			return true
		})
		total, ok = total+n, ok && n == c.nSuspects
	}
	return ok && total == t.subs.At(slot).nSuspects
}
