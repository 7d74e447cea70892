package codec

// TypeStatedRules replaces the values of rules that the workers of a group have stated. Only version 0.11 writes it.
const TypeStatedRules Type = 130

// RowStatedRules is a StatedRules. It follows the row of its group.
const RowStatedRules RowKind = 130

// StatedRules lists the values of rules that the workers of a group have stated, oldest first. A rule may have several.
// Rule.InForce says that the value has changed the group.
//
//wire:record
type StatedRules struct {
	Group uint32
	Rules []Rule
}

// Type returns TypeStatedRules.
func (*StatedRules) Type() Type { return TypeStatedRules }
