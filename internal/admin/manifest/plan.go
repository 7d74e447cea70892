package manifest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state/access"
	"github.com/leasemq/leasemq/internal/state/sites"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/protocol"
)

// Plan is the list of changes that make a broker match a manifest.
type Plan struct {
	Changes []Change
	// Warnings name parts of the manifest that are skipped, and changes after which messages are removed or skipped.
	Warnings []string

	broker Broker
}

// Change creates, updates or deletes one object.
type Change struct {
	Action string `json:"action"`          // create, update or delete
	Kind   string `json:"kind"`            // topic, group, key, binding, schedule or user
	Name   string `json:"name"`            // of a key or a binding: its group
	Topic  string `json:"topic,omitempty"` // of a binding

	OrderKey string `json:"order_key,omitempty"`
	// Fields are the settings that change. For a new object they are those that differ from the defaults.
	Fields []FieldChange `json:"fields,omitempty"`
	Done   bool          `json:"done"`

	run func(context.Context) error
}

// FieldChange has the values of a setting as the file spells them.
type FieldChange struct {
	Key  string `json:"key"`
	From string `json:"from,omitempty"` // empty for a new object
	To   string `json:"to"`
}

const create, update, remove = "create", "update", "delete"

// Object names what is changed, such as "topic orders".
func (c *Change) Object() string {
	if c.Topic != "" {
		return fmt.Sprintf("binding of group %s to topic %s", c.Name, c.Topic)
	}
	if c.OrderKey != "" {
		return fmt.Sprintf("key %s of group %s", quote(c.OrderKey), c.Name)
	}
	return c.Kind + " " + c.Name
}

// Apply makes the changes in order and marks each as done. It stops at the first error; a new plan then continues from
// there.
func (p *Plan) Apply(ctx context.Context) error {
	for i := range p.Changes {
		c := &p.Changes[i]
		if err := p.broker.within(ctx, c.run); err != nil {
			return fmt.Errorf("stopped after %d of %d changes: cannot %s %s: %w", i, len(p.Changes), c.Action, c.Object(), err)
		}
		c.Done = true
	}
	return nil
}

// PlanOptions are the options of NewPlan.
type PlanOptions struct {
	// PruneSchedules deletes the schedules that the manifest does not have. Otherwise a warning names them.
	PruneSchedules bool
	// KeepQueues lets a topic keep more queues than the manifest says. It does not apply if the manifest says 1, because
	// one queue stands for a total order.
	KeepQueues bool
	// Previous is the manifest that was applied before, or nil. The limits that it has set on topics are removed, unless
	// the manifest states them or they have been changed since.
	Previous *Manifest
}

// NewPlan compares a manifest with a broker, and changes nothing. It returns an *InvalidError if the manifest cannot be
// applied to this broker, for example because it names a user that does not exist.
func NewPlan(ctx context.Context, b Broker, m *Manifest, o PlanOptions) (*Plan, error) {
	topics, err := b.readTopics(ctx)
	if err != nil {
		return nil, err
	}
	p := planner{Plan: Plan{broker: b}, client: b.Client, syntax: m.syntax, topics: topics}
	for _, t := range p.withoutLimitsOf(o.Previous, m.topics) {
		if have := topics[t.name].queues; o.KeepQueues && 1 < t.queues && t.queues < have {
			p.warn("topic %s keeps its %d queues, because that number cannot be reduced to %d", t.name, have, t.queues)
			t.queues = have
		}
		p.planTopic(t)
	}
	for _, g := range m.groups {
		if err := p.planGroup(ctx, g); err != nil {
			return nil, err
		}
	}
	// Schedules follow the bindings, so that groups get the first tick.
	if err := p.planSchedules(ctx, m.schedules, o.PruneSchedules); err != nil {
		return nil, err
	}
	if len(m.users) > 0 { // listing users needs the right to manage everything
		if err := p.planUsers(ctx, m.users); err != nil {
			return nil, err
		}
	}
	if err := p.err(m.file); err != nil {
		return nil, err
	}
	return &p.Plan, nil
}

type planner struct {
	Plan
	mistakes
	client *client.Client
	syntax Syntax
	topics map[string]topicState // as they will be after the changes so far
}

// addChange adds a change, unless it is an update that changes nothing. before and after have the same keys.
func (p *planner) addChange(c Change, before, after []field) {
	if c.Fields = changedFields(c.Action, before, after); c.Action == create || len(c.Fields) > 0 {
		p.Changes = append(p.Changes, c)
	}
}

func changedFields(action string, before, after []field) (changes []FieldChange) {
	for i, f := range after {
		if f == before[i] {
			continue
		}
		change := FieldChange{Key: f.key, To: f.text}
		if action == update {
			change.From = before[i].text
		}
		changes = append(changes, change)
	}
	return changes
}

