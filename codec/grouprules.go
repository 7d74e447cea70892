package codec

// TypeGroupRules creates a group or changes its rules. It needs format version 2. Segments of version 1 use GROUP
// records for this, which have a fixed set of rules.
const TypeGroupRules Type = 37

// Rule is one stored rule. For a group, protocol.Rules defines the numbers. Rules with the value 0 are omitted, so that
// an older release can read a group that uses no newer rule.
type Rule struct {
	Number  uint8
	InForce bool // false if the value is only a default and the limit is not enforced
	Value   uint64
}

const ruleBytes = 10

func appendRules(dst []byte, rules []Rule) []byte {
	dst = le.AppendUint32(dst, uint32(len(rules)))
	for _, x := range rules {
		dst = append(dst, x.Number, boolByte(x.InForce))
		dst = le.AppendUint64(dst, x.Value)
	}
	return dst
}

func (f *fields) ruleList(rules []Rule) []Rule {
	rules = rules[:0]
	for n := f.count(ruleBytes); n > 0; n-- {
		rules = append(rules, Rule{f.u8(), f.bool(), f.u64()})
	}
	return rules
}

// GroupRules creates a group (OpCreate) or changes its rules (OpUpdate). A GROUP record deletes the group.
type GroupRules struct {
	Op    Op
	ID    uint32
	Rules []Rule // sorted by number
	Name  []byte
}

func (r *GroupRules) Append(dst []byte) []byte {
	dst = le.AppendUint32(append(dst, byte(r.Op)), r.ID)
	return appendShort(appendRules(dst, r.Rules), r.Name)
}

func (r *GroupRules) Decode(b []byte) error {
	f := fields{b: b}
	r.Op, r.ID = Op(f.u8()), f.u32()
	r.Rules = f.ruleList(r.Rules)
	r.Name = f.short()
	return f.end()
}

// EarlierTotal is an earlier value of a group's limit on the total time of a lease. A lease uses the first EarlierTotal
// whose Token is not lower than its own, or else the current limit.
type EarlierTotal struct {
	Token      uint64
	MaxTotalMs uint64 // 0 means no limit
}

// GroupRulesRow is one group. It replaces GroupRow from format version 2 on, and its fields have the same meaning.
type GroupRulesRow struct {
	ID      uint32
	Version uint64
	IdleMs  int64
	Rules   []Rule
	Totals  []EarlierTotal // oldest first
	Name    []byte
}

func (r *GroupRulesRow) Append(dst []byte) []byte {
	dst = le.AppendUint32(dst, r.ID)
	dst = le.AppendUint64(dst, r.Version)
	dst = le.AppendUint64(dst, uint64(r.IdleMs))
	dst = appendRules(dst, r.Rules)
	dst = le.AppendUint32(dst, uint32(len(r.Totals)))
	for _, x := range r.Totals {
		dst = le.AppendUint64(le.AppendUint64(dst, x.Token), x.MaxTotalMs)
	}
	return appendShort(dst, r.Name)
}

func (r *GroupRulesRow) Decode(b []byte) error {
	f := fields{b: b}
	r.ID, r.Version, r.IdleMs = f.u32(), f.u64(), f.i64()
	r.Rules = f.ruleList(r.Rules)
	r.Totals = r.Totals[:0]
	for n := f.count(16); n > 0; n-- {
		r.Totals = append(r.Totals, EarlierTotal{f.u64(), f.u64()})
	}
	r.Name = f.short()
	return f.end()
}
