package protocol

// A run consists of messages of one queue that one pop has leased on equal terms. The receipts of its members begin with
// the same stem, and each ends with a tail of its own. A POP answer and an ACK carry the stem only once. A whole receipt
// is valid in every request. See FeatureRuns.
const (
	// ReceiptTailBytes is the length of the part of a receipt in which the members of a run differ.
	ReceiptTailBytes = 32
	// ReceiptStemBytes is the length of the part that they share.
	ReceiptStemBytes = ReceiptBytes - ReceiptTailBytes

	// ReceiptVersionAt is the offset of a receipt's version.
	ReceiptVersionAt = 14
	// RunReceiptVersion is the version of a receipt that has a stem and a tail.
	RunReceiptVersion = 2
)

// HasStem reports whether receipt is a whole receipt that consists of a stem and a tail.
func HasStem(receipt []byte) bool {
	return len(receipt) == ReceiptBytes && receipt[ReceiptVersionAt] == RunReceiptVersion
}

// AppendReceipt appends the receipt of a member to dst. first is the receipt in the row of its run.
func AppendReceipt(dst, first, tail []byte) []byte {
	return append(append(dst, first[:ReceiptStemBytes]...), tail...)
}

// AbbreviateAcks appends the entries of one ACK to dst, and leaves out each stem that the entry before it has too.
func AbbreviateAcks(dst, entries []AckEntry) []AckEntry {
	var stem []byte
	for _, x := range entries {
		switch {
		case !HasStem(x.Receipt):
			stem = nil
		case string(x.Receipt[:ReceiptStemBytes]) == string(stem):
			x.Receipt = x.Receipt[ReceiptStemBytes:]
		default:
			stem = x.Receipt[:ReceiptStemBytes]
		}
		dst = append(dst, x)
	}
	return dst
}
