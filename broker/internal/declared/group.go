package declared

import (
	"cmp"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// maxRemembered is how many stated values, and how many overridden ones, a group remembers of one limit.
const maxRemembered = 8

// Group is the rules of a group, and where they come from. Its methods never change a slice in place.
type Group struct {
	// Rules has the enforced values: a limit on attempts that is not in force is unlimited.
	Rules   protocol.GroupRules
	origins [64]origin // by the number of a setting
}

// origin is what a group knows about one setting.
type origin struct {
	source protocol.Source
	named  uint64 // the operator's value, with SourceOperator
	// stated has the values of a limit that workers state, or were the last to state. When an operator sets the limit,
	// they become overridden, which tells them from a value that the code states later.
	stated, overridden []uint64
}

// NewGroup returns a group whose rules are all defaults, until Name says otherwise.
func NewGroup(rules protocol.GroupRules) Group {
	g := Group{Rules: rules}
	for i := range settings {
		g.origins[settings[i].Number].source = protocol.SourceDefault
	}
	return g
}

// Load returns a group with the stored rules and entries. inForce has the limits on attempts that are enforced.
func Load(rules protocol.GroupRules, inForce protocol.RuleSet, entries []codec.SourceEntry) Group {
	g := Group{Rules: rules}
	for i := range protocol.Rules {
		if x := &protocol.Rules[i]; x.Named && !inForce.Has(x.Number) {
			x.Set(&g.Rules, x.Unlimited)
		}
	}
	for _, x := range entries {
		switch o := &g.origins[int(x.Number)%len(g.origins)]; x.Kind {
		case codec.SourceStatedValue:
			o.stated = append(o.stated, x.Value)
		case codec.SourceOverriddenValue:
			o.overridden = append(o.overridden, x.Value)
		default:
			o.source, o.named = protocol.Source(x.Kind), x.Value
		}
	}
	return g
}

// Entries returns what Load needs besides the rules.
func (g *Group) Entries() (entries []codec.SourceEntry) {
	for number, o := range g.origins {
		add := func(kind uint8, values ...uint64) {
			for _, v := range values {
				entries = append(entries, codec.SourceEntry{Number: uint8(number), Kind: kind, Value: v})
			}
		}
		if o.source != protocol.SourceStored {
			add(uint8(o.source), o.named)
		}
		add(codec.SourceStatedValue, o.stated...)
		add(codec.SourceOverriddenValue, o.overridden...)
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
	if o.source == protocol.SourceOperator && s.value(&g.Rules) != o.named {
		return protocol.SourceWorkers // the code has newly stated a stricter value
	}
	return o.source
}

// Name notes that a request has given some rules their current values. Those in named become the operator's, and the others
// in set stay until a worker states another value.
func (g *Group) Name(named, set protocol.RuleSet) {
	for i := range settings {
		switch s, o := &settings[i], &g.origins[settings[i].Number]; {
		case s.isIn(named):
			older := slices.DeleteFunc(slices.Clone(o.overridden), func(v uint64) bool { return slices.Contains(o.stated, v) })
			all := append(older, o.stated...)
			o.source, o.named, o.overridden = protocol.SourceOperator, s.value(&g.Rules), all[max(len(all)-maxRemembered, 0):]
		case s.isIn(set):
			*o = origin{source: protocol.SourceStored, stated: o.stated}
		}
	}
}

// HandBack lets workers and their profiles decide some rules again. The values stay until they do.
func (g *Group) HandBack(set protocol.RuleSet) {
	for i := range settings {
		s, o := &settings[i], &g.origins[settings[i].Number]
		switch source := g.sourceOf(s); {
		case !s.isIn(set):
		case source == protocol.SourceOperator, source == protocol.SourceStored:
			*o = origin{source: protocol.SourceHandedBack, stated: o.stated}
		default:
			*o = origin{source: source, stated: o.stated}
		}
	}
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

// Worker is what a session declares about the rules of its group.
type Worker struct {
	// Stated has the rules that the code sets one by one. Both it and Profile are as in an update.
	Stated, Profile protocol.GroupRules
	// Needs has the least values that the retries and timeouts of the tasks need. A stated value overrides them.
	Needs     protocol.GroupRules
	MayChange bool // see Claim
}

// needs returns the least value of a setting that the worker's tasks need.
func (w *Worker) needs(s *setting) (v uint64, ok bool) {
	if _, isStated := s.statedIn(&w.Stated); isStated {
		return 0, false
	}
	return s.statedIn(&w.Needs)
}

// Decide returns the group as it must be while the given workers run. hasUnknown says that there is a further session, whose
// declaration is not known.
func (g Group) Decide(workers []Worker, hasUnknown bool) Group {
	next := g
	var isStated protocol.RuleSet
	for i := range settings {
		if s := &settings[i]; next.decide(s, workers, hasUnknown) {
			isStated |= 1 << s.Number
		}
	}
	for _, b := range bounds {
		next.keepBound(b, isStated, &g.Rules)
	}
	next.Rules.Fair = next.Rules.Fair && !next.Rules.Ordered // order is stricter than fairness, and excludes it
	if next.Rules.Validate() != nil {                        // an assigned group has no limits
		return g
	}
	return next
}

// decide sets one setting, and reports whether a worker has stated its value.
func (g *Group) decide(s *setting, workers []Worker, hasUnknown bool) (isStated bool) {
	o, current := &g.origins[s.Number], s.value(&g.Rules)
	var stated, profiles, needs []Claim[uint64]
	for i := range workers {
		w := &workers[i]
		if v, ok := s.statedIn(&w.Stated); ok {
			stated = append(stated, Claim[uint64]{v, w.MayChange})
		}
		if v, ok := s.statedIn(&w.Profile); ok && w.MayChange {
			profiles = append(profiles, Claim[uint64]{v, true})
		}
		if v, ok := w.needs(s); ok {
			needs = append(needs, Claim[uint64]{v, w.MayChange})
		}
	}
	if s.isLimit && len(stated) > 0 {
		o.remember(s, stated, hasUnknown)
	}
	if o.source == protocol.SourceOperator {
		if s.isLimit {
			keepsStricter := hasUnknown || len(stated) == 0 // silence loosens nothing
			fresh := slices.DeleteFunc(stated, func(c Claim[uint64]) bool { return slices.Contains(o.overridden, c.Value) })
			s.set(&g.Rules, Choose(current, append(fresh, Claim[uint64]{o.named, true}), keepsStricter, s.safer))
		}
		return false
	}

	source, base := o.source, []Claim[uint64]{{current, true}}
	switch isFree := source != protocol.SourceStored && source != protocol.SourceWorkers; {
	case slices.ContainsFunc(stated, func(c Claim[uint64]) bool { return c.MayChange }):
		source, base, isStated = protocol.SourceWorkers, nil, true
	case isFree && len(profiles) > 0:
		source, base = protocol.SourceProfile, profiles
	}
	claims := slices.Concat(base, stated, needs)
	v := Choose(current, claims, hasUnknown || s.onlyGrows, s.safer)
	s.set(&g.Rules, v)
	has := func(claims []Claim[uint64]) bool { return slices.Contains(claims, Claim[uint64]{v, true}) }
	switch {
	case has(base):
		o.source = source
	case has(stated), has(needs):
		o.source = protocol.SourceWorkers
	}
	return isStated
}

// remember notes the values of a limit that workers state.
func (o *origin) remember(s *setting, stated []Claim[uint64], hasUnknown bool) {
	var values []uint64
	if hasUnknown {
		values = slices.Clone(o.stated)
	}
	for _, c := range stated {
		values = append(values, c.Value)
	}
	slices.SortFunc(values, func(a, b uint64) int { return s.safer(b, a) })
	values = slices.Compact(values)
	o.stated = values[:min(len(values), maxRemembered)]
}

// keepBound adjusts one of two rules that conflict. The rule with the weaker source yields, and otherwise the higher one,
// so that no job ends sooner.
func (g *Group) keepBound(b bound, isStated protocol.RuleSet, before *protocol.GroupRules) {
	const isLeftOpen = 0
	strength := func(x *protocol.Rule) int {
		switch source := g.origins[x.Number].source; {
		case source == protocol.SourceOperator:
			return 3
		case isStated.Has(x.Number):
			return 2
		case source == protocol.SourceWorkers, source == protocol.SourceStored:
			return 1
		}
		return isLeftOpen
	}
	low, high, margin := b.low.Get(&g.Rules), b.high.Get(&g.Rules), uint64(1)
	if min(strength(b.low), strength(b.high)) == isLeftOpen {
		margin = b.margin
	}
	switch {
	case high == 0, low*margin <= high, low == b.low.Get(before) && high == b.high.Get(before):
	case strength(b.low) < strength(b.high):
		b.low.Set(&g.Rules, max(high/margin, b.low.Least))
	default:
		b.high.Set(&g.Rules, min(low*margin, b.high.Most))
	}
}

// NewLimits returns the limits and orders of stated that are stricter than those of the group, unless an operator has
// overridden them. A worker must not run without them.
func (g *Group) NewLimits(stated *protocol.GroupRules) (update protocol.GroupRules) {
	for i := range settings {
		s, o := &settings[i], &g.origins[settings[i].Number]
		v, ok := s.statedIn(stated)
		if ok && s.isLimit && s.safer(v, s.value(&g.Rules)) > 0 && !slices.Contains(o.overridden, v) {
			s.addTo(&update, v)
		}
	}
	update.Fair = update.Fair && !g.Rules.Ordered
	update.Unfair = update.Ordered && g.Rules.Fair
	return update
}

// Overrides returns the parts of a worker's declaration that the group does not have.
func (g *Group) Overrides(w *Worker, name string) (list []protocol.Override) {
	for i := range settings {
		s := &settings[i]
		current := s.value(&g.Rules)
		v, ok := s.statedIn(&w.Stated)
		declared, isStatedValue := s.text(v), ok && v == current
		if least, needs := s.statedIn(&w.Needs); needs && s.safer(least, current) > 0 && (!ok || isStatedValue) {
			v, ok, declared = least, true, "at least "+s.text(least)
		}
		if !ok || v == current || s.Flag == "fair" && g.Rules.Ordered { // the client warns of that conflict itself
			continue
		}
		var update protocol.GroupRules
		s.addTo(&update, v)
		command := "leasemq group update " + name + " "
		why := ""
		switch {
		case isStatedValue:
			why = "the code states a lower value than the retries or the timeout of a task need"
		case g.sourceOf(s) == protocol.SourceOperator:
			why = "an operator has set the rule; to undo that, run " + command + "--hand-back " + s.Flag
		case !w.MayChange:
			why = "the worker's user may not manage the group; run " + command + update.Flags()
		case s.onlyGrows && v < current:
			why = "workers never shorten this time; run " + command + update.Flags()
		}
		list = append(list, protocol.Override{Subject: s.Flag, Declared: declared, Value: s.text(current), Why: cmp.Or(why, WhyOthers)})
	}
	return list
}

// WhyOthers explains an override that follows from the other sessions.
const WhyOthers = "the value follows from another rule or another worker; a worker counts until one session timeout after " +
	"its end, and nothing is loosened beside a session that declares nothing, such as a worker of version 0.11 or leasemq pop"
