package codec

// KeyOverridesFormat is the first format version that has KeyOverride.
const KeyOverridesFormat = 16

// TypeKeyOverride replaces the limits and the pause of a single key.
const TypeKeyOverride Type = 22

// RowKeyOverride is a KeyOverride that is in force. These rows follow those of RowKeyLimit and RowKeyRate.
const RowKeyOverride RowKind = 157

// KeyOverride holds all that sets one key apart from the other keys of its group. It replaces an earlier KeyOverride,
// KeyLimit or KeyRate of the key. If all numbers apart from Group are 0, the key has no override any more.
type KeyOverride struct {
	Group      uint32
	Running    uint32 // maximum number of leased messages; 0 for the group's limit, and math.MaxUint32 for none
	Starts     uint32 // maximum number of starts per period; 0 for the group's rate, and math.MaxUint32 for none
	PeriodMs   uint32 // 0 for a second
	PauseEndMs uint64 // on the delay clock; 0 if the key is not paused, and math.MaxUint64 if the pause has no end
	// Budget is the units per BudgetPeriodMs. It is 0 for the budget that the group gives to each key, and
	// math.MaxUint32 for none.
	Budget, BudgetPeriodMs uint32
	Key                    []byte
}

// Type returns TypeKeyOverride.
func (*KeyOverride) Type() Type { return TypeKeyOverride }

// Append appends the payload to dst.
func (r *KeyOverride) Append(dst []byte) []byte {
	dst = le.AppendUint32(le.AppendUint32(dst, r.Group), r.Running)
	dst = le.AppendUint32(le.AppendUint32(dst, r.Starts), r.PeriodMs)
	dst = le.AppendUint32(le.AppendUint64(dst, r.PauseEndMs), r.Budget)
	return appendShort(le.AppendUint32(dst, r.BudgetPeriodMs), r.Key)
}

// Decode decodes a payload. Key points into b.
func (r *KeyOverride) Decode(b []byte) error {
	f := fields{b: b}
	r.Group, r.Running, r.Starts, r.PeriodMs = f.u32(), f.u32(), f.u32(), f.u32()
	r.PauseEndMs, r.Budget, r.BudgetPeriodMs, r.Key = f.u64(), f.u32(), f.u32(), f.short()
	return f.end()
}
