package console

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/internal/text/timetext"
	"github.com/leasemq/leasemq/protocol"
)

// The forms for topics and groups are built from the tables of rules in package protocol. An empty field means the
// default.

// field is one input of a form. Its name is the flag of the command that does the same.
type field struct {
	Name    string   `json:"name"`
	Label   string   `json:"label"`
	Hint    string   `json:"hint"`
	Default string   `json:"default"`
	Options []string `json:"options,omitempty"` // the values of a choice
	unit    protocol.Unit
}

const defaultQueues = 8

var (
	queuesField = field{
		Name: "queues", Label: "queues", Default: strconv.Itoa(defaultQueues), unit: protocol.Count,
		Hint: "the number can grow later, but never shrink",
	}
	uniqueForField = field{
		Name: "unique-for", Label: "unique for", Default: protocol.TextOfMs(protocol.DefaultUniqueKeyMs),
		Hint: "how long a unique key deduplicates sends; the default is a day with started or ended",
	}
)

// flagName matches a flag in the description of a rule. A form calls it by its label instead.
var flagName = regexp.MustCompile(`--[a-z-]+`)

func newField(flag, name, meaning, byDefault string, unit protocol.Unit, words []string) field {
	hint := flagName.ReplaceAllStringFunc(meaning, func(flag string) string {
		return strconv.Quote(strings.ReplaceAll(flag[2:], "-", " "))
	})
	f := field{Name: flag, Label: name, Hint: hint, Default: byDefault, Options: words, unit: unit}
	switch unit {
	case protocol.Switch:
		f.Options = []string{"no", "yes"}
	case protocol.Moment:
		f.Options, f.Hint = []string{"earliest", "latest"}, "whether the group gets the messages that are already stored"
	case protocol.Bytes:
		f.Label += " in MiB"
	}
	return f
}

func topicField(x *protocol.TopicRule) field {
	f := newField(x.Flag, x.Name, x.Meaning, x.Text(0), x.Unit, x.Words)
	if f.Options != nil {
		f.Default = f.Options[0]
	}
	if x.Number == protocol.TopicRuleUniqueUntil { // the table's text explains the numbers of the protocol
		f.Hint = "started and ended free a unique key as soon as its job has started or ended"
	}
	return f
}

func groupField(x *protocol.Rule) field {
	byDefault := x.Default
	if x.Named {
		byDefault = x.Unlimited
	}
	f := newField(x.Flag, x.Name, x.Meaning, x.Text(byDefault), x.Unit, x.Words)
	if x.IsBudget() {
		f.Hint += "; write it with its period, such as 90000/m"
	} else if x.Period() != nil {
		f.Hint += "; 20/m also sets that period"
	}
	return f
}

// settableRules returns the rules that a new group can be given.
func settableRules() (rules []*protocol.Rule) {
	for i := range protocol.Rules {
		if x := &protocol.Rules[i]; x.Flag != "" && x.Flag != "pause" {
			rules = append(rules, x)
		}
	}
	return rules
}

// read returns the field's value in its unit, or the index of its option. It returns 0 for an empty field.
func (f field) read(q url.Values) (value uint64, err error) {
	text := strings.TrimSpace(q.Get(f.Name))
	needed := "a whole number"
	switch {
	case text == "":
	case f.Options != nil:
		if i := slices.Index(f.Options, text); i >= 0 {
			return uint64(i), nil
		}
		needed, err = "one of "+strings.Join(f.Options, ", "), strconv.ErrSyntax
	case f.unit == protocol.Milliseconds:
		var d time.Duration
		d, err = timetext.Duration(text)
		if f.Name == "delay" {
			d = max(d, 0) // a negative delay means now
		}
		if err == nil && (d < 0 || d%time.Millisecond != 0) {
			err = strconv.ErrRange
		}
		needed, value = "a duration such as 30s, 5m or 7d", uint64(d.Milliseconds())
	default:
		if value, err = strconv.ParseUint(text, 10, 32); f.unit == protocol.Bytes {
			value <<= 20
		}
	}
	if err != nil {
		return 0, badRequest{fmt.Errorf("%s must be %s, not %q", f.Label, needed, text)}
	}
	return value, nil
}

// maxSuggestedTopics is how many names a form suggests. Users can type any other name.
const maxSuggestedTopics = 1000

// forms describes the settings of a new topic and a new group, and names the topics that exist.
func forms(ctx context.Context, broker *client.Client, _ url.Values) (any, error) {
	topics, err := broker.ListTopics(ctx)
	if err != nil {
		return nil, err
	}
	names := []string{}
	for _, t := range topics {
		if len(names) < maxSuggestedTopics && !strings.HasPrefix(t.Name, protocol.DeadLetterPrefix) {
			names = append(names, t.Name)
		}
	}
	topic := []field{queuesField, uniqueForField}
	for i := range protocol.TopicRuleTable {
		topic = append(topic, topicField(&protocol.TopicRuleTable[i]))
	}
	var group []field
	for _, x := range settableRules() {
		group = append(group, groupField(x))
	}
	return map[string]any{"topics": names, "topic": topic, "group": group}, nil
}

