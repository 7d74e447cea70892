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
	MaxBytes uint64 // the oldest messages are deleted that are beyond this size, as they lie in the log

	UniqueUntil UniqueUntil
	// LevelQueues is the number of queues of each priority, or 0 if the topic has no priorities. In a request any legal
	// value other than 0 turns priorities on, and the broker stores the topic's number of queues instead.
	LevelQueues uint64
}

// HasLimits reports whether r limits the age or the size of the topic.
func (r TopicRules) HasLimits() bool { return r.MaxAgeMs != 0 || r.MaxBytes != 0 }

// TopicRulePriorities is the number of the rule for TopicRules.LevelQueues.
const TopicRulePriorities = 4

// TopicRule describes one field of TopicRules. All that treats every rule alike goes by the table of them: checks,
// records of the log and rows of snapshots, lists in requests and answers, the command line, and the table in
// docs/reference/protocol-admin.md.
type TopicRule struct {
	Number      uint8  // names the rule in records, requests and answers; never reused
	Name        string // for people
	Flag        string // of "leasemq topic create", without dashes
	Unit        Unit
	Words       []string // of a Word, by value
	Least, Most uint64   // the legal values, beside 0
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

// TopicRuleTable is every rule of topics, by number, without gaps.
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

// Get is the rule's value in r; 0: none.
func (x *TopicRule) Get(r *TopicRules) uint64 { return *x.field(r) }

// Set sets the rule in r.
func (x *TopicRule) Set(r *TopicRules, value uint64) { *x.field(r) = value }

// Text is a value of the rule as people read it.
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

// TextOfBytes is a size as the command line reads it: 64MB. It is exact.
func TextOfBytes(n uint64) string {
	unit := 0
	for ; unit < 5 && n != 0 && n%1024 == 0; unit++ {
		n /= 1024
	}
	return strconv.FormatUint(n, 10) + [...]string{"B", "KB", "MB", "GB", "TB", "PB"}[unit]
}

// TopicRuleNumbered finds a rule by its number; nil: this version does not know it.
func TopicRuleNumbered(number uint8) *TopicRule {
	if number == 0 || int(number) > len(TopicRuleTable) {
		return nil
	}
	return &TopicRuleTable[number-1]
}

// TopicRuleValue is a rule by its number.
type TopicRuleValue struct {
	Number uint8
	Value  uint64 // 0: no limit
}

// PutTopicRequest makes a topic, or changes one. It does what CREATE_TOPIC and UPDATE_TOPIC do, and has rules.
type PutTopicRequest struct {
	Create      bool // there is none of the name; else there is one
	Queues      uint16
	UniqueKeyMs uint32
	Name        string
	Rules       []TopicRuleValue // by number; those that are not named stay
}

// TopicRuleInfo is a rule of a topic that has a value.
type TopicRuleInfo struct {
	Topic  uint32 // id
	Number uint8
	Value  uint64
}

// TopicRemovals is what the rules of a topic have removed since it was made.
type TopicRemovals struct {
	Topic   uint32 // id
	Removed uint64 // messages
	Dropped uint64 // of these, unsettled ones: one for each group that had not settled it
}

// ListTopicRulesAnswer tells the rules of topics and what they have removed, sorted by id. Topics of which there is
// nothing to tell are left out.
type ListTopicRulesAnswer struct {
	Rules    []TopicRuleInfo
	Removals []TopicRemovals
}

var (
	_ Body = (*PutTopicRequest)(nil)
	_ Body = (*ListTopicRulesAnswer)(nil)
)

func (m *PutTopicRequest) Append(dst []byte) []byte {
	dst = appendU32(appendU16(appendBool(dst, m.Create), m.Queues), m.UniqueKeyMs)
	dst = appendCount(appendShort(dst, m.Name), len(m.Rules))
	for _, x := range m.Rules {
		dst = appendU64(append(dst, x.Number), x.Value)
	}
	return dst
}

func (m *PutTopicRequest) Decode(b []byte) error {
	r := reader{b: b, body: "PUT_TOPIC request"}
	m.Create = r.bool("create")
	m.Queues = r.u16("queues")
	m.UniqueKeyMs = r.u32("unique key ms")
	r.text("name", MaxWireNameBytes, &m.Name)
	m.Rules = resize(m.Rules, r.count("rules", 9, 0))
	for i := range m.Rules {
		r.entry("rules", i)
		m.Rules[i] = TopicRuleValue{r.u8("number"), r.u64("value")}
	}
	return r.done()
}

// Validate checks the name and the bounds. An error of a value names the nearest legal one.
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
			return invalid(0, "rule %d stands behind rule %d", value.Number, m.Rules[i-1].Number)
		}
		x := TopicRuleNumbered(value.Number)
		if x == nil {
			return &RequestError{Unsupported, "rule " + strconv.Itoa(int(value.Number)) + " of topics is not known to this broker", uint64(value.Number)}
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

// With is r with the values of a request.
func (r TopicRules) With(values []TopicRuleValue) TopicRules {
	for _, value := range values {
		if x := TopicRuleNumbered(value.Number); x != nil {
			x.Set(&r, value.Value)
		}
	}
	return r
}

// Values lists the rules of r that have a value, by number.
func (r TopicRules) Values() (list []TopicRuleValue) {
	for i := range TopicRuleTable {
		if x := &TopicRuleTable[i]; x.Get(&r) != 0 {
			list = append(list, TopicRuleValue{x.Number, x.Get(&r)})
		}
	}
	return list
}

func (m *ListTopicRulesAnswer) Append(dst []byte) []byte {
	dst = appendCount(dst, len(m.Rules))
	for _, x := range m.Rules {
		dst = appendU64(append(appendU32(dst, x.Topic), x.Number), x.Value)
	}
	dst = appendCount(dst, len(m.Removals))
	for _, x := range m.Removals {
		dst = appendU64(appendU64(appendU32(dst, x.Topic), x.Removed), x.Dropped)
	}
	return dst
}

func (m *ListTopicRulesAnswer) Decode(b []byte) error {
	r := reader{b: b, body: "LIST_TOPIC_RULES answer"}
	m.Rules = resize(m.Rules, r.count("rules", 13, 0))
	for i := range m.Rules {
		r.entry("rules", i)
		m.Rules[i] = TopicRuleInfo{r.u32("topic"), r.u8("number"), r.u64("value")}
	}
	r.list = ""
	m.Removals = resize(m.Removals, r.count("removals", 20, 0))
	for i := range m.Removals {
		r.entry("removals", i)
		m.Removals[i] = TopicRemovals{r.u32("topic"), r.u64("removed"), r.u64("dropped")}
	}
	return r.done()
}
