package codec

// TypeKeyRate sets the limits of a single key whose rate has a period other than a second.
const TypeKeyRate Type = 140

// RowKeyRate is a KeyRate that is in force. It takes the place of a RowKeyLimit.
const RowKeyRate RowKind = 140

// KeyRate is a KeyLimit whose field PerSecond counts the starts per PeriodMs.
type KeyRate struct {
	PeriodMs uint32
	KeyLimit
}

// Type returns TypeKeyRate.
func (*KeyRate) Type() Type { return TypeKeyRate }

// Append appends the payload to dst.
func (r *KeyRate) Append(dst []byte) []byte {
	return r.KeyLimit.Append(le.AppendUint32(dst, r.PeriodMs))
}

// Decode decodes a payload. Key points into b.
func (r *KeyRate) Decode(b []byte) error {
	f := fields{b: b}
	if r.PeriodMs = f.u32(); f.bad {
		return ErrFields
	}
	return r.KeyLimit.Decode(f.b)
}
