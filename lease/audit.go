package lease

import (
	"encoding/binary"
	"fmt"
	"sort"

	"github.com/cespare/xxhash/v2"
	"github.com/leasemq/leasemq/internal/state/outcomes"
)

// Hash returns a hash of the state, which is equal for equal states whether they were built live, by replay or from a
// snapshot. It ignores derived state and slot numbers; sessionID must return the id of the session in a slot. Hash
// walks the whole table, so it is meant for tests and audits.
func (t *Table) Hash(sessionID func(slot uint32) uint64) uint64 {
	h := xxhash.New()
	put := func(vs ...uint64) {
		var b [8]byte
		for _, v := range vs {
			binary.LittleEndian.PutUint64(b[:], v)
			_, _ = h.Write(b[:]) // never fails
		}
	}
	put(uint64(t.Subs.NextID()), uint64(len(t.Epochs.spans)))
	for _, s := range t.Epochs.spans {
		put(uint64(s.epoch), uint64(s.number), s.start)
	}
	for _, slot := range t.Subs.All() {
		s := t.subs.At(slot)
		put(uint64(s.id), uint64(s.group), uint64(s.topic), uint64(t.Endings.HorizonMs(slot)), s.leased,
			s.requeued, uint64(s.dead.count))
		put(uint64(s.nTags), uint64(len(t.queues[slot])), uint64(t.Endings.LenOf(slot)))
		put(s.filter[:s.nTags]...)
		t.Results.Hash(slot, put)
		for _, ci := range t.queues[slot] {
			c := t.cursors.At(ci)
			put(c.start, c.next, uint64(c.leased), uint64(c.requeued), uint64(c.ahead), c.finished, c.skipped,
				c.unreadable, c.dropped, c.voidToken, c.keptByReset)
			t.index.Walk(&c.entries, func(offset uint64, i uint32) bool {
				e := t.entries.At(i)
				holder := uint64(0)
				if e.state == leased {
					holder = sessionID(e.holder)
				}
				put(offset, e.token, uint64(e.atMs), uint64(e.sinceMs), holder,
					uint64(e.attempts)<<48|uint64(e.ordinal)<<32|uint64(e.renewals)<<16|uint64(e.state)<<8|uint64(e.ending.stored()),
					uint64(e.unseen)<<24|uint64(e.failures)<<16|uint64(e.expiries)<<8|uint64(e.losses))
				if e.published {
					put(1)
				}
				if e.state == leased && e.ready {
					put(2)
				}
				if n := t.notes.at(e); n != nil {
					put(n.newest, n.oldest, n.checkpoint, n.fingerprint)
				}
				return true
			})
			put(^uint64(0)) // marks the end of the queue; no offset has this value
		}
		for m := range t.Endings.Of(slot) {
			lost := uint64(0)
			if m.NotAcked() {
				lost = 1
			}
			put(uint64(t.cursors.At(m.Cursor()).queue)<<1|lost, m.Offset, m.Token, uint64(m.SinceMs))
		}
	}
	t.PopMarks.hash(sessionID, put)
	t.hashKeys(put)
	return h.Sum64()
}

