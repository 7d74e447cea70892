package manifest

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/leasemq/leasemq/internal/config/configfile"
	"github.com/leasemq/leasemq/internal/text/nearest"
	"github.com/leasemq/leasemq/internal/text/timetext"
	"github.com/leasemq/leasemq/protocol"
)

type node = configfile.Node

// Parse reads a manifest. The name of the file is used in messages. The error is an *InvalidError.
func Parse(file string, text []byte, syntax Syntax) (*Manifest, error) {
	top, found := configfile.ParseTree(text)
	p := parser{syntax, found}
	m := &Manifest{file: file, syntax: syntax}
	p.readKeys(node{Kind: configfile.Mapping, Children: top}, keys{
		"topics": func(n node) { m.topics = readNamed(&p, n, "topic", p.readTopic) },
		"groups": func(n node) { m.groups = readNamed(&p, n, "group", p.readGroup) },
		"users":  func(n node) { m.users = readNamed(&p, n, "user", p.readUser) },

		"schedules": func(n node) { m.schedules = readNamed(&p, n, "schedule", p.readSchedule) },
	})
	if err := p.err(file); err != nil {
		return nil, err
	}
	return m, nil
}

type parser struct {
	Syntax
	mistakes
}

// keys has a reader for each key that a mapping may contain.
type keys map[string]func(node)

func (p *parser) readKeys(n node, known keys) {
	for _, child := range p.mapping(n) {
		if read := known[child.Key]; read != nil {
			read(child)
			continue
		}
		names := slices.Sorted(maps.Keys(known))
		if near, ok := nearest.Of(child.Key, names); ok {
			p.add(child.Line, "unknown key %q; did you mean %s?", child.Key, near)
		} else {
			p.add(child.Line, "unknown key %q; the keys here are %s", child.Key, strings.Join(names, ", "))
		}
	}
}

func (p *parser) mapping(n node) []node {
	if n.Kind != configfile.Mapping && n.Kind != configfile.Empty {
		p.add(n.Line, "%s needs indented 'key: value' lines below it", n.Key)
		return nil
	}
	return n.Children
}

// readNamed reads a mapping whose keys are names of topics, groups or users.
func readNamed[T any](p *parser, n node, kind string, read func(node) T) (list []T) {
	for _, child := range p.mapping(n) {
		if err := protocol.CheckExistingName(kind, child.Key); err != nil {
			p.add(child.Line, "%s", reason(err))
			continue
		}
		list = append(list, read(child))
	}
	return list
}

// scalar returns a reader for a key with one value.
func (p *parser) scalar(set func(text string) error) func(node) {
	return func(n node) {
		if n.Kind != configfile.Scalar {
			p.add(n.Line, "%s needs one value", n.Key)
		} else if err := set(n.Text); err != nil {
			p.add(n.Line, "invalid value %q for %s: %s", n.Text, n.Key, reason(err))
		}
	}
}

// list returns the items of a list of scalars. A key without a value is not taken for an empty list, because that
// would remove rights or a filter by accident.
func (p *parser) list(n node) []node {
	if n.Kind != configfile.List || slices.ContainsFunc(n.Children, func(x node) bool { return x.Kind != configfile.Scalar }) {
		p.add(n.Line, `%s needs a list of values, such as ["a", "b"], or [] for none`, n.Key)
		return nil
	}
	return n.Children
}

// reason is the text of an error without the status or the function name that precedes it.
func reason(err error) string {
	if refused, ok := errors.AsType[*protocol.RequestError](err); ok {
		return refused.Message
	}
	if number, ok := errors.AsType[*strconv.NumError](err); ok {
		return number.Err.Error()
	}
	return err.Error()
}

func (p *parser) readTopic(n node) topic {
	t := topic{entry: entry{n.Key, n.Line}}
	known := keys{
		"queues": p.scalar(func(text string) error {
			queues, err := strconv.ParseUint(text, 10, 16)
			if err != nil || queues < 1 || queues > protocol.MaxQueuesPerTopic {
				return fmt.Errorf("a number from 1 to %d is needed", protocol.MaxQueuesPerTopic)
			}
			t.queues = uint16(queues)
			return nil
		}),
		"unique-for": p.scalar(func(text string) error {
			ms, err := p.quantity(protocol.Milliseconds, text)
			if err == nil && (ms < 1 || ms > protocol.MaxUniqueForMs) {
				return fmt.Errorf("a duration from 1ms to %s is needed", protocol.TextOfMs(protocol.MaxUniqueForMs))
			}
			t.uniqueKeyMs = uint32(ms)
			return err
		}),
	}
	for _, x := range protocol.TopicRuleTable {
		known[x.Flag] = p.scalar(func(text string) error {
			value, err := p.topicRuleValue(&x, text)
			if err != nil {
				return err
			}
			rule := protocol.TopicRuleValue{Number: x.Number, Value: value}
			t.rules = append(t.rules, rule)
			return (&protocol.PutTopicRequest{Name: t.name, Rules: []protocol.TopicRuleValue{rule}}).Validate()
		})
	}
	p.readKeys(n, known)
	slices.SortFunc(t.rules, func(a, b protocol.TopicRuleValue) int { return int(a.Number) - int(b.Number) })
	return t
}

func (p *parser) topicRuleValue(x *protocol.TopicRule, text string) (uint64, error) {
	if x.Unit == protocol.Word {
		return x.ParseWord(text)
	}
	return p.quantity(x.Unit, text)
}

