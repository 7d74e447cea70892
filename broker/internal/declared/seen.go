package declared

import (
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// Seen is the list of values that workers have stated to a broker of version 0.11, oldest first. That version applied each
// of them once, so an operator may have overridden any of them.
type Seen []codec.Rule

// valuesOf returns the values of one setting.
func (seen Seen) valuesOf(s *setting) (values []uint64) {
	for _, r := range seen {
		switch {
		case r.Number != s.Number:
		case s.period != nil && r.Value>>32 == 0: // a rate per key had no period
			values = append(values, r.Value<<32|s.period.Default)
		default:
			values = append(values, r.Value)
		}
	}
	return values
}

// OtherLimits returns the limits and orders of an update that are not in the list.
func (seen Seen) OtherLimits(update *protocol.GroupRules) (limits protocol.GroupRules) {
	for i := range settings {
		s := &settings[i]
		if v, ok := s.statedIn(update); ok && s.isLimit && !slices.Contains(seen.valuesOf(s), v) {
			s.addTo(&limits, v)
		}
	}
	return limits
}

// MayHaveOverridden returns the part of seen about the rules whose values may be those of an operator.
func (g *Group) MayHaveOverridden(seen Seen) Seen {
	return slices.DeleteFunc(slices.Clone(seen), func(r codec.Rule) bool {
		source := g.origins[int(r.Number)%len(g.origins)].source
		return source != protocol.SourceStored && source != protocol.SourceOperator
	})
}

// RememberSeen takes the stated values of a limit from seen, if no worker has stated one since. Name then overrides them.
func (g *Group) RememberSeen(seen Seen) {
	for i := range settings {
		if s, o := &settings[i], &g.origins[settings[i].Number]; s.isLimit && len(o.stated) == 0 {
			values := seen.valuesOf(s)
			o.stated = values[max(len(values)-maxRemembered, 0):]
		}
	}
}
