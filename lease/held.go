package lease

import "github.com/leasemq/leasemq/protocol"

// Who looks at leases, and changes them, without being their holder.

// Held is a lease as people see it.
type Held struct {
	Offset uint64
	Holder uint32 // slot of the session
	Granted
	Note Note
}

func (t *Table) held(e *entry) Held { return Held{e.offset, e.holder, e.granted(), t.noteOf(e)} }

// EachHeld calls visit with the leases of a queue from an offset on, in order, until it returns false or most messages
// were looked at. more: there may be others, from next on. It returns how many messages may still be looked at.
func (t *Table) EachHeld(slot uint32, queue uint16, from uint64, most int, visit func(*Held) bool) (left int, next uint64, more bool) {
	c := t.cursors.At(t.queues[slot][queue])
	if c.leased == 0 {
		return most, 0, false
	}
	t.index.walkFrom(&c.tree, from, func(offset uint64, i uint32) bool {
		if most == 0 {
			next, more = offset, true
			return false
		}
		most--
		e := t.entries.At(i)
		if e.state != leased {
			return true
		}
		if h := t.held(e); !visit(&h) {
			next, more = offset, true
		}
		return !more
	})
	return most, next, more
}

// HeldAt is the lease of a message. token says which one is meant; 0: any. ok is false when there is none, or another
// one: then reason says what became of it, at the time sinceMs of the lease clock (0: not known).
func (t *Table) HeldAt(slot uint32, queue uint16, offset, token uint64) (h Held, reason protocol.Reason, sinceMs int64, ok bool) {
	e := t.find(slot, queue, offset)
	switch {
	case e == nil && offset < t.Position(slot, queue).Next && !t.isParked(t.queues[slot][queue], offset):
		return h, protocol.ReasonSettled, 0, false
	case e == nil:
		return h, protocol.ReasonNone, 0, false
	case e.state == settled:
		return h, protocol.ReasonSettled, e.sinceMs, false
	case token != 0 && token != e.token:
		return h, protocol.ReasonRegranted, e.sinceMs, false
	case e.state == leased:
		return t.held(e), protocol.ReasonNone, 0, true
	case e.ending.byTime():
		return h, protocol.ReasonExpired, e.sinceMs, false
	case e.ending == endedSession:
		return h, protocol.ReasonSessionExpired, e.sinceMs, false
	}
	return h, protocol.ReasonReleased, e.sinceMs, false
}

// OldestOf is when the session in a slot was given the message that it has held for longest; ok is false when it holds
// none.
func (t *Table) OldestOf(holder uint32) (sinceMs int64, ok bool) {
	l := t.leasesOf(holder)
	if l.head == 0 {
		return 0, false
	}
	return t.entries.At(l.head).sinceMs, true
}
