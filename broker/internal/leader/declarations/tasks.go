package declarations

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/leasemq/leasemq/broker/internal/declared"
	"github.com/leasemq/leasemq/broker/internal/leader/schedules"
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/actionlog"
	"github.com/leasemq/leasemq/internal/text/commandtext"
	"github.com/leasemq/leasemq/protocol"
)

// This file applies declarations to the unique rules and the schedules of tasks. Both belong to a topic, so the claims
// of all of its groups count.

// taskClaims is what the claims on a topic say about one task.
type taskClaims struct {
	rules     []declared.Claim[protocol.UniqueRule]
	schedules []declared.Claim[*schedules.Declared]
	// These also count past claims. freesKeyEarly says that a rule is "started" or "ended".
	hasRule, hasSchedule, freesKeyEarly bool
	// mayRemove says that a session that may manage the topic declares the task.
	mayRemove bool
	// groups has the group of each claim, including past ones.
	groups []uint32
}

// topicClaims is one decision about the tasks of a topic.
type topicClaims struct {
	*Declarations
	request    *request.Request // that has led to the decision, or nil
	name       string
	id         uint32
	group      uint32 // is decided again if the log has no room
	hasUnknown bool
	keepsAll   bool // nothing may be removed yet
}

// DecideTasks gives the tasks of a topic the unique rules and schedules that follow from its claims. o is the request
// that has led to the decision, or nil.
func (dc *Declarations) DecideTasks(o *request.Request, topic string) {
	slot, exists := dc.state.Topics.Named(topic)
	claims := dc.byTopic[topic]
	if !exists || len(claims) == 0 {
		return
	}
	t := topicClaims{
		Declarations: dc, request: o, name: topic, id: dc.state.Topics.At(slot).ID, group: claims[0].key.group,
	}
	t.hasUnknown = t.awaitsOtherGroup()
	byTask := map[string]*taskClaims{}
	for _, c := range claims {
		t.hasUnknown = t.hasUnknown || dc.hasUnknown(c.key.group)
		t.keepsAll = t.keepsAll || t.hasUnknown || dc.log.NowMs() < dc.byGroup[c.key.group].keepUntilMs
		for _, rule := range c.Tasks {
			if byTask[rule.Tag] == nil {
				byTask[rule.Tag] = new(taskClaims)
			}
			byTask[rule.Tag].add(c, rule)
		}
		*dc.entriesHandled += len(c.Tasks) / node.LooksPerEntry
	}
	stored := dc.schedules.OfTasks(t.id, topic)
	for _, name := range slices.Sorted(maps.Keys(byTask)) {
		t.decideUniqueRule(name, byTask[name])
		t.decideSchedule(name, byTask[name], stored(name))
		t.decideGroups(name, byTask[name], stored(name))
	}
}

// awaitsOtherGroup reports whether a group that reads the topic has a worker whose declaration is not known. No event
// may tell the topic when that ends, so its tasks are decided again after that group's session timeout.
func (t *topicClaims) awaitsOtherGroup() (awaits bool) {
	for _, slot := range t.state.Leases.Subs.OfTopic(t.id) {
		if other, _ := t.state.Sessions.GroupByID(t.state.Leases.At(slot).Group); t.Declarations.hasUnknown(other.ID) {
			t.decideAt(t.byGroup[t.group], t.log.NowMs()+int64(other.Rules.SessionTimeoutMs))
			awaits = true
		}
	}
	return awaits
}

func (x *taskClaims) add(c *claim, rule protocol.UniqueRule) {
	schedule := c.schedules[rule.Tag]
	x.hasRule, x.hasSchedule = x.hasRule || rule.Declared, x.hasSchedule || schedule != nil
	x.groups = append(x.groups, c.key.group)
	x.freesKeyEarly = x.freesKeyEarly || rule.Declared && rule.Until != protocol.UniqueUntilWindow
	if c.isPast {
		return
	}
	x.mayRemove = x.mayRemove || c.key.mayManageTopic && c.numSessions > 0
	if rule.Declared {
		x.rules = append(x.rules, declared.Claim[protocol.UniqueRule]{Value: rule, MayChange: c.key.mayManageTopic})
	}
	if schedule != nil {
		x.schedules = append(x.schedules, declared.Claim[*schedules.Declared]{Value: schedule, MayChange: c.key.mayManageTopic})
	}
}

func (t *topicClaims) decideUniqueRule(task string, x *taskClaims) {
	topics := t.state.Topics
	current, exists := topics.StoredUniqueRule(t.id, task)
	rec, text := codec.UniqueRule{Topic: t.id, Tag: []byte(task), Removed: true}, "removed"
	switch {
	case exists && !current.Declared: // the operator's
		return
	case x.hasRule:
		safer := declared.SaferUniqueRule(cmp.Or(topics.UniqueRuleOf(topics.At(topics.SlotOf(t.id)), 0).ForMs, protocol.DefaultUniqueKeyMs))
		next, ok := declared.ChooseOrCreate(current, exists, x.rules, t.hasUnknown, safer)
		if !ok || !exists && t.admin.AdmitUniqueRule(t.id, t.name) != nil {
			return
		}
		rec, text = codec.UniqueRule{Topic: t.id, Tag: rec.Tag, Declared: true, Until: uint8(next.Until), ForMs: next.ForMs}, next.String()
	case !exists || t.keepsAll || !x.mayRemove:
		return
	}
	t.write(t.group, node.SmallRecordBytes, func() {
		t.log.Append(&rec)
		t.noteChange(t.request, actionlog.Entry{Action: "topic unique", Topic: t.name, Details: fmt.Sprintf("%q: %s", task, text)})
	})
}

