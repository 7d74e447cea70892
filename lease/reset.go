package lease

import (
	"fmt"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state/keytable"
)

// A reset moves a subscription to new offsets on some of its queues. Each of those queues gets a new cursor, and the
// old cursor is freed like that of a dropped subscription (drop.go). The subscription keeps its id, because records
// refer to its dead letters by that id. Earlier receipts are therefore recognized by their token, which is not above
// the latest token at the time of the reset. Such a receipt never gets the answer OK.
//
// Dead letters remain dead letters unless the reset drops them, and the new cursor passes them without delivering them.
// The same holds for cancelled messages if the record says so. The record can also keep the open jobs
// that have waited for a step, and the children that jobs await (suspended.go).
//
// Below the beginning of a queue, only retention's copies of unfinished messages remain. A reset to an offset in that
// range starts the cursor at the beginning of the queue, and makes the copies at or above that offset ready. Moving
// back therefore never loses work.

// Moves returns the number of resets and filter changes since New.
func (t *Table) Moves() uint64 { return t.moves }

// ResetToken returns the newest fencing token at the latest reset of one of a subscription's queues, or 0 if there was
// no reset. A result or output whose token is not above it belongs to an earlier run of its job.
func (t *Table) ResetToken(slot uint32, queue uint16) uint64 {
	return t.cursors.At(t.queues[slot][queue]).voidToken
}

// Reset applies a RESET record and returns the subscription's slot. ok is false if the record is invalid. begin must
// return the first retained offset of a queue.
func (t *Table) Reset(r *codec.Reset, stampMs int64, begin func(topic uint32, queue uint16) uint64) (slot uint32, ok bool) {
	if slot, ok = t.Subs.SlotOf(r.Sub); !ok {
		t.violate("reset of unknown subscription %d", r.Sub)
		return 0, false
	}
	for i, q := range r.Queues {
		if int(q.Queue) >= len(t.queues[slot]) || i > 0 && q.Queue <= r.Queues[i-1].Queue {
			t.violate("reset of queue %d of subscription %d, which is unknown or listed out of order", q.Queue, r.Sub)
			return slot, false
		}
	}
	t.moves++
	t.endAside(slot)
	starts, unseen := slices.Clone(r.Queues), make([][]uint64, len(r.Queues))
	for i, q := range r.Queues {
		starts[i].Next = max(q.Next, begin(t.subs.At(slot).topic, q.Queue))
		t.UnsettledBetween(slot, q.Queue, q.Next, starts[i].Next, func(offset uint64) bool {
			if e := t.find(slot, q.Queue, offset); e == nil || e.state != dead || r.DropDead {
				unseen[i] = append(unseen[i], offset)
			}
			return true
		})
	}
	cancelled := make([][]uint64, len(starts))
	if r.KeepCancelled {
		cancelled = t.CancelledFrom(slot, starts)
	}
	var kept []keptJob
	if r.KeepSuspended {
		kept = t.jobsToKeep(slot, r.Queues, unseen)
	}
	t.restartQueues(slot, starts, r.DropDead)
	for i := range kept {
		t.restoreJob(slot, &kept[i], stampMs)
	}
	for i, q := range starts {
		ci := t.queues[slot][q.Queue]
		for _, offset := range unseen[i] {
			if t.find(slot, q.Queue, offset) != nil { // it was kept
				continue
			}
			c := t.cursors.Mut(ci)
			c.keptByReset++
			t.addUnseen(ci, c, offset, stampMs)
		}
		for _, offset := range cancelled[i] {
			c, e := t.cursors.Mut(ci), t.entries.Alloc()
			*t.entries.Mut(e) = entry{offset: offset, cursor: ci, ending: endedCancelled}
			t.index.Set(ci, &c.entries, offset, e)
			c.ahead++
			t.finish(ci, c, e, stampMs)
		}
	}
	return slot, true
}

// CancelledFrom returns, for each of starts, the unsorted offsets at or above it that the subscription remembers as
// cancelled.
func (t *Table) CancelledFrom(slot uint32, starts []codec.NewStart) [][]uint64 {
	offsets, indexOf := make([][]uint64, len(starts)), make([]int, len(t.queues[slot]))
	for i, q := range starts {
		indexOf[q.Queue] = i + 1
		t.index.WalkFrom(&t.cursors.At(t.queues[slot][q.Queue]).entries, q.Next, func(offset uint64, e uint32) bool {
			if t.entries.At(e).ending == endedCancelled {
				offsets[i] = append(offsets[i], offset)
			}
			return true
		})
	}
	for m := range t.Endings.Of(slot) {
		if m.Mark() == codec.MarkCancelled {
			if i := indexOf[t.cursors.At(m.Cursor()).queue] - 1; i >= 0 && m.Offset >= starts[i].Next {
				offsets[i] = append(offsets[i], m.Offset)
			}
		}
	}
	return offsets
}

