package retention

import (
	"slices"

	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/journal"
)

// This file says which messages have to outlive their segment.

// liveMessage is a message that may have to be copied out of the segment.
type liveMessage struct {
	state.MessageName
	entry       consumequeue.Entry
	copied      bool // entry points at an earlier copy
	keepInQueue bool // keep it in its queue even if no group needs it
}

// eachToCopy calls visit under the journal lock with those of found that must be kept, and have no copy after the
// segment s.
func (p pass) eachToCopy(s segment, found []liveMessage, visit func(liveMessage)) error {
	for batch := range slices.Chunk(found, retainBatch) {
		err := p.ifCurrent(func(tx *journal.Tx) error {
			for _, m := range batch {
				queueSlot, known := tx.State.Topics.QueueSlot(m.Topic, m.Queue)
				at, copied := tx.State.Topics.CopyAt(queueSlot, m.Offset)
				if known && (!copied || at.Position < s.end) && p.r.mustKeep(tx, &m) {
					visit(m)
				}
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// mustKeep reports whether m must outlive its segment, because a group needs it or it is to stay in its queue.
func (r *Retention) mustKeep(tx *journal.Tx, m *liveMessage) bool {
	if m.keepInQueue {
		return isVisible(tx, m.MessageName) // false if the topic was purged or deleted
	}
	return r.isWanted(tx, m.MessageName, m.entry.TagHash)
}

// isVisible reports whether m is at or after the begin of an existing queue.
func isVisible(tx *journal.Tx, m state.MessageName) bool {
	slot, ok := tx.State.Topics.QueueSlot(m.Topic, m.Queue)
	return ok && m.Offset >= tx.State.Topics.Queue(slot).Begin
}

// isWanted reports whether any group needs m: it outlasts the hold of its group, or a group that holds data has not
// finished it or has yet to receive it. The first group of a topic will need all messages in its queues, and
// the copies that it inherits.
func (r *Retention) isWanted(tx *journal.Tx, m state.MessageName, tagHash uint64) bool {
	if tx.State.AwaitsGroup(m.Topic) {
		return isVisible(tx, m) || tx.State.HasCopiesToInherit(m.Topic)
	}
	table := tx.State.Leases
	for _, slot := range table.Subs.OfTopic(m.Topic) {
		if table.OutlastsHold(slot, m.Queue, m.Offset) {
			return true
		}
		if !r.holdsData(tx, slot) {
			continue
		}
		if table.IsUnsettled(slot, m.Queue, m.Offset) || m.Offset >= table.Position(slot, m.Queue).Next &&
			!table.Known(slot, m.Queue, m.Offset) && table.Accepts(slot, tagHash) {
			return true
		}
	}
	return false
}
