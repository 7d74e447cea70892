package codec

// RowBlockBytes is the size of a block header in a snapshot. A block holds consecutive rows of one kind.
const RowBlockBytes = 16

// RowBytes returns the number of bytes that a row takes in a snapshot, including its length prefix.
func RowBytes(row interface{ Append(dst []byte) []byte }) int64 {
	return int64(2 + len(row.Append(nil)))
}