func (p *planner) warn(format string, args ...any) {
	p.Warnings = append(p.Warnings, fmt.Sprintf(format, args...))
}

func isDeadLetterTopic(name string) bool { return strings.HasPrefix(name, protocol.DeadLetterPrefix) }

const noDeadLetterTopic = "the broker creates that topic with its first dead letter; apply the file again then"

// withoutLimitsOf returns topics with the further rules that remove the limits of a previous manifest.
func (p *planner) withoutLimitsOf(previous *Manifest, topics []topic) []topic {
	if previous == nil {
		return topics
	}
	topics = slices.Clone(topics)
	indexes := map[string]int{}
	for i, t := range topics {
		indexes[t.name] = i
	}
	for _, old := range previous.topics {
		have := p.topics[old.name].rules
		for _, rule := range old.rules {
			if x := protocol.TopicRuleNumbered(rule.Number); !x.IsLimit() || rule.Value == 0 || x.Get(&have) != rule.Value {
				continue
			}
			i, ok := indexes[old.name]
			if !ok {
				i, topics = len(topics), append(topics, topic{entry: old.entry})
				indexes[old.name] = i
			}
			// A stated value comes later, and so overrides the 0.
			topics[i].rules = append([]protocol.TopicRuleValue{{Number: rule.Number}}, topics[i].rules...)
		}
	}
	return topics
}

func (p *planner) planTopic(t topic) {
	c := Change{Action: update, Kind: "topic", Name: t.name}
	have, exists := p.topics[t.name]
	if !exists && isDeadLetterTopic(t.name) {
		p.warn("topic %s is skipped: %s", t.name, noDeadLetterTopic)
		return
	}
	if !exists {
		c.Action, have = create, topicState{queues: p.syntax.DefaultQueues, uniqueKeyMs: protocol.DefaultUniqueKeyMs}
	}
	want := topicState{queues: cmp.Or(t.queues, have.queues), rules: have.rules.With(t.rules)}
	until := want.rules.UniqueUntil
	want.uniqueKeyMs = cmp.Or(t.uniqueKeyMs, have.rules.UniqueUntil.UniqueKeyMsAfter(until, have.uniqueKeyMs))
	want.unlimitedKeys = t.uniqueKeyMs == 0 && until != protocol.UniqueUntilWindow && (have.unlimitedKeys || want.uniqueKeyMs != have.uniqueKeyMs)
	if isDeadLetterTopic(t.name) && until != protocol.UniqueUntilWindow {
		p.add(t.line, "topic %s holds dead letters, so its unique-until must be window", t.name)
	}
	var changed []protocol.TopicRuleValue
	if p.checkPriorities(t, have, &want); exists && want.queues < have.queues && have.rules.LevelQueues == 0 {
		p.add(t.line, "topic %s has %d queues, and that number cannot be reduced to %d", t.name, have.queues, want.queues)
	}
	for _, x := range protocol.TopicRuleTable {
		from, to := x.Get(&have.rules), x.Get(&want.rules)
		if from != to {
			changed = append(changed, protocol.TopicRuleValue{Number: x.Number, Value: to})
		}
		if x.IsLimit() && exists && to != 0 && (from == 0 || to < from) {
			p.warn("topic %s gets a stricter %s: the broker removes messages beyond it, even unread ones", t.name, x.Flag)
		}
	}
	p.topics[t.name] = want
	c.run = func(ctx context.Context) (err error) {
		o := client.TopicOptions{Queues: int(want.queues), UniqueKeyFor: time.Duration(t.uniqueKeyMs) * time.Millisecond}
		if until != have.rules.UniqueUntil { // in the same request, or the broker would choose the unique key time
			o.UniqueUntil = client.UniqueUntil(until.String())
		}
		if !exists {
			err = p.client.CreateTopicWith(ctx, t.name, o)
		} else if want.queues != have.queues || want.uniqueKeyMs != have.uniqueKeyMs || want.unlimitedKeys != have.unlimitedKeys || o.UniqueUntil != "" {
			err = p.client.UpdateTopicWith(ctx, t.name, o)
		}
		if err == nil && len(changed) > 0 {
			err = plumbing.SetTopicRules(ctx, p.client, t.name, changed...)
		}
		return err
	}
	p.addChange(c, have.fields(), want.fields())
}

// checkPriorities reports changes that priorities rule out, and sets the rule in want as the broker will store it.
func (p *planner) checkPriorities(t topic, have topicState, want *topicState) {
	had := have.rules.LevelQueues != 0
	switch {
	case want.rules.LevelQueues == 0:
		if had {
			p.add(t.line, "topic %s has priorities, which cannot be turned off", t.name)
		}
		return
	case had && want.queues != have.queues:
		p.add(t.line, "topic %s has priorities, so its %d queues per level cannot change", t.name, have.queues)
	case isDeadLetterTopic(t.name):
		p.add(t.line, "topic %s holds dead letters, so it cannot have priorities", t.name)
	case want.queues > protocol.MaxQueuesPerLevel:
		p.add(t.line, "topic %s has priorities, so it can have at most %d queues", t.name, protocol.MaxQueuesPerLevel)
	}
	want.rules.LevelQueues = uint64(want.queues)
}

