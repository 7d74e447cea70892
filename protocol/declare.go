package protocol

import (
	"cmp"
	"crypto/sha256"
	"fmt"
)

// Limits of DECLARE.
const (
	MaxDeclaredKeyRules  = MaxTopicUniqueRules // tasks of one declaration
	MaxDeclaredSchedules = 2000
	MaxOverrides         = 64 // entries of one answer
	maxRuleValues        = 63 // a RuleSet has room for no more
)

// RuleValue is the value of one group rule, as in an update.
//
//wire:layout Number Value
type RuleValue struct {
	Number uint8
	Value  uint64
}

// Values returns the rules that are not zero.
func (r GroupRules) Values() (list []RuleValue) {
	for i := range Rules {
		if x := &Rules[i]; x.get(&r) != 0 {
			list = append(list, RuleValue{x.Number, x.get(&r)})
		}
	}
	return list
}

// MayBeStated reports whether a worker's code can state the rule, in any language. The others decide whether the worker
// gets jobs at all.
func (x *Rule) MayBeStated() bool {
	return x.Name != "assigned" && x.Name != "unassigned" && x.Name != "pause"
}

// RulesOf is the inverse of GroupRules.Values. The error is a *RequestError.
func RulesOf(values []RuleValue) (r GroupRules, err error) {
	for _, v := range values {
		x := RuleNumbered(v.Number)
		if x == nil {
			return r, unsupported(fmt.Sprintf("groups with rule %d", v.Number))
		}
		if !x.Set(&r, v.Value) {
			return r, invalid(x.max, "%s %d, limit %d", x.Name, v.Value, x.max)
		}
	}
	return r, nil
}

// RuleWithFlag returns the rule that has a flag, or nil.
func RuleWithFlag(flag string) *Rule {
	for i := range Rules {
		if x := &Rules[i]; x.Flag == flag && flag != "" {
			return x
		}
	}
	return nil
}

// DeclareRequest says what a worker's code declares about its group and its topic.
//
//wire:layout "DECLARE request" Session Create Priorities MinFailures MinTotalMs Group:name Topic:name
//wire:layout Rules:max=maxRuleValues Profile:max=maxRuleValues Tags:max=MaxFilterTags
//wire:layout Tasks:max=MaxDeclaredKeyRules Schedules:max=MaxDeclaredSchedules
type DeclareRequest struct {
	Session    uint64 // 0 for a worker that is about to register
	Create     bool   // create a missing group, and a missing topic that needs a unique rule or a schedule
	Priorities bool   // give such a topic priorities
	// MinFailures and MinTotalMs are the limits that the retries and timeouts of the tasks need, or 0.
	MinFailures uint8
	MinTotalMs  uint64
	Group       string
	Topic       string
	Rules       []RuleValue // those that the code states one by one
	Profile     []RuleValue
	Tags        []string // of the filter
	// Tasks has the unique rule of each task, by Tag. Declared is false for a task that has none.
	Tasks     []UniqueRule
	Schedules []TaskSchedule
}

// TaskSchedule is the schedule of a task. Its Name is that of the task, and its Topic that of the declaration.
//
//wire:layout StatesSkipIfOpen Schedule
type TaskSchedule struct {
	StatesSkipIfOpen bool // otherwise a stored schedule keeps its SkipIfOpen
	Schedule
}

// Validate checks the names and the values. Only the broker checks the times and messages of the schedules. The error is
// a *RequestError.
func (m *DeclareRequest) Validate() error {
	if len(m.Tasks) > MaxDeclaredKeyRules || len(m.Schedules) > MaxDeclaredSchedules {
		return invalid(MaxDeclaredKeyRules, "the tasks of a topic can have %d unique rules and %d schedules", MaxDeclaredKeyRules, MaxDeclaredSchedules)
	}
	stated, err := RulesOf(m.Rules)
	profile, profileErr := RulesOf(m.Profile)
	err = cmp.Or(CheckExistingName("group", m.Group), CheckExistingName("topic", m.Topic), checkFilterTags(m.Tags),
		err, profileErr, stated.Validate(), stated.CheckPeriods(), profile.Validate())
	for _, x := range m.Tasks {
		err = cmp.Or(err, x.check())
	}
	for i := range m.Schedules {
		s := &m.Schedules[i]
		if s.Topic != m.Topic {
			return invalid(0, "schedule %.40s is not on the topic of its task", s.Name)
		}
		if refused, ok := s.Validate().(*RequestError); ok {
			return &RequestError{Status: refused.Status, Detail: refused.Detail, Message: fmt.Sprintf("schedule %.130s: %s", s.Name, refused.Message)}
		}
	}
	return err
}

// RulesOfNewGroup returns the rules with which a valid declaration creates its group.
func (m *DeclareRequest) RulesOfNewGroup() GroupRules {
	stated, _ := RulesOf(m.Rules)
	profile, _ := RulesOf(m.Profile)
	if profile.MaxFailures != 0 {
		profile.MaxFailures = max(profile.MaxFailures, m.MinFailures)
	}
	if profile.MaxTotalMs != 0 {
		profile.MaxTotalMs = max(profile.MaxTotalMs, m.MinTotalMs)
	}
	return (&Profile{Rules: profile}).Complete(stated)
}

// DeclareAnswer lists the parts of a declaration that do not apply now.
//
//wire:layout "DECLARE answer" Overrides:max=MaxOverrides
type DeclareAnswer struct{ Overrides []Override }

// Override describes, for a worker's log, a declared value that does not apply.
//
//wire:layout Subject:text Declared:text Value:text Why:medium,text
type Override struct {
	Subject  string // such as "max-rate" or "schedule cleanup"
	Declared string
	Value    string // the value that applies
	Why      string // the reason, and what to do
}

// ScheduleNames returns the names that the schedule of a task can have, because the names of schedules are unique among all
// topics. A new schedule gets the first that is free.
func ScheduleNames(task, topic string) [3]string {
	long := task + "." + topic
	sum := sha256.Sum256([]byte(long))
	suffix := fmt.Sprintf(".%x", sum[:6])
	hashed := long[:min(len(long), MaxNameBytes-len(suffix))] + suffix
	if len(long) > MaxNameBytes {
		long = hashed
	}
	return [3]string{task, long, hashed}
}
