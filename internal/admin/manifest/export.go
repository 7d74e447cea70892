package manifest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"unicode/utf8"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/config/configfile"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/protocol"
)

// FindTags returns the tags in the filter of a binding, and the number of further tags whose names it could not find.
// The broker keeps only hashes of tags.
type FindTags func(ctx context.Context, group, topic string) (tags []string, unknown int, err error)

// ErrIncomplete means that an export lacks bindings whose filters an operator has set, because their tags were not found.
var ErrIncomplete = errors.New("the export is incomplete")

// Export returns a manifest of everything that the user may see, sorted by name. It omits the rules of groups that
// come from defaults or from workers, because applying it would take them from the workers. The warnings say what is missing from it; they are also
// comments in the text. With ErrIncomplete, it returns the text and the warnings too.
func Export(ctx context.Context, b Broker, findTags FindTags) (text []byte, warnings []string, err error) {
	e := exporter{Broker: b, findTags: findTags}
	e.line(0, "# Written by 'leasemq export', for 'leasemq apply'.")
	sections := []func(context.Context) error{e.writeTopics, e.writeGroups, e.writeSchedules, e.writeUsers}
	for _, write := range sections {
		if err := write(ctx); err != nil {
			return nil, nil, err
		}
	}
	if e.text.Len() > configfile.MaxTreeBytes {
		e.warn(0, "the file has more than %d MiB; split it into several files for 'leasemq apply'", configfile.MaxTreeBytes>>20)
	}
	if e.numOmitted > 0 {
		err = fmt.Errorf("%w: the number of missing bindings is %d. Add each to the file with its tags, or name its tags again "+
			"with 'leasemq group filter GROUP --topic TOPIC --tag TAGS' and repeat the export", ErrIncomplete, e.numOmitted)
	}
	return e.text.Bytes(), e.warnings, err
}

// Decode returns a text that Export has written as maps, lists and scalars, which can be encoded as JSON.
func Decode(text []byte) (map[string]any, error) {
	top, found := configfile.ParseTree(text)
	if len(found) > 0 {
		return nil, fmt.Errorf("line %d of the export: %s", found[0].Line, found[0].Text)
	}
	return valueOf(node{Kind: configfile.Mapping, Children: top}).(map[string]any), nil
}

func valueOf(n node) any {
	switch n.Kind {
	case configfile.Mapping:
		values := make(map[string]any, len(n.Children))
		for _, child := range n.Children {
			values[child.Key] = valueOf(child)
		}
		return values
	case configfile.List:
		values := make([]any, len(n.Children))
		for i, child := range n.Children {
			values[i] = valueOf(child)
		}
		return values
	case configfile.Scalar:
		if n.Typed == nil {
			return n.Text
		}
	}
	return n.Typed
}

type exporter struct {
	Broker
	findTags   FindTags
	text       bytes.Buffer
	warnings   []string
	numOmitted int // bindings with an operator's filter

	withAllRules bool // see Definitions
}

func (e *exporter) line(depth int, format string, args ...any) {
	fmt.Fprintf(&e.text, "%*s%s\n", 2*depth, "", fmt.Sprintf(format, args...))
}

func (e *exporter) warn(depth int, format string, args ...any) {
	warning := fmt.Sprintf(format, args...)
	e.warnings = append(e.warnings, warning)
	e.line(depth, "# %s", warning)
}

func (e *exporter) fields(depth int, fields []field) {
	for _, f := range fields {
		e.line(depth, "%s: %s", f.key, f.text)
	}
}

func (e *exporter) writeTopics(ctx context.Context) error {
	topics, err := e.readTopics(ctx)
	if err != nil {
		return err
	}
	e.line(0, "topics:")
	for _, name := range slices.Sorted(maps.Keys(topics)) {
		t := topics[name]
		if isDeadLetterTopic(name) && t.queues == 1 && t.rules == (protocol.TopicRules{}) {
			continue // as the broker has created it
		}
		e.line(1, "%s:", quote(name))
		e.fields(2, slices.DeleteFunc(t.fields(), func(f field) bool { return f == noKeyLimit }))
	}
	return nil
}

