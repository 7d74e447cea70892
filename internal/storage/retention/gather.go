package retention

import (
	"cmp"
	"errors"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/storage/reindex"
	"github.com/leasemq/leasemq/internal/storage/retention/plan"
)

// This file finds the messages that a deletion copies, in rounds of about maxCopies.

// round is the messages that are copied before the begins of their queues advance.
type round struct {
	live   []liveMessage
	inLive map[state.MessageName]bool
	// more says that another round must follow. This one then covers the first queuesDone queues of the begins, and the
	// next queue up to nextOffset.
	more       bool
	queuesDone int
	nextOffset uint64
}

// copyMessages copies the segment's messages that the plan keeps.
func (d *deletion) copyMessages() error {
	for {
		x, err := d.gather()
		if err != nil {
			return err
		}
		if err := d.locateAll(x.live); err != nil {
			return err
		}
		if d.plan.Keeps.Has(plan.FirstUnfinished) { // the others are dropped
			x.live, x.more = firstThatFit(x.live, plan.SmallBytes(d.conditions.SegmentBytes)), false
		}
		d.alsoCopies = nil
		if x.more { // a block can span queues, and its copies would grow if each round took a part
			d.alsoCopies = d.isInLaterRound
		}
		if err := d.copyAll(x.live); err != nil {
			return err
		}
		if !x.more {
			return nil
		}
		if err := d.removeGathered(x); err != nil {
			return err
		}
	}
}

// firstThatFit returns the longest beginning of live whose copies surely fit into bytes.
func firstThatFit(live []liveMessage, bytes int64) []liveMessage {
	var copies copyTally
	for i, m := range live {
		copies.add(m.MessageName, m.entry)
		if copies.mostBytes > bytes {
			return live[:i]
		}
	}
	return live
}

// isInLaterRound reports whether a later round would copy m, which is a member of a block in the segment. It completes
// m as that round would.
func (d *deletion) isInLaterRound(tx *journal.Tx, m *liveMessage) (isKept bool) {
	queueSlot, ok := tx.State.Topics.QueueSlot(m.Topic, m.Queue)
	if !ok || !d.contains(m.entry.Position) {
		return false
	}
	m.keepInQueue = d.staysInQueue(tx, m.MessageName)
	if at, copied := tx.State.Topics.CopyAt(queueSlot, m.Offset); copied {
		return at.Position == m.entry.Position && d.r.mustKeep(tx, m)
	}
	for _, slot := range tx.State.Leases.Subs.OfTopic(m.Topic) {
		d.r.eachKept(tx, slot, m.Queue, m.Offset, m.Offset+1, func(uint64) bool { isKept = true; return false })
	}
	return isKept || m.keepInQueue
}

// errRoundIsFull ends the gathering of a round.
var errRoundIsFull = errors.New("the round is full")

// gather returns up to about maxCopies messages that must be copied and have no copy in a later segment.
func (d *deletion) gather() (*round, error) {
	x := &round{inLive: map[state.MessageName]bool{}}
	err := d.inBatches(d.begins, func(tx *journal.Tx, q codec.QueueBegin) error {
		if x.nextOffset = d.gatherQueue(tx, x, q); x.nextOffset < q.Begin {
			return errRoundIsFull
		}
		x.queuesDone++
		return nil
	})
	if x.more = errors.Is(err, errRoundIsFull); x.more {
		return x, nil
	}
	if err == nil {
		err = d.ifCurrent(func(tx *journal.Tx) error { d.gatherCopies(tx, x); return nil })
	}
	for i := 0; err == nil && i < len(d.inPlace); i++ {
		err = d.gatherInPlace(x, d.inPlace[i])
	}
	for i := 0; err == nil && i < len(d.late); i++ {
		err = d.gatherLate(x, d.late[i])
	}
	x.more = len(x.live) > maxCopies
	return x, err
}

// add adds m to a round, unless it is damaged or was already added for another group.
func (d *deletion) add(x *round, m liveMessage) {
	if !x.inLive[m.MessageName] && !d.damaged[m.MessageName] {
		x.inLive[m.MessageName] = true
		x.live = append(x.live, m)
	}
}

// gatherQueue adds the unfinished messages of one queue below q.Begin to a round. It returns q.Begin, or the offset at
// which it stopped because the round is full.
func (d *deletion) gatherQueue(tx *journal.Tx, x *round, q codec.QueueBegin) (end uint64) {
	room := max(1, maxCopies-len(x.live))
	for _, slot := range tx.State.Leases.Subs.OfTopic(q.Topic) {
		n := 0
		d.eachLive(tx, slot, q, func(m liveMessage) bool {
			if n++; n > room {
				q.Begin = m.Offset
				return false
			}
			d.add(x, m)
			return true
		})
	}
	return q.Begin
}

