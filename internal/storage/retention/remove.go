package retention

import (
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/journal"
)

// This file contains the last step before a segment is deleted: RETAIN records advance each queue's begin past it.

// removeGathered advances the begins past the messages that the last round has gathered and copied, and leaves the
// remaining queues in s.begins. It returns false if the pass must end.
func (s *segment) removeGathered() bool {
	rest := s.begins[s.queuesDone:]
	s.begins = s.begins[:s.queuesDone]
	if len(rest) > 0 {
		q := rest[0]
		q.Begin = s.nextOffset
		s.begins = append(slices.Clone(s.begins), q)
	}
	ok := s.removeUpTo(0)
	s.begins = rest
	return ok
}

// remove appends the RETAIN records that remove all of the segment's messages. It returns false if the pass must end,
// for example because a final check finds that a group needs one of them.
func (s *segment) remove() bool { return s.removeUpTo(s.end) }

// removeUpTo advances the queues to s.begins, and then the start of the log to logStart, unless that is 0. It returns
// false if the pass must end.
func (s *segment) removeUpTo(logStart uint64) bool {
	for i := range s.begins { // queues with many unfinished messages advance in steps
		for more := true; more; {
			ok := s.ifCurrent(func(tx *journal.Tx) bool {
				step, all := s.nextStep(tx, &s.begins[i])
				if more = !all; all {
					return true
				}
				return s.retain(tx, []codec.QueueBegin{step}, 0)
			})
			if !ok {
				return false
			}
		}
	}
	if !s.inBatches(func(tx *journal.Tx, queues []codec.QueueBegin, _ bool) bool { return s.retain(tx, queues, 0) }) {
		return false
	}
	for start := uint64(0); start < logStart; { // discard the copies below logStart in batches
		if !s.ifCurrent(func(tx *journal.Tx) bool {
			start = tx.State.Topics.CopiesEnd(dropBatch, logStart)
			return s.retain(tx, nil, start)
		}) {
			return false
		}
	}
	return true
}

// nextStep returns how far one record may advance a queue's begin without touching too many unfinished messages. all is
// true if that reaches the target q.Begin.
func (s *segment) nextStep(tx *journal.Tx, q *codec.QueueBegin) (step codec.QueueBegin, all bool) {
	queueSlot, ok := tx.State.Topics.QueueSlot(q.Topic, q.Queue)
	if !ok {
		return *q, true
	}
	step = *q
	begin := tx.State.Topics.Queue(queueSlot).Begin
	for _, slot := range tx.State.Leases.SubsOf(q.Topic) {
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

// hasUncopiedMessage reports whether a group needs an undamaged message below q.Begin that has not been copied forward.
func (s *segment) hasUncopiedMessage(tx *journal.Tx, q *codec.QueueBegin) (missed bool) {
	for _, slot := range tx.State.Leases.SubsOf(q.Topic) {
		s.eachLive(tx, slot, q, func(m liveMessage) bool {
			missed = missed || !s.damaged[m.MessageName]
			return !missed
		})
	}
	return missed
}

// retain appends a RETAIN record that advances the begins of queues, and the log's start if start is not 0. It returns
// false if the write is refused or the record would remove something that is needed. Above the hard limit, it does not
// protect the groups' unread and unfinished messages.
func (s *segment) retain(tx *journal.Tx, queues []codec.QueueBegin, start uint64) bool {
	for i := range queues {
		if !s.force && (!s.queueIsRead(tx, &queues[i]) || s.hasUncopiedMessage(tx, &queues[i])) {
			return false
		}
	}
	if start > 0 && !s.force && s.hasNeededCopy(tx, start) {
		s.retrySoon = true
		return false
	}
	if n, _ := tx.State.Delayed.InSegment(s.first); start > 0 && (n > 0 || s.lateChanged(tx)) {
		s.retrySoon = true
		return false
	}
	rec := codec.Retain{LogStart: start}
	for _, q := range queues {
		if slot, ok := tx.State.Topics.QueueSlot(q.Topic, q.Queue); ok && q.Begin > tx.State.Topics.Queue(slot).Begin {
			rec.Queues = append(rec.Queues, q)
		}
	}
	if len(rec.Queues) > 0 || start > 0 {
		before := tx.State.Leases.Dropped()
		if !s.write(tx, maxSmallBytes, func(tx *journal.Tx) {
			s.r.countUnread(tx, rec.Queues, "--retention-hard-size")
			tx.Append(&rec)
		}) {
			return false
		}
		lost := tx.State.Leases.Dropped() - before
		s.dropped += lost
		s.r.Retained(rec.Queues, lost)
		if lost > 0 {
			tx.Later(func() {
				s.r.Logger.Warn("retention dropped messages that a group had not finished", "messages", lost)
			})
		}
	}
	return true
}