func (e *exporter) writeGroups(ctx context.Context) error {
	var groups []admin.GroupSummary
	err := e.within(ctx, func(ctx context.Context) (err error) {
		groups, err = admin.ListGroups(ctx, e.Client)
		return err
	})
	if err != nil {
		return fmt.Errorf("listing the groups: %w", err)
	}
	e.line(0, "groups:")
	for _, g := range groups {
		have, err := e.readGroup(ctx, g.Name)
		if errors.Is(err, client.ErrGroupNotFound) {
			continue // deleted since it was listed
		} else if err != nil {
			return err
		}
		e.line(1, "%s:", quote(g.Name))
		e.writeRules(have.rules, have.sources)
		if have.rules.PauseMs != 0 {
			e.warn(2, "the pause of group %s is left out", g.Name)
		}
		if !e.withAllRules { // shards may differ in the limits of keys, because each has its own keys
			if err := e.writeOrderKeys(ctx, g.Name); err != nil {
				return err
			}
		}
		if len(have.topics) > 0 {
			e.line(2, "topics:")
		}
		for _, topic := range have.topics {
			if err := e.writeBinding(ctx, g.Name, topic, have.isOperatorsFilter[topic]); err != nil {
				return err
			}
		}
	}
	return nil
}

// writeRules writes the rules of a group that an operator has set. A stored value may be one of those too, so it is written
// unless a default or a profile explains it.
func (e *exporter) writeRules(rules protocol.GroupRules, sources plumbing.Sources) {
	if rules.CheckPeriods() != nil { // version 0.11 stored and ignored this period, and apply refuses it
		rules.RatePerMs = protocol.DefaultRatePerMs
	}
	if e.withAllRules {
		e.fields(2, groupFields(rules))
		return
	}
	profile := storedProfile(rules, sources)
	implied := rulesOfNewGroup(protocol.GroupRules{})
	if profile != nil {
		e.line(2, "profile: %s", profile.Name)
		implied = rulesOfNewGroup(profile.Rules)
	}
	fields := groupFields(rules)
	for i, x := range groupRules() {
		switch source := sources[x.Number]; {
		case source == protocol.SourceOperator, source == protocol.SourceStored && x.Get(&rules) != x.Get(&implied):
			e.fields(2, fields[i:i+1])
		case source == protocol.SourceWorkers:
			e.line(2, "# %s: %s (declared by workers)", fields[i].key, fields[i].text)
		}
	}
}

// storedProfile returns the profile that explains the most stored values, or nil if none explains several.
func storedProfile(rules protocol.GroupRules, sources plumbing.Sources) (best *protocol.Profile) {
	most, defaults := 2, rulesOfNewGroup(protocol.GroupRules{})
	for i := range protocol.Profiles {
		explained, implied := 0, rulesOfNewGroup(protocol.Profiles[i].Rules)
		for _, x := range groupRules() {
			if v := x.Get(&rules); sources[x.Number] == protocol.SourceStored && v == x.Get(&implied) && v != x.Get(&defaults) {
				explained++
			}
		}
		if explained > most {
			best, most = &protocol.Profiles[i], explained
		}
	}
	return best
}

func (e *exporter) writeBinding(ctx context.Context, group, topic string, isOperatorsFilter bool) error {
	var tags []string
	var unknown int
	err := e.within(ctx, func(ctx context.Context) (err error) {
		tags, unknown, err = e.findTags(ctx, group, topic)
		return err
	})
	isLeftToWorkers := !isOperatorsFilter && len(tags) > 0 && !slices.Contains(tags, codec.UnsubscribedTag)
	switch {
	case errors.Is(err, client.ErrGroupNotFound), errors.Is(err, client.ErrTopicNotFound): // deleted since it was listed
	case err != nil:
		return fmt.Errorf("reading the filter of group %s on topic %s: %w", group, topic, err)
	case unknown > 0 || slices.ContainsFunc(tags, func(tag string) bool { return !utf8.ValidString(tag) }):
		// With some of the tags, or without any, the file would give the group other messages.
		advice := "the group's consumers create it again when they start"
		if isOperatorsFilter {
			e.numOmitted++
			advice = "see 'leasemq group filter --help'"
		}
		e.warn(3, "the binding of group %s to topic %s is left out, because not all tags of its filter are known by name; %s",
			group, topic, advice)
	case isLeftToWorkers: // with "tags", the file would later remove those that workers have added
		e.line(3, "%s: {initial-tags: %s}", quote(topic), listText(sortedSet(tags)))
	default:
		e.line(3, "%s: {tags: %s}", quote(topic), listText(sortedSet(tags)))
	}
	return nil
}

func (e *exporter) writeUsers(ctx context.Context) error {
	users, err := e.readUsers(ctx)
	if errors.Is(err, client.ErrNotAllowed) {
		e.warn(0, `without the right "manage *", the file has no users, and only the topics and groups that you may see`)
		return nil
	}
	if len(users) > 0 {
		e.line(0, "users:")
	}
	for _, u := range users {
		e.line(1, "%s:", quote(u.Name))
		e.line(2, "rights: %s", rightsText(u.Rights))
		e.line(2, "limits:")
		e.fields(3, limitFields(u.Limits))
	}
	return err
}
