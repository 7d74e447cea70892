package retention

import (
	"time"

	"github.com/leasemq/leasemq/background"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/journal"
	"github.com/leasemq/leasemq/protocol"
	"github.com/leasemq/leasemq/state"
)

const (
	// trimSlice is for how many queues one record removes messages.
	trimSlice = (worstSmall - 512) / codec.QueueTrimBytes
	// heldSlice is about how many held messages are copied before the next record.
	heldSlice = 1000
	// tellLossMs is how long the log is silent about what a topic loses, after a line about it.
	tellLossMs = int64(time.Hour / time.Millisecond)
)

// trimTopic removes messages of a topic, some with each hold of the lock.
func (r *Retention) trimTopic(run background.Run, t *limitedTopic, trims []codec.QueueTrim) error {
	s := r.oldest(run)
	removed, dropped := r.removals(t.id)
	for len(trims) > 0 {
		var held []liveMessage
		if !s.change(func(tx *journal.Tx) bool { return s.trimSome(tx, t, &trims, &held) }) {
			break
		}
		if ok, err := s.keepHeld(held); !ok {
			if err != nil {
				return err
			}
			break
		}
	}
	removedNow, droppedNow := r.removals(t.id)
	r.topics.trimmed = r.topics.trimmed || removedNow != removed || droppedNow != dropped
	r.tellLoss(t, removedNow-removed, droppedNow-dropped)
	return nil
}

// removals is what the limits of a topic have removed so far.
func (r *Retention) removals(id uint32) (removed, dropped uint64) {
	r.Hold(func(tx *journal.Tx) {
		if slot, ok := tx.State.Topics.WithID(id); ok {
			x := tx.State.Topics.At(slot)
			removed, dropped = x.Removed, x.Dropped
		}
	})
	return removed, dropped
}

// trimSome appends one record that removes messages, and takes from trims what it has done. held gets messages that
// must be copied before the rest can go.
func (s *segment) trimSome(tx *journal.Tx, t *limitedTopic, trims *[]codec.QueueTrim, held *[]liveMessage) bool {
	slot, ok := tx.State.Topics.WithID(t.id)
	if !ok || tx.State.Topics.At(slot).Rules != t.rules { // it was deleted, or has other limits
		return false
	}
	if !s.r.mayDrop(tx, worstSmall) {
		return false
	}
	_, err := tx.Write(journal.Need{Bytes: worstSmall}, func(tx *journal.Tx) { s.writeTrims(tx, t, trims, held) })
	return err == nil
}

// mayDrop reports whether so many bytes can be appended without taking the disk space that acks need.
func (r *Retention) mayDrop(tx *journal.Tx, bytes int) bool {
	return tx.Admit(journal.Need{Bytes: bytes, Disk: journal.ForDrops}) == nil && (r.MayAppend == nil || r.MayAppend(bytes))
}

// writeTrims appends the record for the first of trims, and removes those from the list.
func (s *segment) writeTrims(tx *journal.Tx, t *limitedTopic, trims *[]codec.QueueTrim, held *[]liveMessage) {
	rec := codec.TopicRules{Op: codec.OpPurge, ID: t.id}
	var begins []codec.QueueBegin
	for left := dropSlice; len(*trims) > 0 && len(rec.Trims) < trimSlice && left > 0 && len(*held) == 0; {
		x := &(*trims)[0]
		end := s.trimTo(tx, t.id, x, &left, held)
		if end > x.From {
			rec.Trims = append(rec.Trims, codec.QueueTrim{Queue: x.Queue, From: x.From, Begin: end})
			queue := tx.State.Topics.Queue(tx.State.Topics.SlotOfQueue(t.id, x.Queue))
			begins = append(begins, codec.QueueBegin{Topic: t.id, Queue: x.Queue, Begin: max(end, queue.Begin)})
		}
		if x.From = end; end == x.Begin {
			*trims = (*trims)[1:]
		}
	}
	if len(rec.Trims) > 0 {
		before := tx.State.Leases.Dropped()
		s.r.countUnread(tx, begins, "the limits of the topic")
		tx.Append(&rec)
		s.r.Retained(begins, tx.State.Leases.Dropped()-before)
	}
}

// trimTo is how far one record may remove messages of a queue, and takes from left how many unsettled ones it had to
// look at. held gets those that outlast it and have no copy; it ends before the first of them.
func (s *segment) trimTo(tx *journal.Tx, topic uint32, x *codec.QueueTrim, left *int, held *[]liveMessage) (end uint64) {
	end = x.Begin
	queueSlot, ok := tx.State.Topics.QueueSlot(topic, x.Queue)
	if !ok {
		return end
	}
	subs := tx.State.Leases.SubsOf(topic)
	for _, slot := range subs { // each goes up to where those before it went
		seen, most := 0, max(dropSlice/len(subs), 64)
		first := end // that must be copied
		tx.State.Leases.UnsettledBetween(slot, x.Queue, x.From, end, func(offset uint64) bool {
			if seen++; seen > most {
				end = offset
				return false
			}
			m := liveMessage{MessageName: state.MessageName{Topic: topic, Queue: x.Queue, Offset: offset}}
			if _, copied := tx.State.Topics.CopyAt(queueSlot, offset); copied || s.damaged[m.MessageName] || !tx.State.Leases.Outlasts(slot, x.Queue, offset) {
				return true
			}
			*held = append(*held, m)
			first = min(first, offset)
			return len(*held) < heldSlice
		})
		end = min(end, first)
		*left -= seen
	}
	return end
}

// keepHeld copies messages that outlast their removal to the end of the log. It is false when that cannot be done now.
func (s *segment) keepHeld(held []liveMessage) (ok bool, err error) {
	for i := range held {
		m := &held[i]
		if ok, err := s.place(m); !ok {
			return false, err
		}
		if !s.change(func(tx *journal.Tx) bool { return s.r.mayDrop(tx, int(m.entry.Size)+2*worstSmall) }) {
			return false, nil
		}
		if ok, err := s.copyOne(m); !ok {
			return false, err
		}
	}
	return true, nil
}

// topicLoss is what was removed of a topic since the last line about it.
type topicLoss struct {
	removed, dropped uint64
	nextMs           int64 // when there may be another line
}

// tellLoss logs that messages were removed which groups had not settled: at once, then summed up.
func (r *Retention) tellLoss(t *limitedTopic, removed, dropped uint64) {
	loss, nowMs := r.topics.losses[t.id], r.Journal.Lease.Now()
	loss.removed += removed
	loss.dropped += dropped
	if loss.dropped > 0 && nowMs >= loss.nextMs {
		r.Logger.Warn("the limits of a topic have removed messages that groups had not finished",
			"topic", t.name, "messages", loss.removed, "unsettled", loss.dropped,
			"max_age", protocol.TopicRuleTable[0].Text(t.rules.MaxAgeMs), "max_size", protocol.TopicRuleTable[1].Text(t.rules.MaxBytes))
		loss = topicLoss{nextMs: nowMs + tellLossMs}
	}
	r.topics.losses[t.id] = loss
}
