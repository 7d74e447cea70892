package heartbeat

import (
	"fmt"
	"slices"

	"github.com/leasemq/leasemq/codec"
)

// MaxStated is the number of stated values that a group remembers.
const MaxStated = 32

// statedValues holds a list without a pointer, as a slab requires.
type statedValues struct {
	n      int
	values [MaxStated]codec.Rule
}

func (s *statedValues) list() []codec.Rule { return s.values[:s.n] }

// Stated returns the values of rules that the workers of a group have stated to a broker of version 0.11.
func (r *Registry) Stated(group uint32) []codec.Rule {
	return slices.Clone(r.groups.At(r.groupIDs[group]).stated.list())
}

// SetStated applies a STATED_RULES record, or loads its row. It returns an error if the group is unknown or the list is
// too long.
func (r *Registry) SetStated(rec *codec.StatedRules) error {
	slot, known := r.groupIDs[rec.Group]
	if !known || len(rec.Rules) > MaxStated {
		return fmt.Errorf("%d stated rules of group %d", len(rec.Rules), rec.Group)
	}
	var stated statedValues
	stated.n = copy(stated.values[:], rec.Rules)
	r.groups.Mut(slot).stated = stated
	return nil
}

// statedRow appends the payload of the group's STATED_RULES row to b.
func (g *group) statedRow(b []byte) []byte {
	return (&codec.StatedRules{Group: g.id, Rules: g.stated.list()}).Append(b)
}
