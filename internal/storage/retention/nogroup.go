package retention

import (
	"maps"
	"math"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/storage/retention/plan"
)

// partWithoutGroup returns the part to which the messages of a topic belong if they are kept although it has no group,
// and otherwise 0.
func partWithoutGroup(tx *journal.Tx, topic uint32) plan.Parts {
	if tx.State.AwaitsGroup(topic) {
		return plan.Ungrouped
	}
	slot, ok := tx.State.Topics.WithID(topic)
	if ok && len(tx.State.Leases.Subs.OfTopic(topic)) == 0 && tx.State.Topics.HoldsDeadLetters(slot) {
		return plan.DeadCopies
	}
	return 0
}

// eachCopyLeftBehind calls visit, under the journal lock, with the topic and the size of each copy that a deleted group has
// left to the next one.
func (r *Retention) eachCopyLeftBehind(visit func(topic uint32, position uint64, bytes int64)) {
	topics := map[uint32]bool{}
	r.eachQueue(func(tx *journal.Tx, q queueRange) {
		slot, _ := tx.State.Topics.QueueSlot(q.Topic, q.Queue)
		if tx.State.Topics.CopiesBelowBegin(slot) > 0 && tx.State.AwaitsGroup(q.Topic) && tx.State.HasCopiesToInherit(q.Topic) {
			topics[q.Topic] = true
		}
	})
	if len(topics) == 0 {
		return
	}
	r.eachCopy(math.MaxUint64, func(tx *journal.Tx, m state.CopiedMessage) {
		if topics[m.Topic] && !isVisible(tx, m.MessageName) {
			visit(m.Topic, m.Entry.Position, logBytes(m.Entry))
		}
	})
}

// DeletedUnread returns how many messages that waited for the first group of their topic have been deleted by limits
// since the broker started. Any goroutine may call it.
func (r *Retention) DeletedUnread() uint64 { return r.deletedUnread.Load() }

// countUnread counts and logs the messages of unread topics that advancing the queues to begins will delete. It must be
// called before the record that advances them is appended.
func (r *Retention) countUnread(tx *journal.Tx, begins []codec.QueueBegin, by string) {
	t, deleted := tx.State.Topics, map[string]uint64{}
	for _, q := range begins {
		slot, ok := t.QueueSlot(q.Topic, q.Queue)
		if !ok {
			continue
		}
		if x := t.Queue(slot); q.Begin > x.Begin && tx.State.AwaitsGroup(q.Topic) {
			deleted[t.Name(x.Topic)] += q.Begin - x.Begin
			r.deletedUnread.Add(q.Begin - x.Begin)
		}
	}
	if len(deleted) == 0 {
		return
	}
	tx.Later(func() {
		for _, topic := range slices.Sorted(maps.Keys(deleted)) {
			r.Logger.Warn("deleted messages of a topic that no group reads", "topic", topic, "messages", deleted[topic],
				"by", by)
		}
	})
}
