package lease

import (
	"fmt"
	"slices"

	"github.com/leasemq/leasemq/codec"
)

// A reset has a subscription go on elsewhere on some of its queues. Each of them gets a new cursor, and the old one goes as
// that of a subscription does that is dropped (drop.go). The subscription keeps its id, by which records name its dead
// letters; so what tells the receipts of before is their token: it is not above the newest of the moment of the reset.
// Nobody is told OK by such a receipt.
//
// A dead letter stays one, unless it is dropped, and the cursor passes it when it comes to it.
//
// Below the beginning of a queue only copies are left of what is not settled. A reset to an offset down there has the
// cursor start at the beginning, and those copies wait from the offset on: going back takes no work away.

// Moves counts resets and changes of filters since the start.
func (t *Table) Moves() uint64 { return t.moves }

// Reset applies a RESET record, and tells the slot of the subscription. begin tells where a queue begins.
func (t *Table) Reset(r *codec.Reset, stampMs int64, begin func(topic uint32, queue uint16) uint64) (slot uint32, ok bool) {
	if slot, ok = t.byID[r.Sub]; !ok {
		t.violate("reset of subscription %d", r.Sub)
		return 0, false
	}
	for i, q := range r.Queues {
		if int(q.Queue) >= len(t.queues[slot]) || i > 0 && q.Queue <= r.Queues[i-1].Queue {
			t.violate("reset of queue %d of subscription %d", q.Queue, r.Sub)
			return slot, false
		}
	}
	t.moves++
	starts, copies := slices.Clone(r.Queues), make([][]uint64, len(r.Queues))
	for i, q := range r.Queues {
		starts[i].Next = max(q.Next, begin(t.subs.At(slot).topic, q.Queue))
		t.UnsettledBetween(slot, q.Queue, q.Next, starts[i].Next, func(offset uint64) bool {
			if e := t.find(slot, q.Queue, offset); e == nil || e.state != dead || r.DropDead {
				copies[i] = append(copies[i], offset)
			}
			return true
		})
	}
	t.beginAnew(slot, starts, r.DropDead)
	for i, q := range starts {
		ci := t.queues[slot][q.Queue]
		for _, offset := range copies[i] {
			c := t.cursors.Mut(ci)
			c.kept++
			t.addUnseen(ci, c, offset, stampMs)
		}
	}
	return slot, true
}

// beginAnew has a subscription begin anew on some of its queues. Whatever else is kept of their messages is dropped here.
func (t *Table) beginAnew(slot uint32, queues []codec.NewStart, dropDead bool) {
	old := make([]uint32, len(queues))
	for i, q := range queues {
		old[i] = t.queues[slot][q.Queue]
		t.replaceCursor(slot, q, dropDead)
	}
	if len(old) == 0 {
		return
	}
	t.gone.subs = append(t.gone.subs, goneSub{t.takeSettled(slot), old})
	t.gone.cursors += len(old)
	t.gone.drops++
}

// replaceCursor gives a queue a new cursor. The caller has the old one freed.
func (t *Table) replaceCursor(slot uint32, q codec.NewStart, dropDead bool) {
	from := t.queues[slot][q.Queue]
	to := t.cursors.Alloc()
	*t.cursors.Mut(to) = cursor{start: q.Next, next: q.Next, sub: slot, queue: q.Queue, voidToken: t.NewestToken()}
	t.queues[slot][q.Queue] = to
	old := t.cursors.Mut(from)
	t.cursors.Mut(to).knownFrom = old.knownAfterReset(q.Next)
	if t.keyed[t.subs.At(slot).group] != nil {
		t.laneOf(to)
	}
	if old.lane != 0 {
		t.leaveLane(old.lane)
	}
	var dead []uint32
	t.index.walk(&old.dead, func(_ uint64, i uint32) bool {
		dead = append(dead, i)
		return true
	})
	for _, i := range dead {
		if dropDead {
			t.leaveDead(old, i)
			t.gone.unsettled++
		} else {
			t.moveDead(from, to, i)
		}
	}
	s := t.subs.Mut(slot)
	s.leased -= uint64(old.leased)
	s.waiting -= uint64(old.waiting)
	s.suspects -= old.nSuspects
	t.leased -= int(old.leased)
	t.gone.unsettled += int(old.leased) + int(old.waiting)
	old.sub = 0
}

// moveDead gives the dead letter i to another cursor of its queue. It keeps its place among those of the subscription.
func (t *Table) moveDead(from, to, i uint32) {
	old, c, e := t.cursors.Mut(from), t.cursors.Mut(to), t.entries.Mut(i)
	var key uint64 // that it holds back
	if l := t.lineOf(i); l != 0 {
		key = t.keys.rows.At(t.lines.At(l).key).hash
		t.lines.Mut(l).dead--
		t.leaveKey(i)
	}
	if e.noted {
		at := t.notes.find(from, e.offset)
		n := *t.notes.rows.At(at)
		t.notes.remove(at)
		n.cursor = to
		t.notes.add(n)
	}
	t.index.remove(deadTree(from), &old.dead, e.offset)
	t.index.remove(from, &old.tree, e.offset)
	old.nDead--
	e.cursor = to
	t.index.set(to, &c.tree, e.offset, i)
	t.index.set(deadTree(to), &c.dead, e.offset, i)
	c.nDead++
	if e.offset < c.next {
		c.kept++
	} else {
		c.ahead++
	}
	if key != 0 {
		t.join(i, key)
	}
}

