package codec

// RowKeyHolder is a KeyHolderRow. It exists since format version 12.
const RowKeyHolder RowKind = 69

// KeyHolderRow says where the message of a unique key is now. It only serves searches by key. If the key has no
// UniqueKeyRow, it has expired. Otherwise its message was delayed, and the UniqueKeyRow has the place of the send.
//
//wire:record
type KeyHolderRow struct {
	Topic  uint32
	Hash   [2]uint64
	Number uint64 // the message's delay number while it is delayed, and otherwise 0
	Place  StoredPlace
}
