package broker

import (
	"cmp"
	"slices"

	"github.com/leasemq/leasemq/protocol"
)

// putTopic makes or changes a topic with its rules. The retention removes messages by them (retention/topics.go).
func (e *section) putTopic(o *op, r *protocol.PutTopicRequest) {
	if len(r.Rules) > 0 && e.log.Version() < 5 {
		o.refuse(protocol.StoreFull, 0, oldSegment("topics have limits"))
		return
	}
	before := e.log.Appended() // a request of which a part is done is done whole
	if r.Create {
		e.createTopicCall(o, &protocol.CreateTopicRequest{Name: r.Name, Queues: r.Queues, UniqueKeyMs: r.UniqueKeyMs})
	} else {
		e.updateTopic(o, &protocol.UpdateTopicRequest{Name: r.Name, Queues: r.Queues, UniqueKeyMs: r.UniqueKeyMs})
	}
	if o.status != protocol.OK {
		return
	}
	slot, _ := e.State.Topics.Named(r.Name)
	x := e.State.Topics.At(slot)
	switch rules := x.Rules.With(r.Rules); {
	case rules == x.Rules:
	case e.log.Appended() == before && !e.mayDrop(worstSmall): // limits can make room, so they are refused last
		o.status, o.why = protocol.StoreFull, e.noSpace("new state", worstSmall, grantReserve)
	default:
		e.Append(x.RulesRecord(rules, x.KeyQueues))
	}
}

// listTopicRules tells the rules of topics.
func (e *section) listTopicRules(o *op) {
	var a protocol.ListTopicRulesAnswer
	t := e.State.Topics
	for slot := uint32(1); slot < t.End(); slot++ {
		if !t.Used(slot) || !sees(o.user, protocol.NamesOfTopics, t.Name(slot)) {
			continue
		}
		x := t.At(slot)
		for _, value := range x.Rules.Values() {
			a.Rules = append(a.Rules, protocol.TopicRuleInfo{Topic: x.ID, Number: value.Number, Value: value.Value})
		}
		if x.Removed+x.Dropped > 0 {
			a.Removals = append(a.Removals, protocol.TopicRemovals{Topic: x.ID, Removed: x.Removed, Dropped: x.Dropped})
		}
	}
	slices.SortStableFunc(a.Rules, func(a, b protocol.TopicRuleInfo) int { return cmp.Compare(a.Topic, b.Topic) })
	slices.SortFunc(a.Removals, func(a, b protocol.TopicRemovals) int { return cmp.Compare(a.Topic, b.Topic) })
	o.body = a.Append(o.body[:0])
}
