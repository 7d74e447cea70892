package retention

import (
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/system/background"
	"github.com/leasemq/leasemq/protocol"
)

const (
	// trimBatch is the most queues that one record trims.
	trimBatch = (maxSmallBytes - 512) / codec.QueueTrimBytes
	// copyBatch is roughly the most messages that are copied between two trim records.
	copyBatch = 1000
	// lossLogEveryMs is the minimum time between two warnings about the same topic's lost messages.
	lossLogEveryMs = int64(time.Hour / time.Millisecond)
)

// trimTopic removes the ranges in trims from a topic, one record per hold of the journal lock.
func (r *Retention) trimTopic(run background.Run, t *limitedTopic, trims []codec.QueueTrim) {
	c := newCopier(pass{r, run}, new(int64))
	c.leavesAcks = true
	removed, dropped := r.removals(t.id)
	for len(trims) > 0 {
		var toCopy []liveMessage
		err := c.ifCurrent(func(tx *journal.Tx) error { return c.trimSome(tx, t, &trims, &toCopy) })
		if err != nil || c.copySurvivors(toCopy) != nil { // the next pass goes on
			break
		}
	}
	removedNow, droppedNow := r.removals(t.id)
	r.topics.trimmed = r.topics.trimmed || removedNow != removed || droppedNow != dropped
	r.logLoss(t, removedNow-removed, droppedNow-dropped)
}

// removals returns how many messages the limits of a topic have removed so far, and how many unfinished messages groups
// have lost by that.
func (r *Retention) removals(id uint32) (removed, dropped uint64) {
	r.Hold(func(tx *journal.Tx) {
		if slot, ok := tx.State.Topics.WithID(id); ok {
			x := tx.State.Topics.At(slot)
			removed, dropped = x.Removed, x.Dropped
		}
	})
	return removed, dropped
}

// trimSome appends one trim record, and removes the completed work from trims. It adds the messages that must be copied
// before trimming can continue to toCopy.
func (c *copier) trimSome(tx *journal.Tx, t *limitedTopic, trims *[]codec.QueueTrim, toCopy *[]liveMessage) error {
	slot, ok := tx.State.Topics.WithID(t.id)
	if !ok || tx.State.Topics.At(slot).Rules != t.rules { // the topic was deleted, or its limits changed
		return errInterrupted
	}
	if !c.r.mayDrop(tx, maxSmallBytes) {
		return errNoRoom
	}
	_, err := tx.Write(journal.Need{Bytes: maxSmallBytes}, func(tx *journal.Tx) { c.writeTrims(tx, t, trims, toCopy) })
	return err
}

// mayDrop reports whether bytes can be appended without using the disk space that is reserved for acks.
func (r *Retention) mayDrop(tx *journal.Tx, bytes int) bool {
	return tx.Admit(journal.Need{Bytes: bytes, Disk: journal.ForDrops}) == nil && (r.MayAppend == nil || r.MayAppend(bytes))
}

// writeTrims appends a record for as many of the first trims as fit in one, and removes the completed work from trims.
func (c *copier) writeTrims(tx *journal.Tx, t *limitedTopic, trims *[]codec.QueueTrim, toCopy *[]liveMessage) {
	rec := codec.TopicRules{Op: codec.OpPurge, ID: t.id}
	var begins []codec.QueueBegin
	for left := dropBatch; len(*trims) > 0 && len(rec.Trims) < trimBatch && left > 0 && len(*toCopy) == 0; {
		x := &(*trims)[0]
		end := c.trimTo(tx, t.id, x, &left, toCopy)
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
		c.r.countUnread(tx, begins, "the limits of the topic")
		tx.Append(&rec)
		c.r.Retained(begins, tx.State.Leases.Dropped()-before)
	}
}

// trimTo returns the offset up to which one record may trim a queue, and subtracts the unfinished messages that it
// visits from left. It adds messages that must survive the trim and have no copy to toCopy, and stops before the first
// of them.
func (c *copier) trimTo(tx *journal.Tx, topic uint32, x *codec.QueueTrim, left *int, toCopy *[]liveMessage) (end uint64) {
	end = x.Begin
	queueSlot, ok := tx.State.Topics.QueueSlot(topic, x.Queue)
	if !ok {
		return end
	}
	subs := tx.State.Leases.Subs.OfTopic(topic)
	for _, slot := range subs { // each subscription can only lower end
		seen, limit := 0, max(dropBatch/len(subs), 64)
		first := end // first offset that must be copied
		tx.State.Leases.UnsettledBetween(slot, x.Queue, x.From, end, func(offset uint64) bool {
			if seen++; seen > limit {
				end = offset
				return false
			}
			m := liveMessage{MessageName: state.MessageName{Topic: topic, Queue: x.Queue, Offset: offset}}
			if _, copied := tx.State.Topics.CopyAt(queueSlot, offset); copied || c.damaged[m.MessageName] || !tx.State.Leases.Outlasts(slot, x.Queue, offset) {
				return true
			}
			*toCopy = append(*toCopy, m)
			first = min(first, offset)
			return len(*toCopy) < copyBatch
		})
		end = min(end, first)
		*left -= seen
	}
	return end
}

// copySurvivors copies the messages that must survive a trim to the end of the log.
func (c *copier) copySurvivors(toCopy []liveMessage) error {
	if err := c.locateAll(toCopy); err != nil {
		return err
	}
	return c.copyAll(toCopy)
}

// topicLoss counts the messages that a topic's limits have removed since the last warning about it.
type topicLoss struct {
	removed, dropped uint64
	nextMs           int64 // earliest lease clock for the next warning
}

// logLoss warns that a topic's limits have removed unfinished messages. It logs the first loss at once, and after that
// a sum at most every lossLogEveryMs.
func (r *Retention) logLoss(t *limitedTopic, removed, dropped uint64) {
	loss, nowMs := r.topics.losses[t.id], r.Journal.Lease.Now()
	loss.removed += removed
	loss.dropped += dropped
	if loss.dropped > 0 && nowMs >= loss.nextMs {
		r.Logger.Warn("the limits of a topic have removed messages that groups had not finished",
			"topic", t.name, "messages", loss.removed, "unsettled", loss.dropped,
			"max_age", protocol.TopicRuleTable[0].Text(t.rules.MaxAgeMs), "max_size", protocol.TopicRuleTable[1].Text(t.rules.MaxBytes))
		loss = topicLoss{nextMs: nowMs + lossLogEveryMs}
	}
	r.topics.losses[t.id] = loss
}
