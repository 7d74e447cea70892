package priority

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/protocol"
)

// A topic gets priorities in two steps: a rule stores its number of queues, and then the topic grows to three times as
// many. A crash between the steps leaves a topic without priorities, and repeating the request completes it.

// Prepare checks the priorities rule of a PUT_TOPIC before anything is appended, and sets its value to the number of
// queues per level. It returns the number of queues that the topic must get after its rules are written, or 0.
func Prepare(nd *node.Node, r *protocol.PutTopicRequest) (queues uint16, err error) {
	i := slices.IndexFunc(r.Rules, func(x protocol.TopicRuleValue) bool {
		return x.Number == protocol.TopicRulePriorities
	})
	if i < 0 {
		return 0, nil
	}
	var topic state.Topic
	slot, exists := nd.State.Topics.Named(r.Name)
	if exists {
		topic = *nd.State.Topics.At(slot)
	}
	if r.Rules[i].Value != 0 && topic.Rules.LevelQueues == uint64(topic.Queues) && exists {
		r.Create = false // it repeats a request that was interrupted
	}
	n := cmp.Or(int(topic.Rules.LevelQueues), max(int(r.Queues), int(topic.Queues)))
	switch {
	case r.Create == exists: // the caller refuses it
		return 0, nil
	case r.Rules[i].Value == 0 && topic.Rules.LevelQueues != 0:
		return 0, request.Refusal(protocol.Invalid, 0, "the priorities of a topic cannot be turned off")
	case r.Rules[i].Value == 0:
		return 0, nil
	}
	r.Rules[i].Value = uint64(n)
	return uint16(n * protocol.PriorityLevels), checkLevels(nd, r.Name, &topic, n)
}

// checkLevels returns a refusal if a topic, which is zero if it does not exist yet, cannot have n queues per level.
func checkLevels(nd *node.Node, name string, topic *state.Topic, n int) error {
	st := nd.State
	more, subs := n*protocol.PriorityLevels-int(topic.Queues), st.Leases.Subs.OfTopic(topic.ID)
	switch {
	case more == 0:
		return nil
	case strings.HasPrefix(name, protocol.DeadLetterPrefix):
		return request.Refusal(protocol.Invalid, 0, "a topic of dead letters cannot have priorities")
	case n > protocol.MaxQueuesPerLevel:
		return request.Refusal(protocol.Invalid, protocol.MaxQueuesPerLevel, fmt.Sprintf(
			"a topic with priorities can have at most %d queues per level, not %d", protocol.MaxQueuesPerLevel, n))
	case st.Topics.QueueCount()+more > nd.Limits.Queues:
		return node.AtLimit("queues of all topics, of which priorities need three times as many", "queues",
			nd.Limits.Queues)
	case st.Leases.Cursors()+more*len(subs) > nd.Limits.Cursors:
		return node.AtLimit("cursors, one for each queue and group that reads it", "cursors", nd.Limits.Cursors)
	}
	for _, sub := range subs {
		if g, _ := st.Sessions.GroupByID(st.Leases.At(sub).Group); g.Rules.Assigned {
			return assignedConflict(st, g.ID, name)
		}
	}
	need := node.NewState(node.SmallRecordBytes)
	need.What = "priorities"
	return nd.Tx.Admit(need)
}

// QueuesAfter returns how many queues a topic has after a request for asked queues, where 0 asks for no change. A topic
// with priorities accepts only its own number, either per level or in total.
func QueuesAfter(topic *state.Topic, asked uint16) (uint16, error) {
	n := uint16(topic.Rules.LevelQueues)
	switch {
	case asked == 0, asked == n:
		return topic.Queues, nil
	case n == 0, asked == n*protocol.PriorityLevels:
		return asked, nil
	}
	return 0, request.Refusal(protocol.Invalid, uint64(n),
		fmt.Sprintf("the number of queues of a topic with priorities cannot change: it has %d per level", n))
}

// CheckSubscription returns a refusal if the group is assigned and the topic has priorities.
func CheckSubscription(st *state.State, group, topicSlot uint32) error {
	if g, _ := st.Sessions.GroupByID(group); g.Rules.Assigned && st.Topics.At(topicSlot).Rules.LevelQueues != 0 {
		return assignedConflict(st, group, st.Topics.Name(topicSlot))
	}
	return nil
}

// CheckAssign returns a refusal if a group cannot become assigned, because it reads a topic with priorities.
func CheckAssign(st *state.State, group uint32) error {
	for _, sub := range st.Leases.Subs.OfGroup(group) {
		if slot := st.Topics.SlotOf(st.Leases.At(sub).Topic); st.Topics.At(slot).Rules.LevelQueues != 0 {
			return assignedConflict(st, group, st.Topics.Name(slot))
		}
	}
	return nil
}

func assignedConflict(st *state.State, group uint32, topic string) error {
	return request.Refusal(protocol.GroupModeConflict, 0, fmt.Sprintf("a topic with priorities cannot have an assigned "+
		"group, because a key would have several owners: topic %s, group %s", topic, st.Sessions.GroupName(group)))
}
