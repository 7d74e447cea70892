package lease

import "github.com/leasemq/leasemq/protocol"

// This file lets operators and the broker inspect leases without a receipt.

// Held describes a current lease.
type Held struct {
	Offset uint64
	Holder uint32 // slot of the holder's session
	Granted
	Note Note
}

func (e *entry) held(n Note) Held { return Held{e.offset, e.holder, e.granted(), n} }

// EachHeld calls visit for the leases of a queue at or above the offset from, in offset order. It stops when visit
// returns false or after it has examined limit entries, and returns the unused part of limit. If more is true, the
// caller can continue at the offset next; a lease for which visit returned false is then visited again.
func (t *Table) EachHeld(slot uint32, queue uint16, from uint64, limit int, visit func(*Held) bool) (left int, next uint64, more bool) {
	c := t.cursors.At(t.queues[slot][queue])
	if c.leased == 0 {
		return limit, 0, false
	}
	t.index.WalkFrom(&c.entries, from, func(offset uint64, i uint32) bool {
		if limit == 0 {
			next, more = offset, true
			return false
		}
		limit--
		e := t.entries.At(i)
		if e.state != leased {
			return true
		}
		if h := e.held(t.notes.of(e)); !visit(&h) {
			next, more = offset, true
		}
		return !more
	})
	return limit, next, more
}

// HeldAt returns the current lease of a message. If token is not 0, the lease must have that token. If there is no such
// lease, ok is false, reason says what happened to it, and sinceMs is when that happened on the lease clock, or 0 if
// unknown.
func (t *Table) HeldAt(slot uint32, queue uint16, offset, token uint64) (h Held, reason protocol.Reason, sinceMs int64, ok bool) {
	e := t.find(slot, queue, offset)
	switch {
	case e == nil && offset < t.Position(slot, queue).Next && !t.isBlocked(t.queues[slot][queue], offset):
		return h, protocol.ReasonSettled, 0, false
	case e == nil:
		return h, protocol.ReasonNone, 0, false
	case e.state == finished:
		return h, protocol.ReasonSettled, e.sinceMs, false
	case token != 0 && token != e.token:
		return h, protocol.ReasonRegranted, e.sinceMs, false
	case e.state == leased:
		return e.held(t.notes.of(e)), protocol.ReasonNone, 0, true
	case e.ending.byTime():
		return h, protocol.ReasonExpired, e.sinceMs, false
	case e.ending == endedSession:
		return h, protocol.ReasonSessionExpired, e.sinceMs, false
	}
	return h, protocol.ReasonReleased, e.sinceMs, false
}

// OldestGrantOf returns the token and the grant time of the oldest lease of the session in the slot holder. ok is false
// if the session holds no lease.
func (t *Table) OldestGrantOf(holder uint32) (token uint64, sinceMs int64, ok bool) {
	l := t.leasesOf(holder)
	if l.head == 0 {
		return 0, 0, false
	}
	e := t.entries.At(l.head)
	return e.token, e.sinceMs, true
}

// EachOf calls visit, oldest first, for each lease with the given token that the session in the slot holder still
// holds.
func (t *Table) EachOf(holder uint32, token uint64, visit func(queue uint16, offset uint64, g Granted)) {
	for i := t.leasesOf(holder).head; i != 0; {
		e := t.entries.At(i)
		i = e.next
		if e.token == token {
			g := e.granted()
			g.Checkpoint = t.notes.of(e).Checkpoint
			visit(t.cursors.At(e.cursor).queue, e.offset, g)
		}
	}
}
