package state

import (
	"cmp"
	"maps"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// A message holds its unique key by the rule of its tag, or else by that of its topic. The key gets its window when the
// message is sent, and only a rule of its tag can extend that. All other parts of the rule are looked up when the key is sent again.

// uniqueRules holds the rules of tags, by topic id and codec.TagHash. The entry of the empty tag is no rule: it has the
// last time that was stated for the topic itself, which tells a stated day from the default of started and ended.
type uniqueRules map[uint32]map[uint64]protocol.UniqueRule

// uniqueRuleCounts is derived from the uniqueRules of one topic, so that sends and pops rarely need a lookup.
type uniqueRuleCounts struct {
	all, started, ended int32
}

func (c *uniqueRuleCounts) add(r protocol.UniqueRule, n int32) {
	c.all += n
	switch r.Until {
	case protocol.UniqueUntilStarted:
		c.started += n
	case protocol.UniqueUntilEnded:
		c.ended += n
	}
}

func (t *Topics) applyUniqueRule(r *codec.UniqueRule) {
	slot, ok := t.ids[r.Topic]
	if !ok {
		t.violate("unique rule for unknown topic %d", r.Topic)
		return
	}
	rules, tagHash, counts := t.uniqueRules[r.Topic], codec.TagHash(r.Tag), &t.slab.Mut(slot).uniqueRules
	if old, ok := rules[tagHash]; ok {
		delete(rules, tagHash)
		counts.add(old, -1)
		t.numUniqueRules--
	}
	if r.Removed {
		return
	}
	if rules == nil {
		rules = map[uint64]protocol.UniqueRule{}
		t.uniqueRules[r.Topic] = rules
	}
	rules[tagHash] = protocol.UniqueRule{Until: protocol.UniqueUntil(r.Until), ForMs: r.ForMs, Tag: string(r.Tag), Declared: r.Declared}
	counts.add(rules[tagHash], 1)
	t.numUniqueRules++
}

func (t *Topics) dropUniqueRules(id uint32) {
	t.numUniqueRules -= len(t.uniqueRules[id])
	delete(t.uniqueRules, id)
}

// NumUniqueRules returns how many tags of a topic have a rule, and how many entries all topics have.
func (t *Topics) NumUniqueRules(id uint32) (ofTopic, total int) {
	ofTopic = len(t.uniqueRules[id])
	if _, ok := t.uniqueRules[id][0]; ok {
		ofTopic--
	}
	return ofTopic, t.numUniqueRules
}

// StoredUniqueRule returns what the newest UNIQUE_RULE record has stored for a tag.
func (t *Topics) StoredUniqueRule(id uint32, tag string) (protocol.UniqueRule, bool) {
	r, ok := t.uniqueRules[id][codec.TagHash(tag)]
	return r, ok
}

// UniqueRules returns the rules of a topic's tags, in no particular order.
func (t *Topics) UniqueRules(id uint32) []protocol.UniqueRule {
	return slices.DeleteFunc(slices.Collect(maps.Values(t.uniqueRules[id])), func(r protocol.UniqueRule) bool { return r.Tag == "" })
}

// UniqueRuleOf returns the rule for the messages of topic x with a tag. Its ForMs is 0 only if the key has no time limit.
func (t *Topics) UniqueRuleOf(x *Topic, tagHash uint64) protocol.UniqueRule {
	if tagHash != 0 && x.uniqueRules.all != 0 {
		if r, ok := t.uniqueRules[x.ID][tagHash]; ok {
			if r.Until == protocol.UniqueUntilWindow && r.ForMs == 0 {
				r.ForMs = cmp.Or(t.UniqueRuleOf(x, 0).ForMs, protocol.DefaultUniqueKeyMs)
			}
			return r
		}
	}
	r := protocol.UniqueRule{Until: x.Rules.UniqueUntil, ForMs: x.UniqueKeyMs}
	if r.Until != protocol.UniqueUntilWindow && r.ForMs == protocol.DefaultUniqueJobMs && t.uniqueRules[x.ID][0].ForMs != r.ForMs {
		r.ForMs = 0
	}
	return r
}

// windowMsOfTag returns the time of a tag's own rule, or 0 if it has no such rule or that has no time limit.
func (t *Topics) windowMsOfTag(id uint32, tagHash uint64) int64 {
	r, ok := t.uniqueRules[id][tagHash]
	if ok && r.ForMs == 0 {
		r = t.UniqueRuleOf(t.At(t.SlotOf(id)), tagHash)
	}
	return int64(r.ForMs)
}

// freesKeysEarly reports whether the start or the end of a job frees any unique key of the topic.
func (x *Topic) freesKeysEarly() bool {
	return x.Rules.UniqueUntil != protocol.UniqueUntilWindow || x.uniqueRules.started+x.uniqueRules.ended != 0
}

// UniqueUntilStarted reports whether the first delivery of a job can free its unique key, in the topic with that id.
func (t *Topics) UniqueUntilStarted(id uint32) bool {
	slot, ok := t.ids[id]
	return ok && (t.At(slot).Rules.UniqueUntil == protocol.UniqueUntilStarted || t.At(slot).uniqueRules.started != 0)
}

func (u uniqueRules) copy() uniqueRules {
	c := make(uniqueRules, len(u))
	for id, rules := range u {
		c[id] = maps.Clone(rules)
	}
	return c
}

// rows emits the rules by topic id and hash of the tag.
func (u uniqueRules) rows(emit Emit) error {
	var b []byte
	for _, id := range slices.Sorted(maps.Keys(u)) {
		for _, tagHash := range slices.Sorted(maps.Keys(u[id])) {
			r := u[id][tagHash]
			row := codec.UniqueRule{Topic: id, Declared: r.Declared, Until: uint8(r.Until), ForMs: r.ForMs, Tag: []byte(r.Tag)}
			b = row.Append(b[:0])
			if err := emit(codec.RowUniqueRule, b); err != nil {
				return err
			}
		}
	}
	return nil
}