// restartQueues replaces the cursors of the listed queues of a subscription. It discards their entries and tombstones,
// but keeps the dead letters unless dropDead is set.
func (t *Table) restartQueues(slot uint32, queues []codec.NewStart, dropDead bool) {
	old := make([]uint32, len(queues))
	for i, q := range queues {
		old[i] = t.queues[slot][q.Queue]
		t.replaceCursor(slot, q, dropDead)
	}
	if len(old) == 0 {
		return
	}
	tombstones := t.Endings.DropCursors(slot, func(ci uint32) bool { return t.cursors.At(ci).sub == 0 })
	t.garbage.subs = append(t.garbage.subs, droppedSub{tombstones, old})
	t.garbage.cursors += len(old)
	t.garbage.drops++
}

// replaceCursor gives a queue a new cursor at q.Next, and moves the dead letters to it unless dropDead is set. The
// caller must add the old cursor to Table.garbage.
func (t *Table) replaceCursor(slot uint32, q codec.NewStart, dropDead bool) {
	from := t.queues[slot][q.Queue]
	to := t.cursors.Alloc()
	*t.cursors.Mut(to) = cursor{start: q.Next, next: q.Next, sub: slot, queue: q.Queue, voidToken: t.Epochs.NewestToken()}
	t.queues[slot][q.Queue] = to
	old := t.cursors.Mut(from)
	t.cursors.Mut(to).knownFrom = old.knownAfterReset(q.Next)
	if t.Keys.HasKeyRules(t.subs.At(slot).group) {
		t.ensureCursorKeys(to)
	}
	var dead []uint32
	t.index.Walk(&old.dead, func(_ uint64, i uint32) bool {
		dead = append(dead, i)
		return true
	})
	for _, i := range dead {
		if dropDead {
			t.leaveDead(old, i)
			t.garbage.unfinished++
		} else {
			t.moveDead(from, to, i)
		}
	}
	s := t.subs.Mut(slot)
	s.leased -= uint64(old.leased)
	s.requeued -= uint64(old.requeued)
	s.suspended -= uint64(old.suspended)
	t.suspended -= int(old.suspended)
	s.nSuspects -= old.nSuspects
	t.leased -= int(old.leased)
	t.garbage.unfinished += int(old.leased) + int(old.requeued)
	old.sub = 0
	if old.keys != 0 {
		t.Keys.DropCursor(old.keys)
	}
}

// moveDead moves the dead letter i between two cursors of the same queue. It keeps its place in the subscription's list
// of dead letters.
func (t *Table) moveDead(from, to, i uint32) {
	old, c, e := t.cursors.Mut(from), t.cursors.Mut(to), t.entries.Mut(i)
	var key uint64 // hash of the key that the dead letter blocks, if any
	if l := t.keyQueueOf(i); l != 0 {
		_, key = t.Keys.KeyOf(l)
		t.Keys.Count(l, keytable.Dead, -1)
		t.leaveKey(i)
	}
	if e.hasNote {
		n := *t.notes.at(e)
		t.notes.forget(e)
		e.cursor = to
		t.notes.put(e, n)
	}
	t.index.Remove(deadTree(from), &old.dead, e.offset)
	t.index.Remove(from, &old.entries, e.offset)
	old.nDead--
	e.cursor = to
	t.index.Set(to, &c.entries, e.offset, i)
	t.index.Set(deadTree(to), &c.dead, e.offset, i)
	c.nDead++
	if e.offset < c.next {
		c.keptByReset++
	} else {
		c.ahead++
	}
	if key != 0 {
		t.joinKey(i, key)
	}
}

// ResetRange counts the effects of resetting one queue to an offset.
type ResetRange struct {
	Again  uint64 // finished, skipped or leased messages that the subscription will read again
	Passed uint64 // unfinished messages that the subscription will skip
	Leased uint64 // leases that become invalid
	Dead   uint64 // dead letters that are dropped
	Copies uint64 // copied messages below the beginning of the queue that will be ready
}