func (p *planner) planGroup(ctx context.Context, g group) error {
	if g.name == sites.Group { // a file that version 0.9 has exported may name it
		p.warn("group %s belongs to the broker, and is skipped: remove it from the file", g.name)
		return nil
	}
	c := Change{Action: update, Kind: "group", Name: g.name}
	state, err := p.broker.readGroup(ctx, g.name)
	have, sources := state.rules, state.sources
	var want protocol.GroupRules
	switch {
	case errors.Is(err, client.ErrGroupNotFound):
		c.Action, have, want = create, rulesOfNewGroup(protocol.GroupRules{}), rulesOfNewGroup(g.rules)
		c.run = func(ctx context.Context) error {
			return plumbing.PutRules(ctx, p.client, true, g.name, g.named, g.rules)
		}
	case err != nil:
		return err
	default:
		if g.rules.From == protocol.FromLatest && have.From != 0 {
			g.rules.From, g.named.From = 0, 0 // "latest" became a time when it was first applied
		}
		for _, x := range groupRules() {
			if sources[x.Number] == protocol.SourceWorkers && x.Get(&g.named) == 0 {
				x.Set(&g.rules, 0) // a profile does not replace a stated value
			}
		}
		want = g.rules.Merge(have)
		if have.MaxRate == 0 && want.MaxRate != 0 && g.rules.RatePerMs == 0 && want.RatePerMs != 1000 {
			p.warn("the rate of group %s counts per %s, because the group keeps its rate-per", g.name,
				protocol.TextOfMs(uint64(want.RatePerMs)))
		}
		c.run = func(ctx context.Context) error {
			return plumbing.PutRules(ctx, p.client, false, g.name, g.named, g.rules)
		}
	}
	if err := want.Validate(); err != nil {
		p.add(g.line, "group %s: %s", g.name, reason(err))
	} else if err := want.CheckPeriods(); err != nil && (have.CheckPeriods() == nil || g.rules.RatePerMs != 0) {
		p.add(g.line, "group %s: %s", g.name, reason(err))
	}
	before, after := groupFields(have), groupFields(want)
	for i, x := range groupRules() { // a rule that keeps its value may still become the operator's
		isNamed := x.Get(&g.named) != 0 || opposite(x) != nil && opposite(x).Get(&g.named) != 0
		if source, ok := sources[x.Number]; ok && isNamed && source != protocol.SourceOperator && before[i] == after[i] {
			before[i].text += " (" + source.String() + ")"
		}
	}
	p.addChange(c, before, after)
	if err := p.planOrderKeys(ctx, g, want.Assigned); err != nil {
		return err
	}
	topics := slices.Clone(state.topics)
	for _, b := range g.bindings {
		topics = append(topics, b.name)
	}
	for _, topic := range sortedSet(topics) {
		if want.Assigned && p.topics[topic].rules.LevelQueues != 0 {
			p.add(g.line, "group %s is assigned, so it cannot read topic %s, which has priorities", g.name, topic)
		}
	}
	for _, b := range g.bindings {
		if err := p.planBinding(ctx, g.name, b, &state); err != nil {
			return err
		}
	}
	return nil
}

// rulesOfNewGroup returns what the broker reports for a group that was created with the given rules.
func rulesOfNewGroup(asked protocol.GroupRules) protocol.GroupRules {
	rules := asked.WithDefaults()
	for _, x := range groupRules() {
		if x.Named && x.Get(&asked) == 0 {
			x.Set(&rules, x.Unlimited)
		}
	}
	return rules
}