func (t *topicClaims) decideSchedule(task string, x *taskClaims, stored *state.Schedule) {
	switch {
	case stored != nil && !schedules.IsDeclared(stored): // the operator's
	case x.hasSchedule:
		var claims []declared.Claim[schedules.Value]
		for _, c := range x.schedules {
			if t.schedules.CheckPriority(c.Value.Put, t.name) == nil {
				claims = append(claims, declared.Claim[schedules.Value]{Value: c.Value.ValueBeside(stored), MayChange: c.MayChange})
			}
		}
		next, ok := declared.ChooseOrCreate(schedules.ValueOf(stored), stored != nil, claims, t.hasUnknown, declared.NeitherSafer)
		if !ok {
			return
		}
		if rec, ok := t.schedules.RecordOfTask(task, t.id, stored, next); ok {
			t.write(t.group, schedules.PutLogBytes, func() {
				t.schedules.Append(rec)
				t.noteChange(t.request, actionlog.Entry{Action: "schedule put", Topic: t.name, Details: string(rec.Name) + " " + next.Flags()})
			})
		}
	case stored != nil && !stored.Paused && x.mayRemove && !t.keepsAll: // a paused one stays, so that a rollback finds it paused
		t.write(t.group, node.SmallRecordBytes, func() {
			t.schedules.Drop(stored)
			t.noteChange(t.request, actionlog.Entry{Action: "schedule delete", Topic: t.name, Details: string(stored.Name)})
		})
	}
}

// decideGroups stores the groups that run a task, if its unique keys or its ticks depend on whether a job is open. That
// needs no right to manage the topic, because the rule may be the operator's.
//
// A group whose workers no longer count is removed as soon as another one declares the task. It may have been renamed,
// and would then hold the keys forever. So it does not wait, as a rule does, for workers that may start soon.
func (t *topicClaims) decideGroups(task string, x *taskClaims, schedule *state.Schedule) {
	rec := codec.TaskGroups{Topic: t.id, TagHash: codec.TagHash(task)}
	current := t.state.TaskGroups.Of(t.id, rec.TagHash)
	rec.Groups = slices.DeleteFunc(slices.Clone(current),
		func(id uint32) bool { return !t.Declarations.hasUnknown(id) })
	rule, _ := t.state.Topics.StoredUniqueRule(t.id, task)
	if x.freesKeyEarly || rule.Until != protocol.UniqueUntilWindow || schedule != nil && schedule.SkipIfOpen {
		rec.Groups = slices.Compact(slices.Sorted(slices.Values(append(rec.Groups, x.groups...))))
	}
	if len(rec.Groups) > codec.MaxTaskGroups ||
		len(current) == 0 && t.state.TaskGroups.Len() >= protocol.MaxUniqueRules {
		rec.Groups = nil
	}
	if t.log.Format() >= codec.TaskGroupsFormat && !slices.Equal(rec.Groups, current) {
		t.write(t.group, node.SmallRecordBytes, func() { t.log.Append(&rec) })
	}
}

// isOverridden reports whether an operator has set the unique rule of a task.
func (dc *Declarations) isOverridden(topicSlot uint32, r protocol.UniqueRule) bool {
	stored, ok := dc.state.Topics.StoredUniqueRule(dc.state.Topics.At(topicSlot).ID, r.Tag)
	return ok && !stored.Declared
}

// hasUniqueRule reports whether the rule that applies to a task does what r says.
func (dc *Declarations) hasUniqueRule(topicSlot uint32, r protocol.UniqueRule) bool {
	topics := dc.state.Topics
	got, ok := topics.StoredUniqueRule(topics.At(topicSlot).ID, r.Tag)
	if !ok {
		got = topics.UniqueRuleOf(topics.At(topicSlot), 0)
	}
	return got.Until == r.Until && (got.ForMs == r.ForMs || !ok && r.ForMs == 0)
}

// overridesOfTasks returns the unique rules and schedules of a claim that do not apply.
func (dc *Declarations) overridesOfTasks(c *claim) (list []protocol.Override) {
	slot, exists := dc.state.Topics.Named(c.Topic)
	whyNot := declared.WhyOthers + "; or the broker has no room for it"
	if !c.key.mayManageTopic {
		whyNot = "the worker's user may not manage the topic"
	}
	if !exists {
		for _, task := range slices.Sorted(maps.Keys(c.schedules)) {
			list = append(list, protocol.Override{Subject: "schedule " + task, Declared: c.schedules[task].ValueBeside(nil).Flags(), Value: "none", Why: whyNot})
		}
		return list
	}
	topic := dc.state.Topics.At(slot)
	stored := dc.schedules.OfTasks(topic.ID, c.Topic)
	for _, r := range c.Tasks {
		if r.Declared && !dc.hasUniqueRule(slot, r) {
			x := protocol.Override{
				Subject: "unique rule of " + r.Tag, Declared: r.String(), Why: whyNot,
				Value: dc.state.Topics.UniqueRuleOf(topic, codec.TagHash(r.Tag)).String(),
			}
			if dc.isOverridden(slot, r) {
				x.Why = fmt.Sprintf("an operator has set the rule; to undo that, run leasemq topic unique %s --tag %s --hand-back", c.Topic, commandtext.Word(r.Tag))
			}
			list = append(list, x)
		}
		if d := c.schedules[r.Tag]; d != nil {
			list = append(list, dc.schedules.Overrides(d, stored(r.Tag), whyNot)...)
		}
	}
	return list
}
