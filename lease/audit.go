package lease

import (
	"encoding/binary"
	"fmt"
	"maps"
	"slices"
	"sort"

	"github.com/cespare/xxhash/v2"
)

// Hash is the same for equal states, however they came about. Derived parts are left out, and so are slots: sessionID
// names the session in one. It walks everything: for tests and audits.
func (t *Table) Hash(sessionID func(slot uint32) uint64) uint64 {
	h := xxhash.New()
	put := func(vs ...uint64) {
		var b [8]byte
		for _, v := range vs {
			binary.LittleEndian.PutUint64(b[:], v)
			_, _ = h.Write(b[:]) // never fails
		}
	}
	put(uint64(t.nextSub), uint64(len(t.epochs)))
	for _, s := range t.epochs {
		put(uint64(s.epoch), uint64(s.number), s.start)
	}
	for _, slot := range t.Subs() {
		s := t.subs.At(slot)
		put(uint64(s.id), uint64(s.group), uint64(s.topic), uint64(s.horizonMs), s.leased, s.waiting, uint64(s.dead.count))
		put(uint64(s.nTags), uint64(len(t.queues[slot])), uint64(s.memory.count))
		put(s.filter[:s.nTags]...)
		for _, ci := range t.queues[slot] {
			c := t.cursors.At(ci)
			put(c.start, c.next, uint64(c.leased), uint64(c.waiting), uint64(c.ahead), c.settled, c.skipped, c.unreadable, c.dropped, c.voidToken, c.kept)
			t.index.walk(&c.tree, func(offset uint64, i uint32) bool {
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
				if e.noted {
					n := t.notes.rows.At(t.notes.find(e.cursor, e.offset))
					put(n.newest, n.oldest, n.checkpoint, n.print)
				}
				return true
			})
			put(^uint64(0)) // no offset: the queue ends here
		}
		for i := s.memory.head; i != 0; {
			m := t.settled.rows.At(i)
			lost := uint64(0)
			if m.lost() {
				lost = 1
			}
			put(uint64(t.cursors.At(m.cursorAt()).queue)<<1|lost, m.offset, m.token, uint64(m.sinceMs))
			i = m.next
		}
	}
	marks := map[uint64]uint32{} // first one, by session id
	for holder, i := range t.marked {
		if i != 0 {
			marks[sessionID(uint32(holder))] = i
		}
	}
	for _, session := range slices.Sorted(maps.Keys(marks)) {
		for i := marks[session]; i != 0; i = t.marks.At(i).next {
			m := t.marks.At(i)
			put(session, uint64(m.slot), m.Sequence, m.Token, uint64(m.Sub))
		}
	}
	t.hashKeys(put)
	return h.Sum64()
}

// Audit recomputes every counter and link and returns the first thing that does not hold.
func (t *Table) Audit() error {
	held := map[uint32]uint32{}
	total, done, deadTotal, leasedTotal := 0, 0, 0, 0
	for _, slot := range t.Subs() {
		s := t.subs.At(slot)
		var leasedN, waitingN, deadN uint64
		for q, ci := range t.queues[slot] {
			n, err := t.auditCursor(ci, held)
			if err != nil {
				return fmt.Errorf("subscription %d queue %d: %w", s.id, q, err)
			}
			c := t.cursors.At(ci)
			leasedN += uint64(c.leased)
			waitingN += uint64(c.waiting)
			deadN += uint64(c.nDead)
			done += n - int(c.leased) - int(c.waiting) - int(c.nDead)
			total += n
		}
		if leasedN != s.leased || waitingN != s.waiting || deadN != uint64(s.dead.count) {
			return fmt.Errorf("subscription %d: leased %d of %d, waiting %d of %d, dead %d of %d",
				s.id, s.leased, leasedN, s.waiting, waitingN, s.dead.count, deadN)
		}
		if !t.auditSuspects(slot) {
			return fmt.Errorf("subscription %d: its index of %d ready suspects is wrong", s.id, s.suspects)
		}
		deadTotal += int(deadN)
		leasedTotal += int(leasedN)
		if err := t.auditList(&s.dead, func(e *entry) bool { return e.state == dead && t.cursors.At(e.cursor).sub == slot }); err != nil {
			return fmt.Errorf("dead letters of subscription %d: %w", s.id, err)
		}
	}
	ofTopic := 0
	for topic, list := range t.ofTopic {
		for k, slot := range list {
			if s := t.subs.At(slot); s.topic != topic || k > 0 && t.subs.At(list[k-1]).id >= s.id {
				return fmt.Errorf("subscription %d is listed for topic %d", s.id, topic)
			}
			ofTopic++
		}
	}
	ofGroup := 0
	for group, list := range t.ofGroup {
		for k, slot := range list {
			if s := t.subs.At(slot); s.group != group || k > 0 && t.subs.At(list[k-1]).id >= s.id {
				return fmt.Errorf("subscription %d is listed for group %d", s.id, group)
			}
			ofGroup++
		}
	}
	if ofTopic != t.subs.Len() || ofGroup != t.subs.Len() || len(t.byID) != t.subs.Len() || len(t.byPair) != t.subs.Len() {
		return fmt.Errorf("%d subscriptions, %d of topics, %d of groups, %d by id, %d by pair", t.subs.Len(), ofTopic, ofGroup, len(t.byID), len(t.byPair))
	}
	if err := t.auditSettled(); err != nil {
		return err
	}
	unpublished := 0
	for i := uint32(1); i < t.entries.End(); i++ {
		if t.entries.Used(i) && t.entries.At(i).state == dead && !t.entries.At(i).published && t.cursors.At(t.entries.At(i).cursor).sub != 0 {
			unpublished++
		}
	}
	if unpublished != t.unpublished {
		return fmt.Errorf("%d dead letters are not published, counted %d", unpublished, t.unpublished)
	}
	if deadTotal != t.dead || leasedTotal != t.leased {
		return fmt.Errorf("%d dead letters, counted %d; %d leases, counted %d", deadTotal, t.dead, leasedTotal, t.leased)
	}
	if err := t.auditNotes(); err != nil {
		return err
	}
	if err := t.auditKeys(); err != nil {
		return err
	}
	goneTotal, goneDone := t.countGone()
	total, done = total+goneTotal, done+goneDone
	if total != t.entries.Len() || done != t.done || goneTotal-goneDone != t.gone.unsettled {
		return fmt.Errorf("%d entries are indexed, %d live; %d settled, %d counted", total, t.entries.Len(), done, t.done)
	}
	if err := t.auditMarks(); err != nil {
		return err
	}
	return t.auditHolders(held)
}