// Audit recomputes every counter and link of the table, and returns an error for the first inconsistency.
func (t *Table) Audit() error {
	held := map[uint32]uint32{}
	total, done, deadTotal, leasedTotal := 0, 0, 0, 0
	for _, slot := range t.Subs.All() {
		s := t.subs.At(slot)
		var leasedN, requeuedN, deadN uint64
		for q, ci := range t.queues[slot] {
			n, err := t.auditCursor(ci, held)
			if err != nil {
				return fmt.Errorf("subscription %d queue %d: %w", s.id, q, err)
			}
			c := t.cursors.At(ci)
			leasedN += uint64(c.leased)
			requeuedN += uint64(c.requeued)
			deadN += uint64(c.nDead)
			done += n - int(c.leased) - int(c.requeued) - int(c.nDead)
			total += n
		}
		if leasedN != s.leased || requeuedN != s.requeued || deadN != uint64(s.dead.count) {
			return fmt.Errorf("subscription %d: counters differ (stored/found): leased %d/%d, requeued %d/%d, dead %d/%d",
				s.id, s.leased, leasedN, s.requeued, requeuedN, s.dead.count, deadN)
		}
		if !t.auditSuspects(slot) {
			return fmt.Errorf("subscription %d: its index of %d ready suspects is wrong", s.id, s.nSuspects)
		}
		deadTotal += int(deadN)
		leasedTotal += int(leasedN)
		if err := s.dead.audit(t.entries, func(e *entry) bool { return e.state == dead && t.cursors.At(e.cursor).sub == slot }); err != nil {
			return fmt.Errorf("dead letters of subscription %d: %w", s.id, err)
		}
	}
	if err := t.Subs.audit(t.subs); err != nil {
		return err
	}
	if err := t.auditSuspended(); err != nil {
		return err
	}
	if err := t.Results.Audit(); err != nil {
		return err
	}
	fitsCursor := func(slot uint32, m *outcomes.Tombstone) bool {
		c := t.cursors.At(m.Cursor())
		return c.sub == slot && m.Offset < c.next && t.index.Get(m.Cursor(), &c.entries, m.Offset) == 0
	}
	if err := t.Endings.Audit(fitsCursor, t.isFinished); err != nil {
		return err
	}
	unpublished := 0
	for i := uint32(1); i < t.entries.End(); i++ {
		if t.entries.Used(i) && t.entries.At(i).state == dead && !t.entries.At(i).published && t.cursors.At(t.entries.At(i).cursor).sub != 0 {
			unpublished++
		}
	}
	if unpublished != t.unpublished {
		return fmt.Errorf("found %d unpublished dead letters, but the counter is %d", unpublished, t.unpublished)
	}
	if deadTotal != t.dead || leasedTotal != t.leased {
		return fmt.Errorf("counters differ (found/stored): dead letters %d/%d, leases %d/%d",
			deadTotal, t.dead, leasedTotal, t.leased)
	}
	if err := t.notes.audit(t.entries); err != nil {
		return err
	}
	if err := t.auditKeys(); err != nil {
		return err
	}
	garbageTotal, garbageDone := t.countGarbage()
	total, done = total+garbageTotal, done+garbageDone
	if total != t.entries.Len() || done != t.finishedEntries || garbageTotal-garbageDone != t.garbage.unfinished {
		return fmt.Errorf("counters differ (found/stored): entries %d/%d, finished entries %d/%d",
			total, t.entries.Len(), done, t.finishedEntries)
	}
	if err := t.PopMarks.audit(); err != nil {
		return err
	}
	return t.auditHolders(held)
}

