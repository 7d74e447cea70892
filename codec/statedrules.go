package codec

// TypeStatedRules replaces the values of rules that the workers of a group have stated. Only version 0.11 writes it.
const TypeStatedRules Type = 130

// RowStatedRules is a StatedRules. It follows the row of its group.
const RowStatedRules RowKind = 130

// StatedRules lists the values of rules that the workers of a group have stated, oldest first. A rule may have several.
// Rule.InForce says that the value has changed the group.
type StatedRules struct {
	Group uint32
	Rules []Rule
}

// Type returns TypeStatedRules.
func (*StatedRules) Type() Type { return TypeStatedRules }

// Append appends the payload to dst.
func (r *StatedRules) Append(dst []byte) []byte {
	return appendRules(le.AppendUint32(dst, r.Group), r.Rules)
}

// Decode reads a payload. It fails if the payload has the wrong length.
func (r *StatedRules) Decode(b []byte) error {
	f := fields{b: b}
	r.Group = f.u32()
	r.Rules = f.ruleList(r.Rules)
	return f.end()
}
