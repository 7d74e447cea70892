package retention

import (
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/journal"
)

// The last step before a segment is deleted: RETAIN records move the beginnings of the queues behind it.

// removePart moves the beginnings of the queues behind what was gathered, when that was copied.
func (s *segment) removePart() bool {
	rest := s.begins[s.whole:]
	s.begins = s.begins[:s.whole]
	if len(rest) > 0 {
		q := rest[0]
		q.Begin = s.part
		s.begins = append(slices.Clone(s.begins), q)
	}
	ok := s.removeUpTo(0)
	s.begins = rest
	return ok
}

// remove appends the RETAIN records, each after a last look whether a group needs the messages. It is false when one
// does.
func (s *segment) remove() bool { return s.removeUpTo(s.end) }

// removeUpTo is remove. logStart is where the log begins afterwards; 0: that does not change.
func (s *segment) removeUpTo(logStart uint64) bool {
	for i := range s.begins { // those that drop much do so in steps
		for more := true; more; {
			ok := s.change(func(tx *journal.Tx) bool {
				step, all := s.step(tx, &s.begins[i])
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
	if !s.inSlices(func(tx *journal.Tx, queues []codec.QueueBegin, _ bool) bool { return s.retain(tx, queues, 0) }) {
		return false
	}
	for start := uint64(0); start < logStart; { // copies that lie there are forgotten, some at a time
		if !s.change(func(tx *journal.Tx) bool {
			start = tx.State.Topics.CopiesEnd(dropSlice, logStart)
			return s.retain(tx, nil, start)
		}) {
			return false
		}
	}
	return true
}

// step is how far one record may move the beginning of a queue, and whether that is as far as it is to go.
func (s *segment) step(tx *journal.Tx, q *codec.QueueBegin) (step codec.QueueBegin, all bool) {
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
			if n > maxCopies || dropped > dropSlice {
				step.Begin = offset
				return false
			}
			return true
		})
	}
	return step, step.Begin == q.Begin
}

// missesMessage reports whether a group needs a message of a queue in the segment that was not copied.
func (s *segment) missesMessage(tx *journal.Tx, q *codec.QueueBegin) (missed bool) {
	for _, slot := range tx.State.Leases.SubsOf(q.Topic) {
		s.eachLive(tx, slot, q, func(m liveMessage) bool {
			missed = missed || !s.damaged[m.MessageName]
			return !missed
		})
	}
	return missed
}

// retain appends one RETAIN record, if nobody needs the messages that it removes.
func (s *segment) retain(tx *journal.Tx, queues []codec.QueueBegin, start uint64) bool {
	for i := range queues {
		if !s.force && (!s.queueIsRead(tx, &queues[i]) || s.missesMessage(tx, &queues[i])) {
			return false
		}
	}
	if start > 0 && !s.force && s.missesCopy(tx, start) {
		s.busy = true
		return false
	}
	if n, _ := tx.State.Delayed.InSegment(s.first); start > 0 && (n > 0 || s.lateNews(tx)) {
		s.busy = true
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
		if !s.write(tx, worstSmall, func(tx *journal.Tx) {
			s.r.countUnread(tx, rec.Queues, "retention")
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
