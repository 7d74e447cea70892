package protocol

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// TopicRules are the limits and other rules of a topic. Zero means no limit, or the default.
type TopicRules struct {
	MaxAgeMs uint64 // older messages are deleted
	MaxBytes uint64 // the oldest messages are deleted while the topic's records exceed this size

	UniqueUntil UniqueUntil
	// LevelQueues is the number of queues of each priority, or 0 if the topic has no priorities. In a request any legal
	// value other than 0 turns priorities on, and the broker stores the topic's number of queues instead.
	LevelQueues uint64
}

// HasLimits reports whether r limits the age or the size of the topic.
func (r TopicRules) HasLimits() bool { return r.MaxAgeMs != 0 || r.MaxBytes != 0 }

// TopicRulePriorities is the number of the rule for TopicRules.LevelQueues.
const TopicRulePriorities = 4

// TopicRule describes one field of TopicRules. All generic handling of topic rules is driven by TopicRuleTable:
// validation, log records and snapshot rows, the lists in requests and answers, the command line, and the table in
// docs/reference/protocol-admin.md.
type TopicRule struct {
	Number      uint8  // identifies the rule in records, requests and answers; never reused
	Name        string // name in errors and output
	Flag        string // flag of "leasemq topic create", without the leading dashes
	Unit        Unit
	Words       []string // with the unit Word: the name of each value
	Least, Most uint64   // bounds of the valid values other than 0
	Meaning     string
	field       func(*TopicRules) *uint64
}

// Limits of the rules of a topic.
const (
	MinTopicAgeMs uint64 = 1000
	MaxTopicAgeMs uint64 = 10 * 365 * 24 * 60 * 60 * 1000
	MinTopicBytes uint64 = 64 << 10
	MaxTopicBytes uint64 = 1 << 50
)

// TopicRuleTable lists all topic rules, sorted by number, without gaps.
var TopicRuleTable = []TopicRule{
	{
		Number: 1, Name: "max age", Flag: "max-age", Least: MinTopicAgeMs, Most: MaxTopicAgeMs,
		Meaning: "delete messages older than this; the age of a delayed message starts at its due time",
		field:   func(r *TopicRules) *uint64 { return &r.MaxAgeMs },
	},
	{
		Number: 2, Name: "max size", Flag: "max-size", Unit: Bytes, Least: MinTopicBytes, Most: MaxTopicBytes,
		Meaning: "delete the oldest messages when the topic uses more log space than this; the newest is always kept",
		field:   func(r *TopicRules) *uint64 { return &r.MaxBytes },
	},
	{
		Number: TopicRuleUniqueUntil, Name: "unique until", Flag: "unique-until", Unit: Word, Words: uniqueUntilWords,
		Least: uint64(UniqueUntilStarted), Most: uint64(UniqueUntilEnded),
		Meaning: "what frees a unique key early: 0 (window) nothing, 1 (started) the job's start, 2 (ended) the job's end",
		field:   func(r *TopicRules) *uint64 { return (*uint64)(&r.UniqueUntil) },
	},
	{
		Number: TopicRulePriorities, Name: "priorities", Flag: "priorities", Unit: Switch, Least: 1, Most: MaxQueuesPerLevel,
		Meaning: "deliver messages by priority: high, normal or low; triples the queues and cannot be turned off",
		field:   func(r *TopicRules) *uint64 { return &r.LevelQueues },
	},
}

// IsLimit reports whether the rule deletes messages.
func (x *TopicRule) IsLimit() bool {
	var r TopicRules
	x.Set(&r, 1)
	return r.HasLimits()
}

// ParseWord returns the value of one of the rule's Words. The error lists them.
func (x *TopicRule) ParseWord(word string) (uint64, error) {
	i := slices.Index(x.Words, word)
	if i < 0 {
		return 0, fmt.Errorf("it must be one of %s", strings.Join(x.Words, ", "))
	}
	return uint64(i), nil
}

// Get returns the rule's value in r, which is 0 if the rule is not set.
func (x *TopicRule) Get(r *TopicRules) uint64 { return *x.field(r) }

// Set sets the rule in r.
func (x *TopicRule) Set(r *TopicRules, value uint64) { *x.field(r) = value }

// Text formats a value of the rule for people to read.
func (x *TopicRule) Text(value uint64) string {
	switch {
	case x.Unit == Word && value < uint64(len(x.Words)):
		return x.Words[value]
	case x.Unit == Word:
		return strconv.FormatUint(value, 10)
	case x.Unit == Switch && value == 0:
		return "no"
	case x.Unit == Switch:
		return "yes"
	case value == 0:
		return "no limit"
	case x.Unit == Bytes:
		return TextOfBytes(value)
	}
	return TextOfMs(value)
}