func (p *planner) planBinding(ctx context.Context, group string, b binding, have *groupState) error {
	c := Change{Action: create, Kind: "binding", Name: group, Topic: b.name}
	before := listText(nil)
	_, bound := slices.BinarySearch(have.topics, b.name)
	switch _, exists := p.topics[b.name]; {
	case bound && !b.hasTags:
		return p.warnIfUnsubscribed(ctx, group, b.name)
	case bound:
		var matched []string
		var count int
		err := p.broker.within(ctx, func(ctx context.Context) (err error) {
			matched, count, err = clienthook.Of(p.client).MatchFilter(ctx, group, b.name, b.tags...)
			return err
		})
		if err != nil {
			return fmt.Errorf("reading the %s: %w", c.Object(), err)
		}
		c.Action, before = update, listText(matched)
		if len(matched) == count && count == len(b.tags) {
			if count == 0 || have.isOperatorsFilter[b.name] {
				return nil
			}
			before += " (workers)" // the filter keeps its tags, but becomes the operator's
		}
		if others := count - len(matched); others > 0 { // the broker keeps only hashes of tags
			before += fmt.Sprintf(" and %d more", others)
		}
		if len(b.tags) > 0 && (count == 0 || len(matched) < count) {
			p.warn("the filter of group %s on topic %s gets narrower: messages with other tags are skipped", group, b.name)
		}
		c.run = func(ctx context.Context) error {
			_, err := p.client.SetFilter(ctx, group, b.name, client.FilterOptions{Tags: b.tags})
			return err
		}
	case !exists && isDeadLetterTopic(b.name):
		p.warn("the %s is skipped: %s", c.Object(), noDeadLetterTopic)
		return nil
	case !exists:
		p.add(b.line, "group %s: topic %s is neither in the file nor on the broker", group, b.name)
	default:
		c.run = func(ctx context.Context) error {
			_, err := p.client.Subscribe(ctx, group, b.name, client.SubscribeOptions{Tags: b.tags})
			if err != nil || b.hasTags || len(b.tags) == 0 {
				return err
			}
			return plumbing.HandBack(ctx, p.client, protocol.HandBackRequest{Subject: protocol.SubjectFilter, Group: group, Topic: b.name})
		}
	}
	if err := p.syntax.CheckTags(b.tags); err != nil {
		p.add(b.line, "%v", err)
	}
	p.addChange(c, []field{{"tags", before}}, []field{{"tags", listText(b.tags)}})
	return nil
}

// warnIfUnsubscribed warns about a binding that exists but delivers nothing. A file without tags leaves it that way.
func (p *planner) warnIfUnsubscribed(ctx context.Context, group, topic string) error {
	return p.broker.within(ctx, func(ctx context.Context) error {
		matched, all, err := clienthook.Of(p.client).MatchFilter(ctx, group, topic, codec.UnsubscribedTag)
		if _, refused := errors.AsType[*client.StatusError](err); err != nil && !refused { // the topic may be gone
			return fmt.Errorf("reading the filter of group %s on topic %s: %w", group, topic, err)
		}
		if len(matched) == 1 && all == 1 {
			p.warn("group %s has unsubscribed from topic %s, and skips all its messages; to subscribe again, "+
				"write %[2]s: {tags: []}", group, topic)
		}
		return nil
	})
}

func administers(rights []protocol.UserRight) bool {
	return (&access.User{Rights: rights}).Administers()
}

func (p *planner) planUsers(ctx context.Context, wanted []user) error {
	list, err := p.broker.readUsers(ctx)
	if err != nil {
		return err
	}
	users := map[string]admin.User{}
	for _, u := range list {
		users[u.Name] = u
	}
	// The broker refuses to remove the last administrator, and a user who gives up that right cannot continue. So
	// administrators are changed first, and the caller last.
	turn := func(u user) int {
		switch {
		case u.name == p.broker.User:
			return 2
		case administers(u.rights):
			return 0
		}
		return 1
	}
	demotedAt := 0
	for _, u := range slices.SortedStableFunc(slices.Values(wanted), func(a, b user) int { return turn(a) - turn(b) }) {
		have, exists := users[u.name]
		if !exists {
			p.add(u.line, "user %s does not exist, and the file has no passwords: run 'leasemq user add %[1]s' first", u.name)
			continue
		}
		if !u.hasRights {
			u.rights = have.Rights
		}
		if administers(have.Rights) && !administers(u.rights) {
			demotedAt = u.line
		}
		users[u.name] = admin.User{Rights: u.rights}
		p.planUser(u, have)
	}
	for _, u := range users {
		if administers(u.Rights) {
			return nil
		}
	}
	if demotedAt > 0 {
		p.add(demotedAt, `no user would be left with the right "manage *"`)
	}
	return nil
}

func (p *planner) planUser(u user, have admin.User) {
	limitsBefore, limitsAfter := limitFields(have.Limits), limitFields(slices.Concat(have.Limits, u.limits))
	rightsBefore, rightsAfter := field{"rights", rightsText(have.Rights)}, field{"rights", rightsText(u.rights)}
	c := Change{Action: update, Kind: "user", Name: u.name}
	c.run = func(ctx context.Context) (err error) {
		if !slices.Equal(limitsBefore, limitsAfter) {
			err = admin.SetLimits(ctx, p.client, u.name, u.limits...)
		}
		if err == nil && rightsBefore != rightsAfter {
			err = admin.SetRights(ctx, p.client, u.name, u.rights...)
		}
		return err
	}
	p.addChange(c, append(limitsBefore, rightsBefore), append(limitsAfter, rightsAfter))
}
