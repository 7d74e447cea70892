package codec

// TypeKeyRate sets the limits of a single key whose rate has a period other than a second.
const TypeKeyRate Type = 140

// RowKeyRate is a KeyRate that is in force. It takes the place of a RowKeyLimit.
const RowKeyRate RowKind = 140

// KeyRate is a KeyLimit whose field PerSecond counts the starts per PeriodMs.
//
//wire:record
type KeyRate struct {
	PeriodMs uint32
	KeyLimit
}

// Type returns TypeKeyRate.
func (*KeyRate) Type() Type { return TypeKeyRate }
