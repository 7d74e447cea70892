package manifest

import (
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/leasemq/leasemq/protocol"
)

// field is a setting of an object, with its value as the file has it. Export writes fields, and a plan compares them.
type field struct{ key, text string }

// groupRules returns the rules that have a key in the file. A pause is an operator's action and not a setting.
func groupRules() (rules []*protocol.Rule) {
	for i := range protocol.Rules {
		if x := &protocol.Rules[i]; x.Flag != "" && x.Flag != "pause" {
			rules = append(rules, x)
		}
	}
	return rules
}

// opposite returns the rule by which an update turns a switch off, such as "unordered" for "ordered", or nil.
func opposite(x *protocol.Rule) *protocol.Rule {
	i := slices.IndexFunc(protocol.Rules, func(y protocol.Rule) bool { return y.Name == "un"+x.Name })
	if i < 0 {
		return nil
	}
	return &protocol.Rules[i]
}

func groupFields(rules protocol.GroupRules) (fields []field) {
	for _, x := range groupRules() {
		text := groupRuleText(x, x.Get(&rules))
		if units := x.Get(&rules); x.IsBudget() && units != 0 { // apply refuses a budget without its period
			text = protocol.TextOfBudget(uint32(units), uint32(x.Period().Get(&rules)))
		}
		fields = append(fields, field{x.Flag, text})
	}
	return fields
}

// groupRuleText is the inverse of Syntax.GroupRule.
func groupRuleText(x *protocol.Rule, value uint64) string {
	unlimited := x.Unlimited != 0 && (value == x.Unlimited || value == 0 && x.Zero == x.Unlimited)
	switch {
	case x.Unit == protocol.Word, x.Unit == protocol.Moment:
		return x.Text(value)
	case x.Unit == protocol.Switch:
		return strconv.FormatBool(value != 0)
	case unlimited && x.Unit == protocol.Milliseconds:
		return "forever"
	case unlimited:
		return "-1"
	}
	return quantityText(x.Unit, value)
}

func quantityText(unit protocol.Unit, value uint64) string {
	switch {
	case unit == protocol.Switch:
		return strconv.FormatBool(value != 0)
	case value != 0 && unit == protocol.Milliseconds:
		return protocol.TextOfMs(value)
	case value != 0 && unit == protocol.Bytes && value%(1<<50) != 0: // sizes in PB cannot be parsed
		return protocol.TextOfBytes(value)
	}
	return strconv.FormatUint(value, 10)
}

// topicState is what a manifest can set of a topic.
type topicState struct {
	queues        uint16 // of each level, if the topic has priorities
	uniqueKeyMs   uint32
	rules         protocol.TopicRules
	unlimitedKeys bool // uniqueKeyMs was not stated, and does not limit a key
}

// noKeyLimit appears only in a plan. A manifest says the same by omitting the key.
var noKeyLimit = field{"unique-for", "no limit"}

func (t topicState) fields() []field {
	fields := []field{
		{"queues", strconv.Itoa(int(t.queues))},
		{"unique-for", protocol.TextOfMs(uint64(t.uniqueKeyMs))},
	}
	if t.unlimitedKeys {
		fields[1] = noKeyLimit
	}
	for i := range protocol.TopicRuleTable {
		x := &protocol.TopicRuleTable[i]
		fields = append(fields, field{x.Flag, topicRuleText(x, x.Get(&t.rules))})
	}
	return fields
}

func topicRuleText(x *protocol.TopicRule, value uint64) string {
	if x.Unit == protocol.Word {
		return x.Text(value)
	}
	return quantityText(x.Unit, value)
}

// limitFields has a field for every type of limit. Of two limits with the same number the later one counts.
func limitFields(limits []protocol.UserLimit) (fields []field) {
	for _, t := range protocol.UserLimitTypes {
		limit := protocol.UserLimit{Number: t.Number}
		for _, x := range limits {
			if x.Number == t.Number {
				limit = x
			}
		}
		key, text, _ := strings.Cut(limit.String(), "=")
		fields = append(fields, field{key, text})
	}
	return fields
}

// rightsText is the same for two lists of rights that differ only in order or repetition.
func rightsText(rights []protocol.UserRight) string {
	var texts []string
	for _, x := range rights {
		texts = append(texts, x.String())
	}
	return listText(sortedSet(texts))
}

func sortedSet(texts []string) []string { return slices.Compact(slices.Sorted(slices.Values(texts))) }

func listText(items []string) string {
	var quoted []string
	for _, item := range items {
		quoted = append(quoted, quote(item))
	}
	return "[" + strings.Join(quoted, ", ") + "]"
}

var (
	plainWord    = regexp.MustCompile(`^[A-Za-z][A-Za-z0-9._-]*$`)
	reservedWord = regexp.MustCompile(`(?i)^(null|true|false|yes|no|on|off|y|n)$`)
)

// quote returns s, which must be valid UTF-8, as a YAML string. Go's escape sequences are a subset of YAML's.
func quote(s string) string {
	if plainWord.MatchString(s) && !reservedWord.MatchString(s) {
		return s
	}
	return strconv.Quote(s)
}