func createTopic(ctx context.Context, broker *client.Client, q url.Values) (any, error) {
	name := strings.TrimSpace(q.Get("name"))
	queues, err := queuesField.read(q)
	if err != nil {
		return nil, err
	}
	if strings.TrimSpace(q.Get(queuesField.Name)) == "" {
		queues = defaultQueues
	}
	if queues == 0 { // the client would take it for the default
		return nil, badRequest{fmt.Errorf("invalid number of queues 0: must be 1 to %d", protocol.MaxQueuesPerTopic)}
	}
	uniqueMs, err := uniqueForField.read(q)
	if err != nil {
		return nil, err
	}
	var rules protocol.TopicRules
	for i := range protocol.TopicRuleTable {
		x := &protocol.TopicRuleTable[i]
		value, err := topicField(x).read(q)
		if err != nil {
			return nil, err
		}
		x.Set(&rules, value)
	}
	return map[string]string{"name": name}, broker.CreateTopicWith(ctx, name, client.TopicOptions{
		Queues: int(queues), UniqueKeyFor: time.Duration(uniqueMs) * time.Millisecond,
		UniqueUntil: client.UniqueUntil(q.Get("unique-until")),
		MaxAge:      time.Duration(rules.MaxAgeMs) * time.Millisecond, MaxBytes: int64(rules.MaxBytes),
		Priorities: rules.LevelQueues != 0,
	})
}

// createGroup creates a group and binds it to a topic, if the form names one.
func createGroup(ctx context.Context, broker *client.Client, q url.Values) (any, error) {
	name, topic := strings.TrimSpace(q.Get("name")), strings.TrimSpace(q.Get("topic"))
	var rules protocol.GroupRules
	for _, x := range settableRules() {
		if err := readRule(x, q, &rules); err != nil {
			return nil, err
		}
	}
	if err := rules.CheckBudgetPeriods(); err != nil {
		return nil, badRequest{err}
	}
	if topic != "" { // a misspelled topic must not leave a group behind
		if _, err := broker.Backlog(ctx, client.BacklogFilter{Topic: topic}); err != nil {
			return nil, err
		}
	}
	if err := plumbing.CreateGroup(ctx, broker, name, rules); err != nil || topic == "" {
		return map[string]string{"name": name}, err
	}
	if _, err := broker.Subscribe(ctx, name, topic, client.SubscribeOptions{}); err != nil {
		return nil, fmt.Errorf("group %s was created, but not bound to topic %s: %s", name, topic, errorText(err))
	}
	return map[string]string{"name": name}, nil
}

func readRule(x *protocol.Rule, q url.Values, rules *protocol.GroupRules) error {
	text := strings.TrimSpace(q.Get(x.Flag))
	if x.Unlimited != 0 && slices.Contains([]string{"no limit", "forever", "-1", "latest"}, text) {
		x.Set(rules, x.Unlimited)
		return nil
	}
	if period := x.Period(); period != nil && strings.ContainsAny(text, "/ ") {
		return readRate(x, period, text, q, rules)
	}
	if text == "" { // a rate may have set this period
		return nil
	}
	value, err := groupField(x).read(q)
	if err != nil {
		return err
	}
	// The broker would silently replace 0 with the default.
	if !x.Set(rules, value) || value == 0 && (x.Default != 0 || x.Unlimited != 0 && x.Unit == protocol.Count) {
		return badRequest{fmt.Errorf("%s cannot be %s", x.Name, text)}
	}
	return nil
}

// readRate reads a rate that names its period, such as 20/m.
func readRate(rate, period *protocol.Rule, text string, q url.Values, rules *protocol.GroupRules) error {
	count, per, err := timetext.Rate(text)
	if err != nil {
		return badRequest{fmt.Errorf("%s: %w", rate.Name, err)}
	}
	starts, err := strconv.ParseUint(count, 10, 31)
	if err != nil || starts == 0 || per == 0 {
		return badRequest{fmt.Errorf("%s must be a whole number or a rate such as 20/m, not %q", rate.Name, text)}
	}
	perMs := uint64(per.Milliseconds())
	if perMs > period.Most {
		return badRequest{fmt.Errorf("the period of %s can be at most %s", rate.Name, period.Text(period.Most))}
	}
	if other, err := groupField(period).read(q); err == nil && other != 0 && other != perMs {
		return badRequest{fmt.Errorf("%q and %q name different periods", rate.Name, period.Name)}
	}
	rate.Set(rules, starts)
	period.Set(rules, perMs)
	return nil
}

func isNameTaken(err error) bool {
	return errors.Is(err, client.ErrExists)
}
