package declared

import (
	"slices"

	"github.com/leasemq/leasemq/protocol"
)

// This file tells a starting worker which parts of its declaration do not apply.

// NewLimits returns the limits and orders of stated that are stricter than those of the group, unless an operator has
// overridden them. A worker must not run without them. mayApply says whether the right suffices for all of them.
func (g *Group) NewLimits(stated *protocol.GroupRules, right Right) (update protocol.GroupRules, mayApply bool) {
	mayApply = true
	for i := range settings {
		s, o := &settings[i], &g.origins[settings[i].Number]
		v, ok := s.statedIn(stated)
		if s.Flag == "fair" && g.Rules.Ordered {
			continue
		}
		if ok && s.isLimit && s.safer(v, s.value(&g.Rules)) > 0 && !slices.Contains(o.overridden, v) {
			s.addTo(&update, v)
			mayApply = mayApply && g.mayApply(right, s, v)
		}
	}
	update.Unfair = update.Ordered && g.Rules.Fair
	return update, mayApply
}

// Overrides returns the parts of a worker's declaration that do not apply in the group with a name.
func (g *Group) Overrides(c *Code, name string) (list []protocol.Override) {
	for i := range settings {
		s := &settings[i]
		current := s.value(&g.Rules)
		v, ok := s.statedIn(&c.Stated)
		if ok && s.Flag == "max-failures" && g.sourceOf(s) != protocol.SourceOperator {
			current = v // the attempts of a session have its own limit
		}
		declared, isStatedValue := s.text(v), ok && v == current
		if least, needs := s.statedIn(&c.Needs); needs && s.safer(least, current) > 0 && (!ok || isStatedValue) {
			v, ok, declared = least, true, "at least "+s.text(least)
		}
		if !ok || v == current || s.Flag == "fair" && g.Rules.Ordered { // the client warns of that conflict itself
			continue
		}
		var update protocol.GroupRules
		s.addTo(&update, v)
		command := "leasemq group update " + name + " "
		why := WhyOthers
		switch {
		case isStatedValue:
			why = "the code states a lower value than the retries or the timeout of a task need"
		case g.sourceOf(s) == protocol.SourceOperator:
			why = "an operator has set the rule; to undo that, run " + command + "--hand-back " + s.Flag
		case !g.mayApply(c.Right, s, v):
			why = "the worker's user may not manage the group; run " + command + update.Flags()
		case s.onlyGrows && v < current:
			why = "workers never shorten this time; run " + command + update.Flags()
		}
		list = append(list, protocol.Override{Subject: s.Flag, Declared: declared, Value: s.text(current), Why: why})
	}
	return list
}

// WhyOthers explains an override that follows from the other sessions.
const WhyOthers = "the value follows from another rule or another worker; a worker counts until one session timeout after its end"
