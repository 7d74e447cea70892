package send

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// PrepareUniqueUntil checks a PUT_TOPIC that makes keys unique until started or ended, and fills in the default unique
// key time of such topics. It leaves other requests unchanged.
func (sd *Sender) PrepareUniqueUntil(r *protocol.PutTopicRequest) error {
	next := protocol.TopicRules{}.With(r.Rules).UniqueUntil
	if next == protocol.UniqueUntilWindow {
		return nil
	}
	if strings.HasPrefix(r.Name, protocol.DeadLetterPrefix) {
		return request.Refusal(protocol.Invalid, 0,
			"a topic of dead letters must keep unique-until window, which prevents double copies")
	}
	if r.UniqueKeyMs == 0 {
		r.UniqueKeyMs = protocol.DefaultUniqueJobMs
		if slot, ok := sd.State.Topics.Named(r.Name); ok {
			x := sd.State.Topics.At(slot)
			r.UniqueKeyMs = x.Rules.UniqueUntil.UniqueKeyMsAfter(next, x.UniqueKeyMs)
		}
	}
	return nil
}

// NoteStatedTime follows a request that has created or changed a topic, and has stated forMs as its unique key time. Unless
// isNew, the topic may have keys with another time. The request must have reserved room for the record.
func (sd *Sender) NoteStatedTime(topic string, forMs uint32, isNew bool) {
	slot, ok := sd.State.Topics.Named(topic)
	if !ok || isNew && forMs != protocol.DefaultUniqueJobMs {
		return
	}
	id := sd.State.Topics.At(slot).ID
	if old, _ := sd.State.Topics.StoredUniqueRule(id, ""); old.ForMs != forMs {
		sd.Tx.Append(&codec.UniqueRule{Topic: id, ForMs: forMs})
	}
}

// UniqueRulesLogBytes returns the most that a PUT_UNIQUE_RULES appends.
func UniqueRulesLogBytes(body []byte) int {
	const perRecord = codec.HeaderBytes + 16 + codec.Align
	return len(body) + min(len(body)/2, 2*protocol.MaxPutUniqueRules)*perRecord
}

// PutUniqueRules decides a PUT_UNIQUE_RULES.
func (sd *Sender) PutUniqueRules(o *request.Request, r *protocol.PutUniqueRulesRequest) {
	slot, ok := sd.Topic(o, r.Topic)
	if !ok {
		return
	}
	topics := sd.State.Topics
	id, added := topics.At(slot).ID, 0
	var records []codec.UniqueRule
	for _, tag := range r.Removed {
		if _, ok := topics.StoredUniqueRule(id, tag); ok {
			records = append(records, codec.UniqueRule{Topic: id, Removed: true, Tag: []byte(tag)})
		}
	}
	for _, x := range r.Rules {
		old, ok := topics.StoredUniqueRule(id, x.Tag)
		if !ok {
			added++
		}
		if old != x || len(records) > 0 && slices.Contains(r.Removed, x.Tag) {
			records = append(records, codec.UniqueRule{Topic: id, Declared: x.Declared, Until: uint8(x.Until), ForMs: x.ForMs, Tag: []byte(x.Tag)})
		}
	}
	if len(records) == 0 || o.Refused(cmp.Or(sd.AdmitUniqueRules(id, r.Topic, added), sd.Tx.Admit(node.NewState(o.Reserved)))) {
		return
	}
	for i := range records {
		sd.Tx.Append(&records[i])
	}
}

// AdmitUniqueRules returns the refusal of further rules for a topic, or nil.
func (sd *Sender) AdmitUniqueRules(id uint32, topic string, added int) error {
	ofTopic, total := sd.State.Topics.NumUniqueRules(id)
	switch {
	case added == 0:
		return nil
	case strings.HasPrefix(topic, protocol.DeadLetterPrefix):
		return request.Refusal(protocol.Invalid, 0, "a topic of dead letters must keep its rule for unique keys, which prevents double copies")
	case ofTopic+added > protocol.MaxTopicUniqueRules || total+added > protocol.MaxUniqueRules:
		return request.Refusal(protocol.LimitExceeded, protocol.MaxTopicUniqueRules, fmt.Sprintf(
			"a topic can have %d unique rules, and all topics %d; remove unused ones with leasemq topic unique %s --tag TAG --remove",
			protocol.MaxTopicUniqueRules, protocol.MaxUniqueRules, topic))
	}
	return nil
}

// HandBackUniqueRule lets workers decide the rule of a tag. The request must have reserved room for the record.
func (sd *Sender) HandBackUniqueRule(o *request.Request, topic, tag string) {
	slot, ok := sd.Topic(o, topic)
	if !ok {
		return
	}
	id := sd.State.Topics.At(slot).ID
	switch r, ok := sd.State.Topics.StoredUniqueRule(id, tag); {
	case !ok:
		o.Refuse(protocol.Invalid, 0, fmt.Sprintf("the tag %.40q has no rule of its own; leasemq topic show %s lists them", tag, topic))
	case !r.Declared:
		sd.Tx.Append(&codec.UniqueRule{Topic: id, Declared: true, Until: uint8(r.Until), ForMs: r.ForMs, Tag: []byte(tag)})
	}
}
