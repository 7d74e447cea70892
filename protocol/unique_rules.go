package protocol

import "cmp"

// Limits of the unique rules of tags.
const (
	MaxPutUniqueRules   = 256     // entries of each list in one PUT_UNIQUE_RULES
	MaxTopicUniqueRules = 4096    // rules of one topic
	MaxUniqueRules      = 1 << 17 // rules of all topics
)

// UniqueRule says how long a message with a tag holds its unique key.
//
//wire:layout Until ForMs Declared Tag
type UniqueRule struct {
	Until UniqueUntil
	// ForMs is the window. 0 stands for the topic's time with UniqueUntilWindow, and otherwise for no limit.
	ForMs uint32
	Tag   string
	// Declared says that the rule comes from workers, and not from an operator. Workers change and remove only such rules.
	Declared bool
}

// String says how long a key is taken, as in "1h" or "until ended, at most 1h".
func (r UniqueRule) String() string {
	switch {
	case r.Until == UniqueUntilWindow && r.ForMs == 0:
		return "the topic's time"
	case r.Until == UniqueUntilWindow:
		return TextOfMs(uint64(r.ForMs))
	case r.ForMs == 0:
		return "until " + r.Until.String()
	}
	return "until " + r.Until.String() + ", at most " + TextOfMs(uint64(r.ForMs))
}

// PutUniqueRulesRequest sets and removes the rules of some tags of a topic. The answer has no body.
//
//wire:layout "PUT_UNIQUE_RULES request" Topic:name Rules:max=MaxPutUniqueRules Removed:max=MaxPutUniqueRules
type PutUniqueRulesRequest struct {
	Topic   string
	Rules   []UniqueRule
	Removed []string // tags that follow the topic's rule from now on
}

// Validate checks the name, the tags and the values.
func (m *PutUniqueRulesRequest) Validate() error {
	if n := max(len(m.Rules), len(m.Removed)); n > MaxPutUniqueRules {
		return invalid(MaxPutUniqueRules, "a list of %d tags, the most is %d", n, MaxPutUniqueRules)
	}
	err := CheckExistingName("topic", m.Topic)
	for _, x := range m.Rules {
		err = cmp.Or(err, x.check())
	}
	for _, tag := range m.Removed {
		err = cmp.Or(err, checkRuleTag(tag))
	}
	return err
}

func (r UniqueRule) check() error {
	return cmp.Or(checkRuleTag(r.Tag), TopicRuleNumbered(TopicRuleUniqueUntil).check(uint64(r.Until)),
		checkRange("unique key time", uint64(r.ForMs), 1, MaxUniqueForMs))
}

func checkRuleTag(tag string) error {
	if tag == "" || len(tag) > MaxFieldBytes {
		return invalid(0, "the tag of a unique rule has %d bytes, but must have 1 to %d", len(tag), MaxFieldBytes)
	}
	return nil
}

// ListUniqueRulesAnswer has the rules for the unique keys of one topic.
//
//wire:layout "LIST_UNIQUE_RULES answer" Topic Rules:max=MaxTopicUniqueRules
type ListUniqueRulesAnswer struct {
	Topic UniqueRule   // for the messages whose tag has no rule; its Tag is empty
	Rules []UniqueRule // sorted by tag
}

// Of returns the rule that a message with a tag follows.
func (m *ListUniqueRulesAnswer) Of(tag string) UniqueRule {
	for _, x := range m.Rules {
		if x.Tag == tag {
			return x
		}
	}
	return m.Topic
}
