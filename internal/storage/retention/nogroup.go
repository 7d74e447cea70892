package retention

import (
	"maps"
	"slices"
	"strings"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/protocol"
)

// IsUnread reports whether no group is bound to the topic in a slot, so that nothing keeps its messages. It is false
// for dead-letter topics, which hold only copies and often have no reader.
func IsUnread(st *state.State, topicSlot uint32) bool {
	return len(st.Leases.SubsOf(st.Topics.At(topicSlot).ID)) == 0 &&
		!strings.HasPrefix(st.Topics.Name(topicSlot), protocol.DeadLetterPrefix)
}

// DeletedUnread returns how many messages of unread topics (see IsUnread) were deleted since the broker started. Any
// goroutine may call it.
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
		if x := t.Queue(slot); q.Begin > x.Begin && IsUnread(tx.State, x.Topic) {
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
				"by", by, "advice", "to keep its messages, run: leasemq group create|update GROUP --topic "+topic)
		}
	})
}
