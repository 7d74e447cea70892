package declared

import (
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// These limits keep the SOURCES record of a group small. They apply to each setting.
const (
	maxRemembered = 8 // stated values, and overridden ones
	maxTopics     = 4
)

// Topic identifies a topic by its name, because a worker can declare before its topic exists.
type Topic uint64

// NoTopic stands for the topic of a value whose workers are not known. It never has workers, so the value stays until a
// worker states the rule again.
const NoTopic Topic = 0

// TopicNamed returns the Topic with a name.
func TopicNamed(name string) Topic { return Topic(codec.TagHash(name)) }

// Group is the rules of a group, and where they come from. Its methods never change a slice in place.
type Group struct {
	// Rules has the enforced values: a limit on attempts that is not in force is unlimited.
	Rules   protocol.GroupRules
	origins [64]origin // by the number of a setting
}

// origin is what a group knows about one setting.
type origin struct {
	// source is that of the current value. It stays SourceOperator while a worker states a stricter limit.
	source protocol.Source
	// base is the value that the setting has unless workers state or need another.
	base sourcedValue
	// topics has some of the topics whose workers state the setting, or were the last to state it.
	topics []Topic
	// stated has the values of a limit that workers state, or were the last to state. When an operator sets the limit,
	// they become overridden, which tells them from a value that the code states later.
	stated, overridden []uint64
}

type sourcedValue struct {
	source protocol.Source
	value  uint64
}

var defaultRules = enforced(protocol.GroupRules{}.WithDefaults(), 0)

func (s *setting) byDefault() sourcedValue {
	return sourcedValue{protocol.SourceDefault, s.value(&defaultRules)}
}

// enforced returns rules in which each limit on attempts that is not in force is unlimited.
func enforced(rules protocol.GroupRules, inForce protocol.RuleSet) protocol.GroupRules {
	for i := range protocol.Rules {
		if x := &protocol.Rules[i]; x.Named && !inForce.Has(x.Number) {
			x.Set(&rules, x.Unlimited)
		}
	}
	return rules
}

// NewGroup returns a group whose rules are all defaults, until Name says otherwise.
func NewGroup(rules protocol.GroupRules) Group {
	g := Group{Rules: rules}
	for i := range settings {
		s := &settings[i]
		g.origins[s.Number] = origin{source: protocol.SourceDefault, base: s.byDefault()}
	}
	return g
}

// Load returns a group with the stored rules and entries. inForce has the limits on attempts that are enforced.
func Load(rules protocol.GroupRules, inForce protocol.RuleSet, entries []codec.SourceEntry) Group {
	g := Group{Rules: enforced(rules, inForce)}
	var hasBase protocol.RuleSet
	for _, x := range entries {
		switch o := &g.origins[int(x.Number)%len(g.origins)]; {
		case x.Kind == codec.SourceStatedValue:
			o.stated = append(o.stated, x.Value)
		case x.Kind == codec.SourceOverriddenValue:
			o.overridden = append(o.overridden, x.Value)
		case x.Kind == codec.SourceStatingTopic:
			o.topics = append(o.topics, Topic(x.Value))
		case x.Kind >= codec.SourceBase:
			o.base = sourcedValue{protocol.Source(x.Kind - codec.SourceBase), x.Value}
			hasBase |= 1 << x.Number
		default: // precedes the entry with the base
			o.source, o.base.value = protocol.Source(x.Kind), x.Value
		}
	}
	for i := range settings {
		if s := &settings[i]; !hasBase.Has(s.Number) {
			g.implyBase(s)
		}
	}
	return g
}

// implyBase completes a setting that has no stored base. If its value comes from workers, it dates from format 15.
func (g *Group) implyBase(s *setting) {
	o := &g.origins[s.Number]
	switch o.source {
	case protocol.SourceOperator:
		o.base.source = o.source
	case protocol.SourceDefault, protocol.SourceWorkers:
		o.base = s.byDefault()
	default:
		o.base = sourcedValue{o.source, s.value(&g.Rules)}
	}
	if g.sourceOf(s) == protocol.SourceWorkers {
		o.topics = []Topic{NoTopic}
	}
}

// firstRuleOfFormat16 is the number of the first rule that older formats cannot store.
const firstRuleOfFormat16 = 33

// Entries returns what Load needs besides the rules, as far as a format can store it.
func (g *Group) Entries(format uint32) (entries []codec.SourceEntry) {
	for number, o := range g.origins {
		s := settingNumbered[number]
		if s == nil || s.Number >= firstRuleOfFormat16 && format < codec.KeepResultsFormat {
			continue
		}
		add := func(kind uint8, values ...uint64) {
			for _, v := range values {
				entries = append(entries, codec.SourceEntry{Number: s.Number, Kind: kind, Value: v})
			}
		}
		switch o.source {
		case protocol.SourceStored:
		case protocol.SourceOperator:
			add(uint8(o.source), o.base.value)
		default:
			add(uint8(o.source), 0)
		}
		add(codec.SourceStatedValue, o.stated...)
		add(codec.SourceOverriddenValue, o.overridden...)
		if format < codec.WorkersFormat {
			continue
		}
		if o.base != (sourcedValue{o.source, s.value(&g.Rules)}) {
			add(codec.SourceBase+uint8(o.base.source), o.base.value)
		}
		for _, topic := range o.topics {
			add(codec.SourceStatingTopic, uint64(topic))
		}
	}
	return entries
}

// Sources returns the source of each rule that workers can decide.
func (g *Group) Sources() (list []protocol.RuleSource) {
	for i := range settings {
		s := &settings[i]
		list = append(list, protocol.RuleSource{Number: s.Number, Source: g.sourceOf(s)})
		if s.period != nil {
			list = append(list, protocol.RuleSource{Number: s.period.Number, Source: g.sourceOf(s)})
		}
	}
	return list
}

func (g *Group) sourceOf(s *setting) protocol.Source {
	o := &g.origins[s.Number]
	if o.source == protocol.SourceOperator && s.value(&g.Rules) != o.base.value {
		return protocol.SourceWorkers // the code has newly stated a stricter value
	}
	return o.source
}

// IsSetByOperator reports whether the stored entries of a group say that an operator has set the rule with a number.
func IsSetByOperator(entries []codec.SourceEntry, number uint8) bool {
	return slices.ContainsFunc(entries, func(x codec.SourceEntry) bool {
		return x.Number == number && x.Kind == uint8(protocol.SourceOperator)
	})
}

// Name notes that a request has given some rules their current values. Those in named become the operator's, and the others
// in set apply unless a worker states another value.
func (g *Group) Name(named, set protocol.RuleSet) {
	for i := range settings {
		s, o := &settings[i], &g.origins[settings[i].Number]
		next := origin{source: protocol.SourceStored, stated: o.stated}
		switch {
		case s.isIn(named):
			older := slices.DeleteFunc(slices.Clone(o.overridden), func(v uint64) bool { return slices.Contains(o.stated, v) })
			all := append(older, o.stated...)
			next.source, next.overridden = protocol.SourceOperator, all[max(len(all)-maxRemembered, 0):]
		case !s.isIn(set):
			continue
		}
		next.base = sourcedValue{next.source, s.value(&g.Rules)}
		*o = next
	}
}

// HandBack lets workers and their profiles decide some rules again. The values stay until they do.
func (g *Group) HandBack(set protocol.RuleSet) {
	for i := range settings {
		s, o := &settings[i], &g.origins[settings[i].Number]
		if !s.isIn(set) {
			continue
		}
		o.source, o.overridden = g.sourceOf(s), nil
		if o.base.source == protocol.SourceOperator || o.base.source == protocol.SourceStored {
			if o.source == o.base.source {
				o.source = protocol.SourceHandedBack
			}
			o.base.source = protocol.SourceHandedBack
		}
	}
}

// OfWorkers returns the values that workers would give the operator's rules if all of those were handed back. It omits
// the rules that they would leave as they are, because they declare nothing about them.
func (g Group) OfWorkers(ws Workers) (values []protocol.RuleValue) {
	next := g
	next.HandBack(^protocol.RuleSet(0))
	next = next.Decide(ws)
	for i := range settings {
		s := &settings[i]
		source := next.sourceOf(s)
		if g.sourceOf(s) != protocol.SourceOperator || source != protocol.SourceWorkers && source != protocol.SourceProfile {
			continue
		}
		values = append(values, protocol.RuleValue{Number: s.Number, Value: s.Get(&next.Rules)})
		if s.period != nil {
			values = append(values, protocol.RuleValue{Number: s.period.Number, Value: s.period.Get(&next.Rules)})
		}
	}
	return values
}

// Update returns the update that turns the rules of before into those of g.
func (g *Group) Update(before *Group) (update protocol.GroupRules) {
	for i := range settings {
		if s := &settings[i]; s.value(&g.Rules) != s.value(&before.Rules) {
			s.addTo(&update, s.value(&g.Rules))
		}
	}
	return update
}
