package keytable

import (
	"fmt"
	"slices"
)

// counts is the number of messages that a keyQueue has in each state.
type counts struct{ leased, requeued, ready, dead, blocked uint32 }

// Audit recomputes the counters and links of all key queues, and checks that the right ones are open. stateOf returns
// the state of a message according to the owner.
func (t *Table) Audit(stateOf func(slot uint32, queue uint16, offset uint64) (s State, isReady bool)) error {
	found := map[uint32]map[uint32]*counts{} // by cursor and keyQueue
	of := func(ci, l uint32) *counts {
		if found[ci] == nil {
			found[ci] = map[uint32]*counts{}
		}
		if found[ci][l] == nil {
			found[ci][l] = new(counts)
		}
		return found[ci][l]
	}
	for i, members := uint32(1), t.keyMembers.Rows; i < members.End(); i++ {
		if !members.Used(i) {
			continue
		}
		m := members.At(i)
		if !t.cursors.Used(m.cursor) {
			return fmt.Errorf("offset %d has a key, but its cursor was freed", m.offset)
		}
		c := t.cursors.At(m.cursor)
		if c.sub == 0 {
			continue
		}
		s, isReady := stateOf(c.sub, c.queue, m.offset)
		if t.IsYielding(m.cursor, m.offset) && (s != Requeued || isReady) {
			return fmt.Errorf("offset %d yields its key, but does not wait", m.offset)
		}
		switch s {
		case Leased:
			of(m.cursor, m.keyQueue).leased++
		case Requeued:
			of(m.cursor, m.keyQueue).requeued++
			if isReady {
				of(m.cursor, m.keyQueue).ready++
			}
		case Dead:
			of(m.cursor, m.keyQueue).dead++
		default:
			return fmt.Errorf("offset %d of subscription %d has a key, but is finished", m.offset, t.subs[c.sub].id)
		}
	}
	allBlocked := 0
	for _, s := range t.subs {
		for queue, ci := range s.cursors {
			if ci == 0 {
				continue
			}
			blocked := 0
			t.EachBlocked(ci, 0, func(_ uint64, l uint32) bool {
				of(ci, l).blocked++
				blocked++
				return true
			})
			if err := t.auditCursor(ci, found[ci], blocked); err != nil {
				return fmt.Errorf("subscription %d queue %d: %w", s.id, queue, err)
			}
			allBlocked += blocked
		}
	}
	if allBlocked != t.blocked {
		return fmt.Errorf("found %d blocked messages, but the counter is %d", allBlocked, t.blocked)
	}
	return nil
}

// auditCursor compares the keyQueues of cursor ci with the messages that were found in each of them.
func (t *Table) auditCursor(ci uint32, found map[uint32]*counts, blocked int) error {
	keys := t.cursors.At(ci)
	var ready, stopped, queues uint32
	for l := keys.firstQueue; l != 0; l = t.keyQueues.At(l).next {
		x := t.keyQueues.At(l)
		if got := (counts{x.leased, x.requeued, x.ready.count, x.dead, x.blocked}); x.cursor != ci || found[l] == nil ||
			got != *found[l] {
			return fmt.Errorf("key %x has the counters %+v, but its messages add up to %+v",
				t.keys.Rows.At(x.key).hash, got, found[l])
		}
		if err := t.auditReady(l); err != nil {
			return err
		}
		chain, last := uint32(0), uint64(0)
		for offset, more := x.head, x.chainLen > 0; more; {
			if last = offset; !t.IsBlocked(ci, offset) && chain == 0 {
				return fmt.Errorf("offset %d is first in a chain of blocked messages, but is not blocked",
					offset)
			}
			chain++
			offset, more = t.nextInChain(ci, keys, offset)
		}
		if chain != x.chainLen || chain > 0 && last != x.tail {
			return fmt.Errorf("key %x has a chain of %d messages, with counter %d; it ends at offset %d, with tail %d",
				t.keys.Rows.At(x.key).hash, chain, x.chainLen, last, x.tail)
		}
		room, _ := t.roomOfKey(x.key, t.owner.NowMs())
		// If a key's next start became due after the last tick, its keyQueue opens only at the next tick.
		budgetMs, hasTimer := t.Bookings.NextTimer()
		isSettled := t.recheckKeysBelow <= 1 && (!hasTimer || budgetMs > t.owner.NowMs())
		if x.open && !x.hasMessages() ||
			isSettled && x.hasMessages() && room > 0 && !x.open && t.recoveredUs(t.keys.Rows.At(x.key)) == 0 ||
			x.stopped != (x.hasMessages() && !x.open) {
			return fmt.Errorf("key %x has inconsistent flags: open %t, stopped %t, room %d, has messages %t",
				t.keys.Rows.At(x.key).hash, x.open, x.stopped, room, x.hasMessages())
		}
		if x.stopped {
			stopped++
		}
		ready += x.ready.count
		queues++
	}
	open := uint32(0)
	for l := keys.firstOpen; l != 0; l = t.keyQueues.At(l).nextOpen {
		if open++; !t.keyQueues.At(l).open || open > queues {
			return fmt.Errorf("the list of open keys has a cycle or a key that is not open")
		}
	}
	if err := t.auditOpenOrder(ci); err != nil {
		return err
	}
	if open != keys.nOpen {
		return fmt.Errorf("found %d open keys, but the counter is %d", open, keys.nOpen)
	}
	if ready != keys.nReady || stopped != keys.nStopped || blocked != int(keys.nBlocked) || int(queues) != len(found) {
		return fmt.Errorf("found/stored: ready %d/%d, stopped %d/%d, blocked %d/%d, queues %d/%d",
			ready, keys.nReady, stopped, keys.nStopped, blocked, keys.nBlocked, len(found), queues)
	}
	return nil
}

// auditReady checks the links, the count and the tail of the ready list of keyQueue l.
func (t *Table) auditReady(l uint32) error {
	x := t.keyQueues.At(l)
	n, last := uint32(0), uint32(0)
	for id := x.ready.head; id != 0 && n <= x.ready.count; id = t.nextReady(id) {
		if offset, prev, _ := t.links.At(id); prev != last || t.QueueOf(x.cursor, offset) != l {
			return fmt.Errorf("offset %d is on the wrong ready list or has a wrong link", offset)
		}
		n, last = n+1, id
	}
	if n != x.ready.count || last != x.ready.tail {
		return fmt.Errorf("a ready list has %d messages and ends at id %d, but is stored as %+v", n, last, x.ready)
	}
	return nil
}

// auditOpenOrder checks the ranks, the order and the message count of the open keyQueues of cursor ci.
func (t *Table) auditOpenOrder(ci uint32) error {
	keys := t.cursors.At(ci)
	var heads []uint32
	var rank, messages uint32
	for l := keys.firstOpen; l != 0; l = t.keyQueues.At(l).nextOpen {
		x := t.keyQueues.At(l)
		if x.rank < rank || t.recheckKeysBelow <= 1 && x.rank != t.rankOfKey(x.key) {
			return fmt.Errorf("an open key has rank %d instead of %d, or follows rank %d", x.rank, t.rankOfKey(x.key), rank)
		}
		if x.rank > rank {
			heads = append(heads, l)
		}
		rank, messages = x.rank, messages+x.messages()
	}
	if !slices.Equal(heads, t.rankHeads[ci]) || messages != keys.nInOpen {
		return fmt.Errorf("found/stored: first keys of ranks %v/%v, messages of open keys %d/%d",
			heads, t.rankHeads[ci], messages, keys.nInOpen)
	}
	return nil
}