// TextOfBytes formats a size exactly, in a form that the command line accepts, for example 64MB.
func TextOfBytes(n uint64) string {
	unit := 0
	for ; unit < 5 && n != 0 && n%1024 == 0; unit++ {
		n /= 1024
	}
	return strconv.FormatUint(n, 10) + [...]string{"B", "KB", "MB", "GB", "TB", "PB"}[unit]
}

// TopicRuleNumbered returns the topic rule with the given number, or nil if this version does not know it.
func TopicRuleNumbered(number uint8) *TopicRule {
	if number == 0 || int(number) > len(TopicRuleTable) {
		return nil
	}
	return &TopicRuleTable[number-1]
}

// TopicRuleValue is the number and the value of a topic rule.
//
//wire:layout Number Value
type TopicRuleValue struct {
	Number uint8
	Value  uint64 // 0 means no limit, or the default
}

// PutTopicRequest creates or changes a topic. Unlike CREATE_TOPIC and UPDATE_TOPIC, it can also set the topic's rules.
//
//wire:layout "PUT_TOPIC request" Create Queues UniqueKeyMs Name:name Rules
type PutTopicRequest struct {
	Create      bool // if set, the topic must not exist yet; otherwise it must exist
	Queues      uint16
	UniqueKeyMs uint32
	Name        string
	Rules       []TopicRuleValue // sorted by number; rules that are not listed keep their values
}

// TopicRuleInfo is one rule that is set on a topic.
//
//wire:layout Topic Number Value
type TopicRuleInfo struct {
	Topic  uint32 // topic id
	Number uint8
	Value  uint64
}

// TopicRemovals counts the messages that a topic's rules have removed since it was created.
//
//wire:layout Topic Removed Dropped
type TopicRemovals struct {
	Topic   uint32 // topic id
	Removed uint64 // number of messages removed
	Dropped uint64 // removed messages that a group had not finished, counted once for each group
}

// ListTopicRulesAnswer lists the rules of topics and their removals, sorted by topic id. Topics with neither are
// omitted.
//
//wire:layout "LIST_TOPIC_RULES answer" Rules Removals
type ListTopicRulesAnswer struct {
	Rules    []TopicRuleInfo
	Removals []TopicRemovals
}

// Validate checks the name and the values. The error for a value that is out of range names the nearest valid one.
func (m *PutTopicRequest) Validate() error {
	if m.Create {
		create := CreateTopicRequest{Name: m.Name, Queues: m.Queues, UniqueKeyMs: m.UniqueKeyMs}
		if err := create.Validate(); err != nil {
			return err
		}
	} else if m.Queues != 0 || m.UniqueKeyMs != 0 || len(m.Rules) == 0 {
		update := UpdateTopicRequest{Name: m.Name, Queues: m.Queues, UniqueKeyMs: m.UniqueKeyMs}
		if err := update.Validate(); err != nil {
			return err
		}
	} else if err := CheckExistingName("topic", m.Name); err != nil {
		return err
	}
	for i, value := range m.Rules {
		if i > 0 && value.Number <= m.Rules[i-1].Number {
			return invalid(0, "rule %d follows rule %d, but the rules must be in ascending order", value.Number, m.Rules[i-1].Number)
		}
		x := TopicRuleNumbered(value.Number)
		if x == nil {
			return &RequestError{Status: Unsupported, Detail: uint64(value.Number),
				Message: "rule " + strconv.Itoa(int(value.Number)) + " of topics is not known to this broker"}
		}
		if err := x.check(value.Value); err != nil {
			return err
		}
	}
	return nil
}

func (x *TopicRule) check(value uint64) error {
	switch {
	case value == 0:
		return nil
	case x.Unit == Word && value > x.Most:
		return invalid(x.Most, "%s is %d, but must be one of %s", x.Name, value, strings.Join(x.Words, ", "))
	case x.Unit == Switch && value > x.Most:
		return invalid(x.Most, "%s with the value %d, the most is %d", x.Name, value, x.Most)
	case value < x.Least:
		return invalid(x.Least, "%s of %s, the least is %s; 0: no limit", x.Name, x.Text(value), x.Text(x.Least))
	case value > x.Most:
		return invalid(x.Most, "%s of %s, the most is %s; 0: no limit", x.Name, x.Text(value), x.Text(x.Most))
	}
	return nil
}

// With returns r with the given values set. It ignores unknown rules.
func (r TopicRules) With(values []TopicRuleValue) TopicRules {
	for _, value := range values {
		if x := TopicRuleNumbered(value.Number); x != nil {
			x.Set(&r, value.Value)
		}
	}
	return r
}

// Values returns the rules of r that are not zero, sorted by number.
func (r TopicRules) Values() (list []TopicRuleValue) {
	for i := range TopicRuleTable {
		if x := &TopicRuleTable[i]; x.Get(&r) != 0 {
			list = append(list, TopicRuleValue{x.Number, x.Get(&r)})
		}
	}
	return list
}