// auditCursor checks the entries and counters of cursor ci, and returns the number of its entries. It adds the cursor's
// leases to held, by session slot.
func (t *Table) auditCursor(ci uint32, held map[uint32]uint32) (n int, err error) {
	c := t.cursors.At(ci)
	var leasedN, requeuedN, aheadN, readyN, keyReadyN, unseenN, asideN, deadN uint32
	var unfinishedBelow uint64
	t.index.Walk(&c.entries, func(offset uint64, i uint32) bool {
		n++
		e := t.entries.At(i)
		if e.offset != offset || e.cursor != ci {
			err = fmt.Errorf("the entry indexed at offset %d has offset %d or another cursor", offset, e.offset)
			return false
		}
		if offset >= c.next {
			aheadN++
		} else if e.state != finished {
			unfinishedBelow++
		}
		at, timed := t.wheel.Scheduled(i)
		switch e.state {
		case leased:
			leasedN++
			held[e.holder]++
			// If the expiry of a lease was proposed but not recorded, its timer is set to the next millisecond.
			if !timed || at > max(e.atMs, t.wheel.Now()+1) {
				err = fmt.Errorf("the lease of offset %d ends at %d, but its timer is at %d (set: %t)",
					offset, e.atMs, at, timed)
			}
		case requeued:
			requeuedN++
			if t.Aside.contains(c.sub, i) {
				if asideN++; e.ready || timed || !e.inPlace() {
					err = fmt.Errorf("offset %d is set aside: ready %t, timer %t, ending %d", offset, e.ready, timed, e.ending)
				}
				break
			}
			switch {
			case t.keyQueueOf(i) != 0:
				if e.ready {
					keyReadyN++
				}
			case e.inPlace():
				unseenN++
				if t.index.Get(unseenTree(ci), &c.unseen, offset) != i {
					err = fmt.Errorf("offset %d keeps its place, but is missing from the tree of unseen messages",
						offset)
				}
			case e.ready:
				readyN++
			}
			if e.ready == timed {
				err = fmt.Errorf("offset %d is requeued: ready %t, timer %t", offset, e.ready, timed)
			}
		case dead:
			deadN++
			if timed || e.ready || t.index.Get(deadTree(ci), &c.dead, offset) != i {
				err = fmt.Errorf("offset %d is a dead letter: ready %t, timer %t", offset, e.ready, timed)
			}
		case finished:
			if timed || e.ready || e.hasNote || offset < c.next {
				err = fmt.Errorf("offset %d is finished: ready %t, timer %t", offset, e.ready, timed)
			}
		default:
			err = fmt.Errorf("offset %d has the unknown state %d", offset, e.state)
		}
		return err == nil
	})
	if err == nil {
		err = c.ready.audit(t.entries, func(e *entry) bool { return e.ready && e.cursor == ci })
	}
	if err != nil {
		return n, err
	}
	if leasedN != c.leased || requeuedN != c.requeued || aheadN != c.ahead || readyN != c.ready.count ||
		unseenN != c.nUnseen || deadN != c.nDead {
		return n, fmt.Errorf("stored/found: leased %d/%d, requeued %d/%d, ahead %d/%d, ready %d/%d, unseen %d/%d, dead %d/%d",
			c.leased, leasedN, c.requeued, requeuedN, c.ahead, aheadN, c.ready.count, readyN, c.nUnseen, unseenN,
			c.nDead, deadN)
	}
	if asideN != c.nAside {
		return n, fmt.Errorf("found %d messages that are set aside, but the counter is %d", asideN, c.nAside)
	}
	if c.keys != 0 {
		keys := t.Keys.TotalsOf(c.keys)
		if unfinishedBelow += uint64(keys.Blocked); keyReadyN != keys.Returned {
			return n, fmt.Errorf("found %d ready messages with a key, but the counter is %d", keyReadyN, keys.Returned)
		}
	}
	if c.next-c.start+c.keptByReset != c.finished+c.skipped+c.unreadable+c.dropped+unfinishedBelow {
		return n, fmt.Errorf("passed %d, not %d finished + %d skipped + %d unreadable + %d dropped + %d unfinished",
			c.next-c.start+c.keptByReset, c.finished, c.skipped, c.unreadable, c.dropped, unfinishedBelow)
	}
	return n, nil
}

func (t *Table) auditHolders(held map[uint32]uint32) error {
	var slots []int
	for slot := range t.holders {
		slots = append(slots, slot)
	}
	sort.Ints(slots)
	for _, slot := range slots {
		if err := t.leasesOf(uint32(slot)).audit(t.entries, func(e *entry) bool {
			return e.state == leased && int(e.holder) == slot
		}); err != nil {
			return fmt.Errorf("leases of session slot %d: %w", slot, err)
		}
		if n := t.holders[slot].count; n != held[uint32(slot)] {
			return fmt.Errorf("session slot %d lists %d leases, but holds %d", slot, n, held[uint32(slot)])
		}
	}
	return nil
}

// countGarbage returns the number of entries in dropped cursors, and how many of them are finished.
func (t *Table) countGarbage() (total, done int) {
	for _, g := range t.garbage.subs {
		for _, ci := range g.cursors {
			t.index.Walk(&t.cursors.At(ci).entries, func(_ uint64, i uint32) bool {
				total++
				if t.entries.At(i).state == finished {
					done++
				}
				return true
			})
		}
	}
	return total, done
}