func (t *Table) auditMarks() error {
	n := 0
	for holder, i := range t.marked {
		for last := -1; i != 0; i = t.marks.At(i).next {
			m := t.marks.At(i)
			if int(m.slot) <= last || m.Sequence == 0 || m.Token == 0 {
				return fmt.Errorf("pop slot %d of session slot %d, behind %d: sequence %d, token %d", m.slot, holder, last, m.Sequence, m.Token)
			}
			last = int(m.slot)
			n++
		}
	}
	if n != t.marks.Len() {
		return fmt.Errorf("%d pop slots are listed, %d live", n, t.marks.Len())
	}
	return nil
}

// auditCursor counts the entries of a cursor.
func (t *Table) auditCursor(ci uint32, held map[uint32]uint32) (n int, err error) {
	c := t.cursors.At(ci)
	var leasedN, waitingN, aheadN, readyN, returnedN, unseenN, deadN uint32
	var unsettledBelow uint64
	t.index.walk(&c.tree, func(offset uint64, i uint32) bool {
		n++
		e := t.entries.At(i)
		if e.offset != offset || e.cursor != ci {
			err = fmt.Errorf("entry of offset %d says %d", offset, e.offset)
			return false
		}
		if offset >= c.next {
			aheadN++
		} else if e.state != settled {
			unsettledBelow++
		}
		at, timed := t.wheel.Scheduled(i)
		switch e.state {
		case leased:
			leasedN++
			held[e.holder]++
			// A lease that is over may have been proposed: it is looked at again in the next millisecond.
			if !timed || at > max(e.atMs, t.wheel.Now()+1) {
				err = fmt.Errorf("lease of offset %d ends at %d, its timer at %d (%t)", offset, e.atMs, at, timed)
			}
		case waiting:
			waitingN++
			switch {
			case t.lineOf(i) != 0:
				if e.ready {
					returnedN++
				}
			case e.inPlace():
				unseenN++
				if t.index.get(unseenTree(ci), &c.unseen, offset) != i {
					err = fmt.Errorf("offset %d kept its place and is not there", offset)
				}
			case e.ready:
				readyN++
			}
			if e.ready == timed {
				err = fmt.Errorf("offset %d waits: ready %t, timer %t", offset, e.ready, timed)
			}
		case dead:
			deadN++
			if timed || e.ready || t.index.get(deadTree(ci), &c.dead, offset) != i {
				err = fmt.Errorf("offset %d is a dead letter: ready %t, timer %t", offset, e.ready, timed)
			}
		case settled:
			if timed || e.ready || e.noted || offset < c.next {
				err = fmt.Errorf("offset %d is settled: ready %t, timer %t", offset, e.ready, timed)
			}
		default:
			err = fmt.Errorf("offset %d is in state %d", offset, e.state)
		}
		return err == nil
	})
	if err == nil {
		err = t.auditList(&c.ready, func(e *entry) bool { return e.ready && e.cursor == ci })
	}
	if err != nil {
		return n, err
	}
	if leasedN != c.leased || waitingN != c.waiting || aheadN != c.ahead || readyN != c.ready.count || unseenN != c.nUnseen || deadN != c.nDead {
		return n, fmt.Errorf("leased %d of %d, waiting %d of %d, ahead %d of %d, ready %d of %d, unseen %d of %d, dead %d of %d",
			c.leased, leasedN, c.waiting, waitingN, c.ahead, aheadN, c.ready.count, readyN, c.nUnseen, unseenN, c.nDead, deadN)
	}
	if c.lane != 0 {
		lane := t.lanes.At(c.lane)
		if unsettledBelow += uint64(lane.nParked); returnedN != lane.returned {
			return n, fmt.Errorf("%d messages wait for their keys again, counted %d", returnedN, lane.returned)
		}
	}
	if c.next-c.start+c.kept != c.settled+c.skipped+c.unreadable+c.dropped+unsettledBelow {
		return n, fmt.Errorf("passed %d, settled %d, skipped %d, unreadable %d, dropped %d, unsettled %d",
			c.next-c.start+c.kept, c.settled, c.skipped, c.unreadable, c.dropped, unsettledBelow)
	}
	return n, nil
}