// CheckReset returns the effects that a reset of a queue to an offset would have. begin is the first retained offset of
// the queue.
func (t *Table) CheckReset(slot uint32, queue uint16, offset, begin uint64, dropDead bool) (r ResetRange) {
	c, to := t.cursors.At(t.queues[slot][queue]), max(offset, begin)
	from, before := t.countFrom(c, to)
	r.Leased = uint64(c.leased)
	r.Again = max(c.next, to) - to + from.ahead - from.unleased
	if dropDead {
		r.Dead = uint64(c.nDead)
	} else {
		r.Again -= from.dead
	}
	r.Passed = max(c.next, to) - c.next - before.ahead + before.leased + before.unleased
	if offset < to && before.leased+before.unleased+before.dead > 0 {
		_, passed := t.countFrom(c, offset)
		r.Again += before.leased - passed.leased
		r.Copies = before.leased - passed.leased + before.unleased - passed.unleased
		r.Passed -= r.Copies
		if dropDead {
			r.Again += before.dead - passed.dead
			r.Copies += before.dead - passed.dead
		}
	}
	return r
}

// messageCounts counts the entries and blocked messages of a cursor in a range of offsets. unleased includes both
// requeued and blocked messages.
type messageCounts struct {
	leased, unleased, dead uint64
	ahead                  uint64 // entries that the cursor has not passed, including finished ones
}

// countFrom counts the messages of c at or above an offset, and those below it.
func (t *Table) countFrom(c *cursor, offset uint64) (from, before messageCounts) {
	all := messageCounts{uint64(c.leased), uint64(c.requeued), uint64(c.nDead), uint64(c.ahead)}
	if c.keys != 0 {
		all.unleased += uint64(t.Keys.TotalsOf(c.keys).Blocked)
		t.Keys.EachBlocked(c.keys, offset, func(uint64, uint32) bool {
			from.unleased++
			return true
		})
	}
	first := from.unleased == all.unleased-uint64(c.requeued)
	t.index.Walk(&c.entries, func(least uint64, _ uint32) bool {
		first = first && least >= offset
		return false
	})
	if first {
		return all, before
	}
	t.index.WalkFrom(&c.entries, offset, func(at uint64, i uint32) bool {
		switch t.entries.At(i).state {
		case leased:
			from.leased++
		case requeued:
			from.unleased++
		case dead:
			from.dead++
		}
		if at >= c.next {
			from.ahead++
		}
		return true
	})
	return from, messageCounts{all.leased - from.leased, all.unleased - from.unleased, all.dead - from.dead,
		all.ahead - from.ahead}
}

// filterRun skips the requeued or blocked messages of a run, which no longer match the subscription's filter.
func (t *Table) filterRun(g *grantBatch, ci uint32, run *codec.GrantRun) {
	for offset := run.Offset; offset < run.Offset+uint64(run.Count); offset++ {
		c := t.cursors.Mut(ci)
		if t.Keys.DropBlocked(t.cursors.At(ci).keys, offset) {
			c.skipped++
			continue
		}
		i := t.index.Get(ci, &c.entries, offset)
		if i == 0 || t.entries.At(i).state != requeued {
			t.violate("offset %d is filtered out, but is neither requeued nor blocked", offset)
			continue
		}
		t.leaveRequeued(c, i)
		t.entries.Mut(i).ending = endedFiltered
		t.finish(ci, c, i, g.stampMs)
	}
}

// SetFilter applies a FILTER record, which replaces the tag filter of a subscription.
func (t *Table) SetFilter(r *codec.Filter) {
	slot, ok := t.Subs.SlotOf(r.Sub)
	if !ok || len(r.Filter) > codec.MaxFilterTags {
		t.violate("filter for subscription %d, which is unknown or gets too many tags", r.Sub)
		return
	}
	t.moves++
	t.endAside(slot) // the next pop skips those that the filter rejects
	s := t.subs.Mut(slot)
	s.nTags = uint32(copy(s.filter[:], r.Filter))
	clear(s.filter[s.nTags:])
	for _, ci := range t.queues[slot] {
		c := t.cursors.Mut(ci)
		c.forgetEndingsBelow(c.next)
	}
}

// reset writes the snapshot row that describes the latest reset of c, if it was ever reset.
func (w *rowWriter) reset(c *cursor) {
	if c.voidToken != 0 {
		row := codec.ResetRow{Token: c.voidToken, Kept: c.keptByReset}
		w.row(codec.RowReset, row.Append(w.buf))
	}
}

// reset loads the row that describes the latest reset of the current cursor.
func (l *Loader) reset(b []byte) error {
	var r codec.ResetRow
	if err := r.Decode(b); err != nil {
		return err
	}
	if l.cursor == 0 || r.Token == 0 || l.t.cursors.At(l.cursor).voidToken != 0 || r.Kept > l.t.cursors.At(l.cursor).start {
		return fmt.Errorf("reset row with token %d does not match a cursor", r.Token)
	}
	c := l.t.cursors.Mut(l.cursor)
	c.voidToken, c.keptByReset = r.Token, r.Kept
	return nil
}
