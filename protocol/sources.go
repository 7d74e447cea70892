package protocol

import "cmp"

// Source says where the value of a group rule comes from.
type Source uint8

// The values of Source.
const (
	// SourceStored is a value from before version 0.12, or from the profile of a command. It applies unless a worker states
	// another.
	SourceStored     Source = 0
	SourceDefault    Source = 1
	SourceProfile    Source = 2 // the profile of a worker
	SourceWorkers    Source = 3
	SourceOperator   Source = 4
	SourceHandedBack Source = 5 // the operator's value, which workers may now replace
	// SourceProvisional is the source of the hold of a provisional group; see IsProvisional.
	SourceProvisional Source = 6
)

// String returns the word that commands and the console show.
func (s Source) String() string {
	if s > SourceProvisional {
		return "unknown"
	}
	return [...]string{"stored", "default", "profile", "workers", "operator", "handed back", "provisional"}[s]
}

// PutRulesRequest creates a group or changes its rules for an operator. The answer has no body.
//
//wire:layout "PUT_RULES request" Create Name:name Named:max=maxRuleValues Preset:max=maxRuleValues
type PutRulesRequest struct {
	Create bool
	Name   string
	Named  []RuleValue // these rules become the operator's
	Preset []RuleValue // the further rules of a profile, which become SourceStored
}

// NewPutRules returns the request that sets all, of which the operator has named the rules that are not zero in named.
func NewPutRules(create bool, group string, named, all GroupRules) *PutRulesRequest {
	r := &PutRulesRequest{Create: create, Name: group}
	for _, v := range all.Values() {
		if named.Names().Has(v.Number) {
			r.Named = append(r.Named, v)
		} else {
			r.Preset = append(r.Preset, v)
		}
	}
	return r
}

// Rules returns the rules that the operator has named, and all rules of the request. The error is a *RequestError.
func (m *PutRulesRequest) Rules() (named, all GroupRules, err error) {
	named, err = RulesOf(m.Named)
	all, allErr := RulesOf(append(m.Preset[:len(m.Preset):len(m.Preset)], m.Named...))
	return named, all, cmp.Or(err, allErr)
}

// Validate checks the name, and that the rules are known. The broker checks the values together with those of the group.
// The error is a *RequestError.
func (m *PutRulesRequest) Validate() error {
	_, _, err := m.Rules()
	return cmp.Or(CheckExistingName("group", m.Name), err)
}

// KeepFilterRequest makes the filter of a group on a topic the operator's, without naming its tags. The answer has no body.
//
//wire:layout "KEEP_FILTER request" Group:name Topic:name
type KeepFilterRequest struct{ Group, Topic string }

// Validate checks the names. The error is a *RequestError.
func (m *KeepFilterRequest) Validate() error {
	return cmp.Or(CheckExistingName("group", m.Group), CheckExistingName("topic", m.Topic))
}

// Subject is the kind of setting that a HAND_BACK names.
type Subject uint8

// The values of Subject, and the fields of HandBackRequest that each uses.
const (
	SubjectRules      Subject = 1 // Group and Rules
	SubjectFilter     Subject = 2 // Group and Topic
	SubjectUniqueRule Subject = 3 // Topic, and the tag in Name
	SubjectSchedule   Subject = 4 // Name
)

// HandBackRequest lets workers decide a setting again that an operator has set. The answer has no body.
//
//wire:layout "HAND_BACK request" Subject Rules Group:name Topic:name Name
type HandBackRequest struct {
	Subject Subject
	Rules   RuleSet
	Group   string
	Topic   string
	Name    string
}

// Validate checks the subject and the names that it uses. The error is a *RequestError.
func (m *HandBackRequest) Validate() error {
	switch m.Subject {
	case SubjectRules:
		return CheckExistingName("group", m.Group)
	case SubjectFilter:
		return cmp.Or(CheckExistingName("group", m.Group), CheckExistingName("topic", m.Topic))
	case SubjectUniqueRule:
		return cmp.Or(CheckExistingName("topic", m.Topic), checkRuleTag(m.Name))
	case SubjectSchedule:
		return CheckName("schedule", m.Name)
	}
	return invalid(uint64(SubjectSchedule), "unknown subject %d", uint8(m.Subject))
}

// ShowSourcesAnswer says where the rules of a group come from. It omits the rules that workers never change.
//
//wire:layout "SHOW_SOURCES answer" Rules:max=maxRuleValues Topics:name OfWorkers:optional,max=maxRuleValues
type ShowSourcesAnswer struct {
	Rules  []RuleSource
	Topics []string // those on which an operator has set the group's filter
	// OfWorkers has the values that the running workers would give the operator's rules after a HAND_BACK. A value of 0
	// is that of the rule, and not "unchanged". It needs version 3.
	OfWorkers []RuleValue
}

// RuleSource is the source of one rule.
//
//wire:layout Number Source
type RuleSource struct {
	Number uint8
	Source Source
}
