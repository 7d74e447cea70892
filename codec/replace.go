package codec

import "bytes"

// flagReplace is the flag of Message.Replace. It exists only in a SEND, because older consumers refuse unknown flags.
const flagReplace = 8

// HasReplace reports whether the payload of a SEND has the flag of Message.Replace.
func HasReplace(payload []byte) bool {
	return len(payload) >= messageFixedBytes && payload[1]&flagReplace != 0
}

// CutReplace reports whether the payload of a SEND has the flag of Message.Replace. If so, stored is a copy without that
// flag, which View.Parse accepts. Otherwise it is payload.
func CutReplace(payload []byte) (stored []byte, found bool) {
	if !HasReplace(payload) {
		return payload, false
	}
	stored = bytes.Clone(payload)
	stored[1] &^= flagReplace
	return stored, true
}

// RowKeyRecord is a KeyRecordRow. It exists since format version 13.
const RowKeyRecord RowKind = 70

// KeyRecordRow locates the DELAYED record of a message that holds a unique key, so that a send can replace it.
//
//wire:record
type KeyRecordRow struct {
	Number   uint64
	Position uint64
	Size     uint32 // in bytes
	Pinned   bool   // the message was sent with Message.Replace, so its key must be kept while it is delayed
}
