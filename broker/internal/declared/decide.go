package declared

import (
	"slices"

	"github.com/leasemq/leasemq/protocol"
)

// Right says which rules of a group the declarations of a user may change.
type Right uint8

// The values of Right.
const (
	// NoRight can only keep the current value.
	NoRight Right = iota
	// MayConsumeAll is the right of a user who may consume the group and all of its topics. It neither overrides an operator
	// nor loosens a limit of unknown source.
	MayConsumeAll
	// MayManage also lets a newly stated limit override a looser one of an operator.
	MayManage
)

// Code is what a worker's code declares about the rules of its group.
type Code struct {
	// Stated has the rules that the code sets one by one. Both it and Profile are as in an update.
	Stated, Profile protocol.GroupRules
	// Needs has the least values that the retries and timeouts of the tasks need. A stated value overrides them.
	Needs protocol.GroupRules
	Right Right
}

// needs returns the least value of a setting that the worker's tasks need.
func (c *Code) needs(s *setting) (v uint64, ok bool) {
	if _, isStated := s.statedIn(&c.Stated); isStated {
		return 0, false
	}
	return s.statedIn(&c.Needs)
}

// Worker stands for all workers of a group that declare the same.
type Worker struct {
	Code
	Topics []Topic
}

// Workers is what is known about the workers of a group.
type Workers struct {
	Running []Worker
	// Past has the workers that have ended before a time without any. They decide nothing, but keep what they have stated
	// from lapsing.
	Past []Worker
	// Settled has the topics whose workers have all had the time to start.
	Settled []Topic
	// HasUnknown says that there is a further worker, whose declaration is not known.
	HasUnknown bool
}

func (ws *Workers) state(s *setting) bool {
	states := func(w Worker) bool {
		_, ok := s.statedIn(&w.Stated)
		return ok
	}
	return slices.ContainsFunc(ws.Running, states) || slices.ContainsFunc(ws.Past, states)
}

// Decide returns the group as it must be beside the given workers. No value changes unless one of them is running.
func (g Group) Decide(ws Workers) Group {
	next := g
	for i := range settings {
		next.withdraw(&settings[i], &ws)
		next.remember(&settings[i], &ws)
	}
	if !slices.ContainsFunc(ws.Running, func(w Worker) bool { return w.Right != NoRight }) {
		return next
	}
	var isStated protocol.RuleSet
	for i := range settings {
		s := &settings[i]
		next.applyProfiles(s, ws.Running)
		if next.decide(s, &ws) {
			isStated |= 1 << s.Number
		}
	}
	for _, b := range bounds {
		next.keepBound(b, isStated)
	}
	next.Rules.Fair = next.Rules.Fair && !next.Rules.Ordered // order is stricter than fairness, and excludes it
	if next.Rules.Validate() != nil {                        // an assigned group has no limits
		return g
	}
	return next
}

// withdraw forgets that a setting was stated, if the workers of a topic for which it was stated run without it.
func (g *Group) withdraw(s *setting, ws *Workers) {
	o := &g.origins[s.Number]
	isSettled := func(topic Topic) bool { return slices.Contains(ws.Settled, topic) }
	if !ws.HasUnknown && !s.isOrder && slices.ContainsFunc(o.topics, isSettled) && !ws.state(s) {
		o.topics, o.stated = nil, nil
	}
}

// remember notes the values of a limit that workers state.
func (g *Group) remember(s *setting, ws *Workers) {
	if !s.isLimit {
		return
	}
	var values []uint64
	for i := range ws.Running {
		if v, ok := s.statedIn(&ws.Running[i].Stated); ok {
			values = append(values, v)
		}
	}
	if len(values) == 0 {
		return
	}
	o := &g.origins[s.Number]
	if ws.HasUnknown {
		values = append(values, o.stated...)
	}
	slices.SortFunc(values, func(a, b uint64) int { return s.safer(b, a) })
	values = slices.Compact(values)
	o.stated = values[:min(len(values), maxRemembered)]
}

