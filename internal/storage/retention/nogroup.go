package retention

import (
	"maps"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/journal"
)

// awaitsGroup reports whether the messages of a topic must be kept although it has no group. Unlike an expired segment,
// one that is deleted early must not take the copies in a dead-letter topic with it.
func (s *segment) awaitsGroup(tx *journal.Tx, topic uint32) bool {
	if s.early && len(tx.State.Leases.SubsOf(topic)) == 0 {
		if slot, ok := tx.State.Topics.WithID(topic); ok && tx.State.Topics.HoldsDeadLetters(slot) {
			return true
		}
	}
	return tx.State.AwaitsGroup(topic)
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