// auditList walks a list both ways and asks whether its entries belong there.
func (t *Table) auditList(l *list, belongs func(e *entry) bool) error {
	n, last := uint32(0), uint32(0)
	for i := l.head; i != 0 && n <= l.count; i = t.entries.At(i).next {
		e := t.entries.At(i)
		if e.prev != last || !belongs(e) {
			return fmt.Errorf("offset %d, behind entry %d, is on a list that it does not belong to", e.offset, e.prev)
		}
		n, last = n+1, i
	}
	if n != l.count || last != l.tail {
		return fmt.Errorf("a list of %d entries counts %d; its last is %d, not %d", n, l.count, last, l.tail)
	}
	return nil
}

func (t *Table) auditHolders(held map[uint32]uint32) error {
	var slots []int
	for slot := range t.holders {
		slots = append(slots, slot)
	}
	sort.Ints(slots)
	for _, slot := range slots {
		if err := t.auditList(t.leasesOf(uint32(slot)), func(e *entry) bool {
			return e.state == leased && int(e.holder) == slot
		}); err != nil {
			return fmt.Errorf("leases of session slot %d: %w", slot, err)
		}
		if n := t.holders[slot].count; n != held[uint32(slot)] {
			return fmt.Errorf("session slot %d counts %d leases, holds %d", slot, n, held[uint32(slot)])
		}
	}
	return nil
}

// auditSettled looks whether every settled message that is kept can be found, and is on the list of its subscription.
func (t *Table) auditSettled() error {
	s := &t.settled
	listed := 0
	for _, slot := range t.Subs() {
		l := &t.subs.At(slot).memory
		n, last := uint32(0), uint32(0)
		for i := l.head; i != 0 && n <= l.count; i = s.rows.At(i).next {
			m := s.rows.At(i)
			c := t.cursors.At(m.cursorAt())
			if c.sub != slot || m.offset >= c.next || s.find(m.cursorAt(), m.offset) != i || t.index.get(m.cursorAt(), &c.tree, m.offset) != 0 {
				return fmt.Errorf("offset %d of queue %d is not settled as subscription %d has it", m.offset, c.queue, t.subs.At(slot).id)
			}
			n, last = n+1, i
		}
		if n != l.count || last != l.tail || s.bySize.size[slot] != n {
			return fmt.Errorf("subscription %d counts %d settled messages, has %d", t.subs.At(slot).id, l.count, n)
		}
		listed += int(n)
		if n > 0 && s.bySize.Less(s.bySize.place[slot], 0) {
			return fmt.Errorf("subscription %d has more settled messages than the one that is thought to have the most", t.subs.At(slot).id)
		}
	}
	kept := listed
	for _, g := range t.gone.subs {
		for i := g.settled; i != 0; i = s.rows.At(i).next {
			kept++
		}
	}
	if listed != s.live || kept != s.rows.Len() || s.live > s.max {
		return fmt.Errorf("%d settled messages are listed, %d counted; %d kept of %d", listed, s.live, kept, s.rows.Len())
	}
	return nil
}

// auditNotes looks whether each note is that of a message that says so, and each such message has one.
func (t *Table) auditNotes() error {
	noted := 0
	for i := uint32(1); i < t.entries.End(); i++ {
		if !t.entries.Used(i) || !t.entries.At(i).noted {
			continue
		}
		noted++
		e := t.entries.At(i)
		if n := t.notes.find(e.cursor, e.offset); n == 0 || t.notes.rows.At(n).newest == 0 && t.notes.rows.At(n).checkpoint == 0 {
			return fmt.Errorf("offset %d has a note that says nothing", e.offset)
		}
	}
	if noted != t.notes.rows.Len() {
		return fmt.Errorf("%d notes of %d messages", t.notes.rows.Len(), noted)
	}
	return nil
}

// countGone counts the entries of subscriptions that are gone, and those among them of settled messages.
func (t *Table) countGone() (total, done int) {
	for _, g := range t.gone.subs {
		for _, ci := range g.cursors {
			t.index.walk(&t.cursors.At(ci).tree, func(_ uint64, i uint32) bool {
				total++
				if t.entries.At(i).state == settled {
					done++
				}
				return true
			})
		}
	}
	return total, done
}