// applyProfiles fills the base of a setting that nobody has set. Workers without a profile leave it as it is, because they
// run in a group that another program has prepared.
func (g *Group) applyProfiles(s *setting, workers []Worker) {
	o := &g.origins[s.Number]
	if o.base.source == protocol.SourceOperator || o.base.source == protocol.SourceStored {
		return
	}
	var claims []Claim[uint64]
	hasProfile := false
	for i := range workers {
		if w := &workers[i]; w.Right != NoRight && w.Profile != (protocol.GroupRules{}) {
			hasProfile = true
			if v, ok := s.statedIn(&w.Profile); ok {
				claims = append(claims, Claim[uint64]{v, true})
			}
		}
	}
	switch {
	case len(claims) > 0:
		o.base = sourcedValue{protocol.SourceProfile, Choose(o.base.value, claims, false, s.safer)}
	case hasProfile && o.base.source == protocol.SourceProfile:
		o.base = s.byDefault()
	}
}

// mayApply reports whether a worker with a right may give a setting the value v.
func (g *Group) mayApply(right Right, s *setting, v uint64) bool {
	switch base := g.origins[s.Number].base; {
	case right == NoRight:
		return false
	case base.source == protocol.SourceOperator:
		return right == MayManage && s.isLimit
	case right == MayManage:
		return true
	case s.Flag == "ordered" && v != 0 && g.origins[rule("fair").Number].base == sourcedValue{protocol.SourceOperator, 1}:
		return false // order would override the operator's fairness
	default:
		return base.source != protocol.SourceStored || !s.isLimit || s.safer(v, base.value) >= 0
	}
}

// decide sets one setting, and reports whether a worker has stated its value.
func (g *Group) decide(s *setting, ws *Workers) (isStated bool) {
	o, current := &g.origins[s.Number], s.value(&g.Rules)
	var claims []Claim[uint64]
	var topics []Topic
	isMentioned := false // by a worker with a right, even if its value cannot apply
	for i := range ws.Running {
		w := &ws.Running[i]
		if v, ok := w.needs(s); ok {
			claims = append(claims, Claim[uint64]{v, g.mayApply(w.Right, s, v)})
		}
		v, ok := s.statedIn(&w.Stated)
		isMentioned = isMentioned || ok && w.Right != NoRight
		if !ok || slices.Contains(o.overridden, v) {
			continue
		}
		claim := Claim[uint64]{v, g.mayApply(w.Right, s, v)}
		claims = append(claims, claim)
		if claim.MayChange {
			topics = append(topics, w.Topics...)
		}
	}
	isStated = len(topics) > 0
	if isMentioned {
		slices.Sort(topics)
		topics = slices.Compact(topics)
		o.topics = topics[:min(len(topics), maxTopics)]
	}
	if isStated && o.base.source == protocol.SourceHandedBack {
		o.base = s.byDefault()
	}

	isOperators := o.base.source == protocol.SourceOperator
	isKept := !isMentioned && (len(o.topics) > 0 || s.isOrder)
	usesBase := isOperators || !isStated && !isKept
	all := slices.Clone(claims)
	if isKept {
		all = append(all, Claim[uint64]{current, true})
	}
	if usesBase {
		all = append(all, Claim[uint64]{o.base.value, true})
	}
	v := Choose(current, all, ws.HasUnknown || s.onlyGrows, s.safer)
	s.set(&g.Rules, v)
	switch {
	case isOperators:
	case usesBase && v == o.base.value:
		o.source = o.base.source
	case slices.Contains(claims, Claim[uint64]{v, true}):
		o.source = protocol.SourceWorkers
	}
	return isStated
}

// keepBound adjusts one of two rules that conflict. The rule with the weaker source yields, and otherwise the higher one,
// so that no job ends sooner.
func (g *Group) keepBound(b bound, isStated protocol.RuleSet) {
	const isLeftOpen = 0
	strength := func(x *protocol.Rule) int {
		switch source := g.origins[x.Number].source; {
		case source == protocol.SourceOperator:
			return 4
		case isStated.Has(x.Number):
			return 3
		case source == protocol.SourceWorkers:
			return 2
		case source == protocol.SourceStored:
			return 1
		}
		return isLeftOpen
	}
	low, high, margin := b.low.Get(&g.Rules), b.high.Get(&g.Rules), uint64(1)
	if min(strength(b.low), strength(b.high)) == isLeftOpen {
		margin = b.margin
	}
	switch {
	case high == 0, low*margin <= high:
	case strength(b.low) < strength(b.high):
		b.low.Set(&g.Rules, max(high/margin, b.low.Least))
	default:
		b.high.Set(&g.Rules, min(low*margin, b.high.Most))
	}
}
