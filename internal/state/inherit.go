package state

import (
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// Retention copies a group's unfinished jobs forward and moves the beginning of their queue past them. If that group is
// deleted, or is provisional, the topic's next group inherits those copies.

// HasCopiesToInherit reports whether a new group of the topic with that id gets the copies below the beginnings of its
// queues. A topic with limits has none, because they cannot be told from copies of the messages that it has deleted.
func (st *State) HasCopiesToInherit(topic uint32) bool {
	isOrdinary := func(sub uint32) bool { return !st.IsProvisional(st.Leases.At(sub).Group) }
	if !st.KeepsForFirstGroup(topic) || slices.ContainsFunc(st.Leases.Subs.OfTopic(topic), isOrdinary) {
		return false
	}
	x := st.Topics.At(st.Topics.SlotOf(topic))
	return x.Rules == (protocol.TopicRules{}) && x.Removed == 0
}

// subscribe applies a SUBSCRIBE record. A start below the beginning of a queue makes the copies from that offset on
// ready, if the filter accepts them.
func (st *State) subscribe(r *codec.Subscribe, stampMs int64) {
	own, inherits := *r, false
	own.Starts = slices.Clone(r.Starts)
	for q, start := range r.Starts {
		if slot, ok := st.Topics.QueueSlot(r.Topic, uint16(q)); ok && start < st.Topics.Queue(slot).Begin {
			own.Starts[q], inherits = st.Topics.Queue(slot).Begin, true
		}
	}
	st.Leases.Subscribe(&own)
	slot, ok := st.Leases.Subs.SlotOf(r.Sub)
	if !ok || !inherits {
		return
	}
	offsets := make([][]uint64, len(r.Starts))
	st.Topics.CopiesBelow(^uint64(0), func(m CopiedMessage) bool {
		if q := int(m.Queue); m.Topic == r.Topic && q < len(offsets) && r.Starts[q] <= m.Offset && m.Offset < own.Starts[q] &&
			st.Leases.Accepts(slot, m.Entry.TagHash) {
			offsets[q] = append(offsets[q], m.Offset)
		}
		return true
	})
	for q := range offsets {
		slices.Sort(offsets[q])
		st.Leases.Inherit(slot, uint16(q), offsets[q], stampMs)
	}
}
