package codec

// RowKeyHolder is a KeyHolderRow. It exists since format version 12.
const RowKeyHolder RowKind = 69

// KeyHolderRow says where the message of a unique key is now. It only serves searches by key. If the key has no
// UniqueKeyRow, it has expired. Otherwise its message was delayed, and the UniqueKeyRow has the place of the send.
type KeyHolderRow struct {
	Topic  uint32
	Hash   [2]uint64
	Number uint64 // the message's delay number while it is delayed, and otherwise 0
	Place  StoredPlace
}

// Append adds the row to dst.
func (r *KeyHolderRow) Append(dst []byte) []byte {
	dst = le.AppendUint64(le.AppendUint64(le.AppendUint32(dst, r.Topic), r.Hash[0]), r.Hash[1])
	return r.Place.append(le.AppendUint64(dst, r.Number))
}

// Decode reads a row. It fails if the row has the wrong length.
func (r *KeyHolderRow) Decode(b []byte) error {
	f := fields{b: b}
	*r = KeyHolderRow{f.u32(), [2]uint64{f.u64(), f.u64()}, f.u64(), f.storedPlace()}
	return f.end()
}
