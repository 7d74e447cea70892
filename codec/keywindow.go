package codec

// BurstFormat is the first format in which a rate can allow a burst.
const BurstFormat = 16

// RowKeyWindow is a KeyWindowRow. These rows follow those of RowKeyStart.
const RowKeyWindow RowKind = 159

// KeyWindowRow holds the recent starts of a key whose rate allows a burst. Key 0 stands for the whole group.
//
// A row without Starts says instead since when the starts are counted, if the burst was added to an existing rate. Its Key
// is 0 for the rate of the group, and 1 for the rates of its keys.
type KeyWindowRow struct {
	Group   uint32
	Key     uint64
	SinceMs int64 // lease clock; 0 in a row with Starts
	Starts  []CountedStarts
}

// CountedStarts is a number of starts that count against a rate before UntilMs on the lease clock.
type CountedStarts struct {
	UntilMs int64
	Units   uint64
}

// Append appends the payload to dst.
func (r *KeyWindowRow) Append(dst []byte) []byte {
	dst = le.AppendUint64(le.AppendUint64(le.AppendUint32(dst, r.Group), r.Key), uint64(r.SinceMs))
	dst = le.AppendUint32(dst, uint32(len(r.Starts)))
	for _, s := range r.Starts {
		dst = le.AppendUint64(le.AppendUint64(dst, uint64(s.UntilMs)), s.Units)
	}
	return dst
}

// Decode decodes a payload.
func (r *KeyWindowRow) Decode(b []byte) error {
	f := fields{b: b}
	r.Group, r.Key, r.SinceMs, r.Starts = f.u32(), f.u64(), f.i64(), r.Starts[:0]
	for n := f.count(16); n > 0; n-- {
		r.Starts = append(r.Starts, CountedStarts{f.i64(), f.u64()})
	}
	return f.end()
}
