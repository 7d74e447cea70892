package retention

import (
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/storage/retention/plan"
)

// This file contains the last step before a segment is deleted: RETAIN records advance each queue's begin past it.

// removeGathered advances the begins past the messages that a round has gathered and copied, and leaves the remaining
// queues in d.begins.
func (d *deletion) removeGathered(x *round) error {
	done, rest := slices.Clone(d.begins[:x.queuesDone]), d.begins[x.queuesDone:]
	if len(rest) > 0 {
		q := rest[0]
		q.Begin = x.nextOffset
		done = append(done, q)
	}
	d.begins = rest
	return d.removeUpTo(done, 0)
}

// removeUpTo advances queues to begins, and then the start of the log to logStart, unless that is 0.
func (d *deletion) removeUpTo(begins []codec.QueueBegin, logStart uint64) (err error) {
	for _, q := range begins { // queues with many unfinished messages advance in steps
		for reached := false; !reached && err == nil; {
			err = d.ifCurrent(func(tx *journal.Tx) error {
				var step codec.QueueBegin
				if step, reached = nextStep(tx, q); reached {
					return nil
				}
				return d.retain(tx, []codec.QueueBegin{step}, 0)
			})
		}
	}
	for batch := range slices.Chunk(begins, retainBatch) {
		if err == nil {
			err = d.ifCurrent(func(tx *journal.Tx) error { return d.retain(tx, batch, 0) })
		}
	}
	for start := uint64(0); start < logStart && err == nil; { // discard the copies below logStart in batches
		err = d.ifCurrent(func(tx *journal.Tx) error {
			start = tx.State.Topics.CopiesEnd(dropBatch, logStart)
			return d.retain(tx, nil, start)
		})
	}
	return err
}

// nextStep returns how far one record may advance a queue's begin without touching too many unfinished messages. all is
// true if that reaches the target q.Begin.
func nextStep(tx *journal.Tx, q codec.QueueBegin) (step codec.QueueBegin, all bool) {
	queueSlot, ok := tx.State.Topics.QueueSlot(q.Topic, q.Queue)
	if !ok {
		return q, true
	}
	step = q
	begin := tx.State.Topics.Queue(queueSlot).Begin
	for _, slot := range tx.State.Leases.Subs.OfTopic(q.Topic) {
		n, dropped := 0, 0
		tx.State.Leases.UnsettledBetween(slot, q.Queue, begin, step.Begin, func(offset uint64) bool {
			if _, kept := tx.State.Topics.CopyAt(queueSlot, offset); !kept {
				dropped++
			}
			n++
			if n > maxCopies || dropped > dropBatch {
				step.Begin = offset
				return false
			}
			return true
		})
	}
	return step, step.Begin == q.Begin
}

// isStillNeeded reports whether advancing a queue to q.Begin would remove a message that a group needs. The plan has
// dealt with all groups, so such a group has changed during the pass.
func (d *deletion) isStillNeeded(tx *journal.Tx, q codec.QueueBegin) (needed bool) {
	queueSlot, ok := tx.State.Topics.QueueSlot(q.Topic, q.Queue)
	if !ok {
		return false
	}
	if tx.State.Topics.Queue(queueSlot).Begin < q.Begin && partWithoutGroup(tx, q.Topic).Has(d.plan.Keeps) {
		return true
	}
	for _, slot := range tx.State.Leases.Subs.OfTopic(q.Topic) {
		if needed || tx.State.Leases.Position(slot, q.Queue).Next < q.Begin && d.r.holdsData(tx, slot) {
			return true
		}
		d.eachLive(tx, slot, q, func(m liveMessage) bool {
			needed = !d.damaged[m.MessageName]
			return !needed
		})
	}
	return needed
}

// hasNeededCopy reports whether moving the log's start to start would delete the newest copy of an undamaged message
// that is still needed. Retention copies needed messages forward before it deletes a segment, but an idle group may
// have started to hold data again since that step.
func (d *deletion) hasNeededCopy(tx *journal.Tx, start uint64) (missed bool) {
	tx.State.Topics.CopiesBelow(start, func(m state.CopiedMessage) bool {
		missed = !d.damaged[m.MessageName] && d.isCopyNeeded(tx, m)
		return !missed
	})
	return missed
}

// retain appends a RETAIN record that advances the begins of queues, and the log's start if start is not 0. It refuses
// if the record would remove something that is needed. Above the hard limit, it does not protect the groups' unread and
// unfinished messages.
func (d *deletion) retain(tx *journal.Tx, queues []codec.QueueBegin, start uint64) error {
	if d.plan.Reason != plan.HardLimit {
		isNeeded := func(q codec.QueueBegin) bool { return d.isStillNeeded(tx, q) }
		if slices.ContainsFunc(queues, isNeeded) || start > 0 && d.hasNeededCopy(tx, start) {
			return errInterrupted
		}
	}
	if n, _ := tx.State.Delayed.InSegment(d.first); start > 0 && (n > 0 || d.lateChanged(tx)) {
		return errInterrupted
	}
	rec := codec.Retain{LogStart: start}
	for _, q := range queues {
		if slot, ok := tx.State.Topics.QueueSlot(q.Topic, q.Queue); ok && q.Begin > tx.State.Topics.Queue(slot).Begin {
			rec.Queues = append(rec.Queues, q)
		}
	}
	if len(rec.Queues) == 0 && start == 0 {
		return nil
	}
	before := tx.State.Leases.Dropped()
	err := d.write(tx, maxSmallBytes, func(tx *journal.Tx) {
		d.r.countUnread(tx, rec.Queues, "--retention-hard-size")
		tx.Append(&rec)
	})
	if err != nil {
		return err
	}
	lost := tx.State.Leases.Dropped() - before
	d.dropped += lost
	d.r.Retained(rec.Queues, lost)
	if lost > 0 {
		tx.Later(func() { d.r.Logger.Warn("retention dropped messages that a group had not finished", "messages", lost) })
	}
	return nil
}
