package declared

import (
	"cmp"
	"math"

	"github.com/leasemq/leasemq/protocol"
)

// setting is a group rule that workers can decide. A rate and its period are one setting.
type setting struct {
	*protocol.Rule
	period *protocol.Rule // of a rate
	off    *protocol.Rule // the rule by which an update turns a switch off
	safer  func(a, b uint64) int
	// isLimit marks a limit or an order. A stricter value that the code newly states overrides even the operator.
	isLimit bool
	// isOrder marks the rules of order. They never lapse, because a job that has run out of order cannot be undone.
	isOrder bool
	// onlyGrows marks a time for which jobs or results are kept.
	onlyGrows bool
}

// settings lacks pause, from and assigned, which workers never change.
var settings = []setting{
	{Rule: rule("invisible"), safer: higher},
	{Rule: rule("max-invisible"), safer: higher},
	{Rule: rule("max-renewals"), safer: higher},
	{Rule: rule("max-total"), safer: higherOrNone},
	{Rule: rule("heartbeat"), safer: lowerOrSome},
	{Rule: rule("session-timeout"), safer: higher},
	{Rule: rule("back-off"), safer: NeitherSafer[uint64]},
	{Rule: rule("back-off-min"), safer: higher},
	{Rule: rule("back-off-max"), safer: higher},
	{Rule: rule("max-failures"), safer: higher},
	{Rule: rule("max-expiries"), safer: higher},
	{Rule: rule("max-session-losses"), safer: higher},
	{Rule: rule("hold"), safer: higher, onlyGrows: true},
	{Rule: rule("dead-for"), safer: higher, onlyGrows: true},
	{Rule: rule("keep-results"), safer: higher, onlyGrows: true},
	{Rule: rule("move-within"), safer: higher},
	{Rule: rule("stalled-after"), safer: higher},
	{Rule: rule("on-stalled"), safer: func(a, b uint64) int { return cmp.Compare(b, a) }},

	{Rule: rule("ordered"), off: ruleNamed("unordered"), safer: higher, isLimit: true, isOrder: true},
	{Rule: rule("fair"), off: ruleNamed("unfair"), safer: higher, isLimit: true},
	{Rule: rule("on-dead"), safer: higher, isLimit: true, isOrder: true},
	{Rule: rule("max-in-flight"), safer: lowerOrSome, isLimit: true},
	{Rule: rule("max-running"), safer: lowerOrSome, isLimit: true},
	{Rule: rule("max-per-key"), safer: lowerOrSome, isLimit: true},
	{Rule: rule("max-key-rate"), period: rule("key-rate-per"), safer: slower, isLimit: true},
	{Rule: rule("max-rate"), period: rule("rate-per"), safer: slower, isLimit: true},
	{Rule: rule("budget"), period: rule("budget-per"), safer: slower, isLimit: true},
	{Rule: rule("key-budget"), period: rule("key-budget-per"), safer: slower, isLimit: true},
	{Rule: rule("burst"), safer: lowerOrSome, isLimit: true},
	{Rule: rule("key-burst"), safer: lowerOrSome, isLimit: true},
}

// settingNumbered has the settings by the numbers of their rules.
var settingNumbered = func() (byNumber [64]*setting) {
	for i := range settings {
		byNumber[settings[i].Number] = &settings[i]
	}
	return byNumber
}()

func rule(flag string) *protocol.Rule { return protocol.RuleWithFlag(flag) }

func ruleNamed(name string) *protocol.Rule {
	for i := range protocol.Rules {
		if protocol.Rules[i].Name == name {
			return &protocol.Rules[i]
		}
	}
	panic("declared: no rule " + name)
}

// The orders of values. In higherOrNone, lowerOrSome and slower, 0 means no limit.

func higher(a, b uint64) int { return cmp.Compare(a, b) }

func higherOrNone(a, b uint64) int {
	return cmp.Compare(cmp.Or(a, math.MaxUint64), cmp.Or(b, math.MaxUint64))
}

func lowerOrSome(a, b uint64) int { return higherOrNone(b, a) }

// slower compares two rates. Of two equal ones, that with fewer starts allows the smaller burst.
func slower(a, b uint64) int {
	if a == 0 || b == 0 {
		return lowerOrSome(a, b)
	}
	return cmp.Or(cmp.Compare(b>>32*(a&math.MaxUint32), a>>32*(b&math.MaxUint32)), cmp.Compare(b, a))
}

// value returns the setting's value in the rules of a group. A rate has its starts in the high half and its period in the
// low half, and is 0 if there is no limit.
func (s *setting) value(r *protocol.GroupRules) uint64 {
	v := s.Get(r)
	if s.period == nil || v == 0 {
		return v
	}
	return v<<32 | cmp.Or(s.period.Get(r), s.period.Default)
}

func (s *setting) set(r *protocol.GroupRules, v uint64) {
	if s.period != nil {
		s.period.Set(r, cmp.Or(v&math.MaxUint32, s.period.Default))
		v >>= 32
	}
	s.Set(r, v)
}

// statedIn returns the value that an update gives the setting, and whether it has one.
func (s *setting) statedIn(update *protocol.GroupRules) (v uint64, ok bool) {
	switch raw := s.Get(update); {
	case s.off != nil && s.off.Get(update) != 0, raw != 0 && raw == s.Zero:
		return 0, true
	case raw == 0:
		return 0, false
	}
	return s.value(update), true
}

// isIn reports whether a set has one of the setting's rules.
func (s *setting) isIn(set protocol.RuleSet) bool {
	return set.Has(s.Number) || s.period != nil && set.Has(s.period.Number) || s.off != nil && set.Has(s.off.Number)
}

// addTo adds the value v to an update.
func (s *setting) addTo(update *protocol.GroupRules, v uint64) {
	switch {
	case v != 0:
		s.set(update, v)
	case s.off != nil:
		s.off.Set(update, 1)
	default:
		s.Set(update, s.Zero)
	}
}

// text formats a value for a log.
func (s *setting) text(v uint64) string {
	if s.period == nil || v == 0 {
		return s.Text(v)
	}
	return s.Text(v>>32) + " per " + s.period.Text(v&math.MaxUint32)
}

// bound says that one rule must not exceed another.
type bound struct {
	low, high *protocol.Rule
	// margin is the factor that is kept between the two if one of them was left to a default or a profile.
	margin uint64
}

// bounds has the pairs that GroupRules.Validate checks.
var bounds = []bound{
	{rule("invisible"), rule("max-invisible"), 1},
	{rule("invisible"), rule("max-total"), 1},
	{rule("heartbeat"), rule("session-timeout"), 3},
	{rule("back-off-min"), rule("back-off-max"), 1},
}