// eachLive calls live with each message below q.Begin that must be kept for the subscription in slot and has no copy in
// a later segment, until live returns false. It starts at the queue's current begin. Earlier messages exist only as
// copies, which gatherCopies handles.
func (d *deletion) eachLive(tx *journal.Tx, slot uint32, q codec.QueueBegin, live func(m liveMessage) bool) {
	queueSlot, ok := tx.State.Topics.QueueSlot(q.Topic, q.Queue)
	if !ok {
		return
	}
	begin := tx.State.Topics.Queue(queueSlot).Begin
	d.r.eachKept(tx, slot, q.Queue, begin, q.Begin, func(offset uint64) bool {
		m := liveMessage{MessageName: messageAt(queueOf(q), offset)}
		if at, ok := tx.State.Topics.CopyAt(queueSlot, offset); ok {
			if at.Position >= d.end {
				return true
			}
			m.entry, m.copied = at, true
		}
		return live(m)
	})
}

// gatherCopies adds the messages whose earlier copies are in the segment and are still needed to a round.
func (d *deletion) gatherCopies(tx *journal.Tx, x *round) {
	tx.State.Topics.CopiesBelow(d.end, func(m state.CopiedMessage) bool {
		if d.isCopyNeeded(tx, m) {
			d.add(x, liveMessage{MessageName: m.MessageName, entry: m.Entry, copied: true, keepInQueue: d.staysInQueue(tx, m.MessageName)})
		}
		return len(x.live) <= maxCopies
	})
}

// isCopyNeeded reports whether a copied message must outlive the segment that contains the copy.
func (d *deletion) isCopyNeeded(tx *journal.Tx, m state.CopiedMessage) bool {
	return d.staysInQueue(tx, m.MessageName) || d.r.isWanted(tx, m.MessageName, m.Entry.TagHash)
}

// staysInQueue reports whether a message must remain readable in its queue after the segment is deleted, whether or not
// a group needs it.
func (d *deletion) staysInQueue(tx *journal.Tx, m state.MessageName) bool {
	from, ok := d.inPlaceFrom[state.QueueName{Topic: m.Topic, Queue: m.Queue}]
	return (d.plan.Keeps.Has(plan.Visible) || ok && m.Offset >= from) && isVisible(tx, m)
}

// gatherInPlace adds all messages of a range whose records are in the segment to a round.
func (d *deletion) gatherInPlace(x *round, q queueRange) error {
	return d.gatherRange(x, q, true, func(_ uint64, entry consumequeue.Entry) (bool, error) {
		return d.isInSegment(q.QueueName, entry)
	})
}

// gatherLate adds the messages of a late range that must be copied to a round.
func (d *deletion) gatherLate(x *round, late lateRange) error {
	needs, err := d.lateNeeds(late, d.conditions)
	if err != nil {
		return err
	}
	for _, sub := range needs.subs {
		d.checkedSubs[sub] = true
	}
	var found []liveMessage
	var wrong error
	err = d.r.eachEntry(late.QueueName, needs.offsets, func(offset uint64, entry consumequeue.Entry) {
		if wrong == nil {
			wrong = d.r.verifyEntry(late.QueueName, offset, entry)
		}
		if d.contains(entry.Position) {
			found = append(found, liveMessage{MessageName: messageAt(late.QueueName, offset), entry: entry})
		}
	})
	if err := cmp.Or(err, wrong); err != nil {
		return err
	}
	if err := d.addToCopy(x, found); err != nil || !needs.scan && !late.keepAll {
		return err
	}
	return d.gatherRange(x, late.queueRange, late.keepAll, func(offset uint64, entry consumequeue.Entry) (bool, error) {
		if !entry.Written() {
			return d.isInSegment(late.QueueName, entry)
		}
		return d.contains(entry.Position) && state.WasDelayed(entry, messageAt(late.QueueName, offset)), nil
	})
}

// gatherRange is addToCopy for the messages of a range that selects chooses.
func (d *deletion) gatherRange(x *round, q queueRange, keepInQueue bool, selects func(uint64, consumequeue.Entry) (bool, error)) error {
	var found []liveMessage
	return d.r.eachBatch(q, func(from uint64, entries []consumequeue.Entry) error {
		found = found[:0]
		for i, entry := range entries {
			selected, err := selects(from+uint64(i), entry)
			if err != nil {
				return err
			}
			if selected {
				name := messageAt(q.QueueName, from+uint64(i))
				found = append(found, liveMessage{MessageName: name, entry: entry, keepInQueue: keepInQueue})
			}
		}
		return d.addToCopy(x, found)
	})
}

// addToCopy adds those of found that have yet to be copied to a round, until it is full.
func (d *deletion) addToCopy(x *round, found []liveMessage) error {
	return d.eachToCopy(d.segment, found, func(m liveMessage) {
		if len(x.live) <= maxCopies {
			d.add(x, m)
		}
	})
}

// isInSegment reports whether the record of an index entry is in the segment. If the entry is implausible, it requests
// a repair of the index.
func (d *deletion) isInSegment(q state.QueueName, entry consumequeue.Entry) (bool, error) {
	if entry.Flags&reindex.Lost != 0 {
		return false, nil
	}
	if !reindex.Sound(d.r.log, entry) {
		return false, d.r.repairIndex(q)
	}
	return d.contains(entry.Position), nil
}
