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

// GroupRules creates a group (OpCreate) or changes its rules (OpUpdate). A GROUP record deletes the group.
//
//wire:record
type GroupRules struct {
	Op    Op
	ID    uint32
	Rules []Rule // sorted by number
	Name  []byte
}

// EarlierTotal is an earlier value of a group's limit on the total time of a lease. A lease uses the first EarlierTotal
// whose Token is not lower than its own, or else the current limit.
type EarlierTotal struct {
	Token      uint64
	MaxTotalMs uint64 // 0 means no limit
}

// GroupRulesRow is one group. It replaces GroupRow from format version 2 on, and its fields have the same meaning.
//
//wire:record
type GroupRulesRow struct {
	ID      uint32
	Version uint64
	IdleMs  int64
	Rules   []Rule
	Totals  []EarlierTotal // oldest first
	Name    []byte
}