// takeSettled takes what is kept of settled messages of cursors that are gone out of a subscription, and gives the first
// one of their list.
func (t *Table) takeSettled(slot uint32) (first uint32) {
	s := t.subs.Mut(slot)
	var kept, gone list
	for i := s.memory.head; i != 0; {
		m := t.settled.rows.Mut(i)
		next := m.next
		m.next = 0
		l := &kept
		if t.cursors.At(m.cursorAt()).sub == 0 {
			l = &gone
		}
		if l.tail != 0 {
			t.settled.rows.Mut(l.tail).next = i
		} else {
			l.head = i
		}
		l.tail = i
		l.count++
		i = next
	}
	s.memory = kept
	t.settled.live -= int(gone.count)
	t.settled.bySize.resize(slot, kept.count)
	return gone.head
}

// ResetRange is what a reset of a queue to an offset changes.
type ResetRange struct {
	Again  uint64 // messages that the subscription has settled, passed or leased, and comes to again
	Passed uint64 // messages that it has not settled, and does not get
	Leased uint64 // leases that are void
	Dead   uint64 // dead letters that are dropped
	Copies uint64 // messages below the beginning of the queue that wait afterwards
}

// CheckReset tells what a reset of a queue to an offset would change. The queue begins at begin.
func (t *Table) CheckReset(slot uint32, queue uint16, offset, begin uint64, dropDead bool) (r ResetRange) {
	c, to := t.cursors.At(t.queues[slot][queue]), max(offset, begin)
	behind, before := t.countFrom(c, to)
	r.Leased = uint64(c.leased)
	r.Again = max(c.next, to) - to + behind.ahead - behind.waiting
	if dropDead {
		r.Dead = uint64(c.nDead)
	} else {
		r.Again -= behind.dead
	}
	r.Passed = max(c.next, to) - c.next - before.ahead + before.leased + before.waiting
	if offset < to && before.leased+before.waiting+before.dead > 0 {
		_, passed := t.countFrom(c, offset)
		r.Again += before.leased - passed.leased
		r.Copies = before.leased - passed.leased + before.waiting - passed.waiting
		r.Passed -= r.Copies
		if dropDead {
			r.Again += before.dead - passed.dead
			r.Copies += before.dead - passed.dead
		}
	}
	return r
}

// known counts what a cursor knows of messages.
type known struct {
	leased, waiting, dead uint64
	ahead                 uint64 // those that the cursor has not passed, settled ones included
}

// countFrom counts what a cursor knows of messages at an offset and behind, and before it.
func (t *Table) countFrom(c *cursor, offset uint64) (behind, before known) {
	all := known{uint64(c.leased), uint64(c.waiting), uint64(c.nDead), uint64(c.ahead)}
	if c.lane != 0 { // those that wait for their keys
		all.waiting += uint64(t.lanes.At(c.lane).nParked)
		t.index.walkFrom(&t.lanes.At(c.lane).of, offset, func(uint64, uint32) bool {
			behind.waiting++
			return true
		})
	}
	first := behind.waiting == all.waiting-uint64(c.waiting)
	t.index.walk(&c.tree, func(least uint64, _ uint32) bool {
		first = first && least >= offset
		return false
	})
	if first {
		return all, before
	}
	t.index.walkFrom(&c.tree, offset, func(at uint64, i uint32) bool {
		switch t.entries.At(i).state {
		case leased:
			behind.leased++
		case waiting:
			behind.waiting++
		case dead:
			behind.dead++
		}
		if at >= c.next {
			behind.ahead++
		}
		return true
	})
	return behind, known{all.leased - behind.leased, all.waiting - behind.waiting, all.dead - behind.dead, all.ahead - behind.ahead}
}

// filterRun passes messages that came back and do not fit the filter any more.
func (t *Table) filterRun(g *granting, ci uint32, run *codec.GrantRun) {
	for offset := run.Offset; offset < run.Offset+uint64(run.Count); offset++ {
		c := t.cursors.Mut(ci)
		if t.dropParked(ci, offset) {
			c.skipped++
			continue
		}
		i := t.index.get(ci, &c.tree, offset)
		if i == 0 || t.entries.At(i).state != waiting {
			t.violate("offset %d is filtered, which does not wait", offset)
			continue
		}
		t.leaveWaiting(c, i)
		t.entries.Mut(i).ending = endedFiltered
		t.remember(ci, c, i, g.stampMs)
	}
}

// SetFilter applies a FILTER record.
func (t *Table) SetFilter(r *codec.Filter) {
	slot, ok := t.byID[r.Sub]
	if !ok || len(r.Filter) > codec.MaxFilterTags {
		t.violate("filter of subscription %d", r.Sub)
		return
	}
	t.moves++
	s := t.subs.Mut(slot)
	s.nTags = uint32(copy(s.filter[:], r.Filter))
	clear(s.filter[s.nTags:])
	for _, ci := range t.queues[slot] {
		c := t.cursors.Mut(ci)
		c.doubtBelow(c.next)
	}
}

// reset gives out what a cursor keeps of its newest reset.
func (w *rowWriter) reset(c *cursor) {
	if c.voidToken != 0 {
		row := codec.ResetRow{Token: c.voidToken, Kept: c.kept}
		w.row(codec.RowReset, row.Append(w.buf))
	}
}

// reset takes what the newest cursor keeps of its newest reset.
func (l *Loader) reset(b []byte) error {
	var r codec.ResetRow
	if err := r.Decode(b); err != nil {
		return err
	}
	if l.cursor == 0 || r.Token == 0 || l.t.cursors.At(l.cursor).voidToken != 0 || r.Kept > l.t.cursors.At(l.cursor).start {
		return fmt.Errorf("a reset at token %d", r.Token)
	}
	c := l.t.cursors.Mut(l.cursor)
	c.voidToken, c.kept = r.Token, r.Kept
	return nil
}
