package state

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// This file holds the rules of topics, such as the limits by which their messages are deleted. A TOPIC_RULES record
// either changes the rules or removes messages because of them.

// RulesRecord returns the record that replaces the topic's Rules and KeyQueues.
func (x *Topic) RulesRecord(rules protocol.TopicRules, keyQueues uint16) *codec.TopicRules {
	return &codec.TopicRules{Op: codec.OpUpdate, ID: x.ID, Rules: storedRules(rules, keyQueues, x.ReadUpTo)}
}

// LevelQueues returns the number of queues of each priority, or 0 if the topic has no priorities. The rule is written
// before the queues are added, and counts only once they exist.
func (x *Topic) LevelQueues() uint16 {
	if x.Rules.LevelQueues*protocol.PriorityLevels != uint64(x.Queues) {
		return 0
	}
	return uint16(x.Rules.LevelQueues)
}

// These rules exist only on disk, not in the protocol.
const (
	ruleKeyQueues   = 200 // Topic.KeyQueues
	ruleReadUpTo    = 201 // Topic.ReadUpTo; since format version 14
	ruleRemovedMs   = 202 // Topic.RemovedMs; only in snapshots
	rulesOnlyOnDisk = 3
)

// removedMsFormat is the first format version whose snapshots have ruleRemovedMs.
const removedMsFormat = 16

func storedRules(rules protocol.TopicRules, keyQueues uint16, readUpTo uint64) (list []codec.Rule) {
	for _, x := range rules.Values() {
		list = append(list, codec.Rule{Number: x.Number, InForce: true, Value: x.Value})
	}
	if keyQueues > 0 {
		list = append(list, codec.Rule{Number: ruleKeyQueues, InForce: true, Value: uint64(keyQueues)})
	}
	if readUpTo > 0 {
		list = append(list, codec.Rule{Number: ruleReadUpTo, InForce: true, Value: readUpTo})
	}
	return list
}

// applyTopicRules applies a TOPIC_RULES record.
func (st *State) applyTopicRules(h *codec.Header, r *codec.TopicRules) error {
	slot, ok := st.Topics.ids[r.ID]
	if !ok {
		st.violate("rules for unknown topic %d", r.ID)
		return nil
	}
	switch r.Op {
	case codec.OpUpdate:
		return st.Topics.setRules(slot, r.Rules)
	case codec.OpPurge:
		st.trim(h, slot, r)
	default:
		st.violate("unknown operation %d on the rules of topic %d", r.Op, r.ID)
	}
	return nil
}

// trim removes the messages that a TOPIC_RULES record lists, and adds them to the topic's counters.
func (st *State) trim(h *codec.Header, slot uint32, r *codec.TopicRules) {
	removed, dropped := st.Topics.messages, st.Leases.Dropped()
	for _, x := range r.Trims {
		q, _, ok := st.Topics.advanceBegin(&codec.QueueBegin{Topic: r.ID, Queue: x.Queue, Begin: max(x.Begin, st.Topics.beginOf(slot, x.Queue))})
		if !ok {
			continue
		}
		st.Leases.Trim(r.ID, x.Queue, x.From, x.Begin, h.LeaseMs, func(offset uint64) bool {
			_, kept := st.Topics.CopyAt(q, offset)
			return kept
		})
	}
	x := st.Topics.slab.Mut(slot)
	if st.Topics.messages < removed {
		untilMs := h.WallMs
		if x.Rules.MaxBytes == 0 { // only their age can have removed them
			untilMs -= int64(x.Rules.MaxAgeMs)
		}
		x.RemovedMs = max(x.RemovedMs, untilMs)
	}
	x.Removed += removed - st.Topics.messages
	x.Dropped += st.Leases.Dropped() - dropped
}

func (t *Topics) beginOf(slot uint32, queue uint16) uint64 {
	if int(queue) >= len(t.queueOf[slot]) {
		return 0
	}
	return t.queues.At(t.queueOf[slot][queue]).Begin
}

// setRules replaces the rules of a topic with stored ones. An unknown rule is an error, because this version could not
// enforce it.
func (t *Topics) setRules(slot uint32, list []codec.Rule) error {
	var rules protocol.TopicRules
	var keyQueues, readUpTo uint64
	for _, x := range list {
		switch rule := protocol.TopicRuleNumbered(x.Number); {
		case rule != nil:
			rule.Set(&rules, x.Value)
		case x.Number == ruleKeyQueues:
			keyQueues = x.Value
		case x.Number == ruleReadUpTo:
			readUpTo = x.Value
		case x.Number == ruleRemovedMs:
			t.slab.Mut(slot).RemovedMs = int64(x.Value)
		default:
			return fmt.Errorf("topic rule %d is not known to this version", x.Number)
		}
	}
	x := t.slab.Mut(slot)
	x.Rules, x.KeyQueues, x.ReadUpTo = rules, uint16(keyQueues), readUpTo
	if !rules.HasLimits() {
		delete(t.limited, x.ID)
	} else {
		t.limited[x.ID] = struct{}{}
	}
	return nil
}

// Limited returns the ids of the topics that have a limit, in no particular order.
func (t *Topics) Limited() []uint32 {
	return slices.AppendSeq(make([]uint32, 0, len(t.limited)), maps.Keys(t.limited))
}

// rulesRow returns the snapshot row for the topic's rules and their counters, or nil if all of them are zero.
func (x *Topic) rulesRow() *codec.TopicRulesRow {
	if x.Rules == (protocol.TopicRules{}) && x.Removed == 0 && x.Dropped == 0 && x.KeyQueues == 0 && x.ReadUpTo == 0 {
		return nil
	}
	return &codec.TopicRulesRow{ID: x.ID, Removed: x.Removed, Dropped: x.Dropped, Rules: storedRules(x.Rules, x.KeyQueues, x.ReadUpTo)}
}

// withRemovedMs adds Topic.RemovedMs to a result of rulesRow.
func (x *Topic) withRemovedMs(row *codec.TopicRulesRow) *codec.TopicRulesRow {
	if x.RemovedMs == 0 {
		return row
	}
	row = cmp.Or(row, &codec.TopicRulesRow{ID: x.ID})
	row.Rules = append(row.Rules, codec.Rule{Number: ruleRemovedMs, InForce: true, Value: uint64(x.RemovedMs)})
	return row
}

func (t *Topics) loadRules(r *codec.TopicRulesRow) error {
	slot, ok := t.ids[r.ID]
	if !ok {
		return fmt.Errorf("rules for unknown topic %d", r.ID)
	}
	if err := t.setRules(slot, r.Rules); err != nil {
		return err
	}
	x := t.slab.Mut(slot)
	x.Removed, x.Dropped = r.Removed, r.Dropped
	return nil
}