func (p *parser) quantity(unit protocol.Unit, text string) (uint64, error) {
	switch unit {
	case protocol.Milliseconds:
		d, err := p.Duration(text)
		if err == nil && (d < 0 || d%time.Millisecond != 0) {
			return 0, errors.New("a positive duration in whole milliseconds is needed")
		}
		return uint64(d.Milliseconds()), err
	case protocol.Switch:
		on, err := configfile.ParseBool(text)
		if on {
			return 1, nil
		}
		return 0, err
	case protocol.Bytes:
		n, err := p.Size(text)
		return uint64(n), err
	}
	return strconv.ParseUint(text, 10, 64)
}

func (p *parser) readGroup(n node) group {
	g := group{entry: entry{n.Key, n.Line}}
	var profile, heartbeats *protocol.Profile
	known := keys{
		"topics": func(n node) { g.bindings = p.readBindings(g.name, n) },
		"keys":   func(n node) { g.keys = p.readOrderKeys(n) },
		"profile": p.scalar(func(text string) (err error) {
			profile, err = protocol.ProfileNamed(text)
			return err
		}),
		"heartbeats": p.scalar(func(text string) (err error) {
			heartbeats, err = protocol.HeartbeatsNamed(text)
			return err
		}),
	}
	for _, x := range groupRules() {
		known[x.Flag] = p.scalar(func(text string) error { return p.setGroupRule(&g.rules, x, text) })
	}
	periods := map[*protocol.Rule]time.Duration{} // of rates such as 100/m
	for _, x := range groupRules() {
		if x.Period() == nil {
			continue
		}
		known[x.Flag] = p.scalar(func(text string) (err error) {
			if text, periods[x], err = timetext.Rate(text); err != nil {
				return err
			}
			return p.setGroupRule(&g.rules, x, text)
		})
	}
	numMistakes := len(p.mistakes)
	p.readKeys(n, known)
	for _, x := range groupRules() {
		per := periods[x]
		if per == 0 {
			continue
		}
		if ms := x.Period().Get(&g.rules); ms != 0 && ms != uint64(per.Milliseconds()) {
			p.add(n.Line, "group %s: %s and %s name different periods", g.name, x.Flag, x.Period().Flag)
		} else if err := p.setGroupRule(&g.rules, x.Period(), per.String()); err != nil {
			p.add(n.Line, "group %s: the period of %s is invalid: %s", g.name, x.Flag, reason(err))
		}
	}
	if err := g.rules.CheckBudgetPeriods(); err != nil && len(p.mistakes) == numMistakes {
		p.add(n.Line, "group %s: %s", g.name, reason(err))
	}
	if heartbeats != nil {
		g.rules = heartbeats.Complete(g.rules)
	}
	if g.named = g.rules; profile != nil {
		g.rules = profile.Complete(g.rules)
	}
	return g
}

func (p *parser) setGroupRule(rules *protocol.GroupRules, x *protocol.Rule, text string) error {
	value, err := p.GroupRule(x, text)
	if err != nil {
		return err
	}
	if x.Unit == protocol.Moment && value != x.Zero && value != x.Unlimited {
		// Times like 18:00 would mean something else on each day and in each time zone.
		if _, err := time.Parse(time.RFC3339, text); err != nil {
			return errors.New("earliest, latest, or a time like 2026-12-24T18:00:00Z is needed")
		}
	}
	if value == 0 && x.Unit == protocol.Switch && opposite(x) != nil {
		x, value = opposite(x), 1
	}
	if value == 0 && x.Default != 0 { // an update would ignore it
		return errors.New("it cannot be 0; remove the line to leave the rule as it is")
	}
	var alone protocol.GroupRules
	x.Set(&alone, value)
	x.Set(rules, value)
	return alone.Validate()
}

// readBindings accepts a list of topics, or a mapping from topics to their filters.
func (p *parser) readBindings(group string, n node) []binding {
	if n.Kind == configfile.Scalar {
		p.add(n.Line, "topics needs a list, such as [%s]", n.Text)
		return nil
	}
	if n.Kind == configfile.List {
		items := p.list(n)
		n.Kind, n.Children = configfile.Mapping, nil
		seen := map[string]bool{}
		for _, item := range items {
			if !seen[item.Text] {
				n.Children = append(n.Children, node{Key: item.Text, Line: item.Line})
			}
			seen[item.Text] = true
		}
	}
	return readNamed(p, n, "topic", func(n node) binding {
		b := binding{entry: entry{n.Key, n.Line}}
		isRead := false
		readTags := func(n node) {
			if isRead {
				p.add(n.Line, "a topic can have tags or initial-tags, but not both")
			}
			for _, item := range p.list(n) {
				b.tags = append(b.tags, item.Text)
			}
			b.tags, b.hasTags, isRead = sortedSet(b.tags), n.Key == "tags", true
			if err := (&protocol.SubscribeRequest{Group: group, Topic: b.name, Tags: b.tags}).Validate(); err != nil {
				p.add(n.Line, "%s", reason(err))
			}
		}
		p.readKeys(n, keys{"tags": readTags, "initial-tags": readTags})
		return b
	})
}

func (p *parser) readUser(n node) user {
	u := user{entry: entry{n.Key, n.Line}}
	limits := keys{}
	for _, name := range protocol.UserLimitNames() {
		limits[name] = p.scalar(func(text string) error {
			limit, err := p.UserLimit(name + "=" + text)
			u.limits = append(u.limits, limit)
			return err
		})
	}
	p.readKeys(n, keys{
		"limits": func(n node) { p.readKeys(n, limits) },
		"rights": func(n node) {
			u.hasRights = true
			items := p.list(n)
			if len(items) > protocol.MaxRights {
				p.add(n.Line, "a user can have at most %d rights", protocol.MaxRights)
			}
			for _, item := range items {
				right, err := protocol.ParseRight(item.Text)
				if err != nil {
					p.add(item.Line, "%v", err)
				}
				u.rights = append(u.rights, right)
			}
		},
	})
	return u
}
