package codec

// Records that correct what the state knows about the order keys of a group. They exist since format version 7.
const (
	// TypeKeyHolds begins, shortens or ends holds on keys.
	TypeKeyHolds Type = 86
	// TypeKeyStart sets the earliest time at which the next message of a key may start. Its payload is a KeyStartRow.
	TypeKeyStart Type = 87
	// TypeLeaseKeys names the keys of messages that were leased without them.
	TypeLeaseKeys Type = 88
)

// RowKeyHolds is a KeyHolds that lists holds in force. These rows follow all subscriptions.
const RowKeyHolds RowKind = 86

// MaxKeyHolds is the largest number of entries that the broker writes into one KeyHolds or LeaseKeys.
const MaxKeyHolds = 256

// KeyHoldBytes and LeaseKeyBytes are the encoded sizes of a KeyHold and a LeaseKey.
const (
	KeyHoldBytes  = 46
	LeaseKeyBytes = 22
)

// KeyHold keeps a key busy after a lease was revoked, because the handler may still be running. Session, Token, Queue
// and Offset identify that lease.
type KeyHold struct {
	Session uint64
	Token   uint64
	Queue   uint16
	Offset  uint64
	Group   uint32
	Key     uint64 // hash
	UntilMs int64  // lease clock; 0 ends the hold
}

// KeyHolds is a list of holds. Each one replaces an earlier hold of the same lease.
type KeyHolds struct {
	Holds []KeyHold
}

// Append adds the payload to dst.
func (r *KeyHolds) Append(dst []byte) []byte {
	dst = le.AppendUint32(dst, uint32(len(r.Holds)))
	for _, h := range r.Holds {
		dst = le.AppendUint64(le.AppendUint64(dst, h.Session), h.Token)
		dst = le.AppendUint64(le.AppendUint16(dst, h.Queue), h.Offset)
		dst = le.AppendUint64(le.AppendUint64(le.AppendUint32(dst, h.Group), h.Key), uint64(h.UntilMs))
	}
	return dst
}

// Decode reads a payload. It fails if the payload is truncated or too long.
func (r *KeyHolds) Decode(b []byte) error {
	f := fields{b: b}
	r.Holds = r.Holds[:0]
	for n := f.count(KeyHoldBytes); n > 0; n-- {
		r.Holds = append(r.Holds, KeyHold{f.u64(), f.u64(), f.u16(), f.u64(), f.u32(), f.u64(), f.i64()})
	}
	return f.end()
}

// MaxRunningFormat is the first format in which a group can limit all of its running jobs. The holds of such a group
// have the key 0 if their message counts against no key.
const MaxRunningFormat = 16

// LeaseKey is a message of a subscription and the hash of its order key.
type LeaseKey struct {
	Sub    uint32
	Queue  uint16
	Offset uint64
	Key    uint64
}

// LeaseKeys names the keys of messages whose grant did not: a crash lost that grant, or it is older than the first key
// rule of the group.
type LeaseKeys struct {
	Messages []LeaseKey
}

// Append adds the payload to dst.
func (r *LeaseKeys) Append(dst []byte) []byte {
	dst = le.AppendUint32(dst, uint32(len(r.Messages)))
	for _, m := range r.Messages {
		dst = le.AppendUint16(le.AppendUint32(dst, m.Sub), m.Queue)
		dst = le.AppendUint64(le.AppendUint64(dst, m.Offset), m.Key)
	}
	return dst
}

// Decode reads a payload. It fails if the payload is truncated or too long.
func (r *LeaseKeys) Decode(b []byte) error {
	f := fields{b: b}
	r.Messages = r.Messages[:0]
	for n := f.count(LeaseKeyBytes); n > 0; n-- {
		r.Messages = append(r.Messages, LeaseKey{f.u32(), f.u16(), f.u64(), f.u64()})
	}
	return f.end()
}

// Type returns TypeKeyHolds.
func (*KeyHolds) Type() Type { return TypeKeyHolds }

// Type returns TypeKeyStart.
func (*KeyStartRow) Type() Type { return TypeKeyStart }

// Type returns TypeLeaseKeys.
func (*LeaseKeys) Type() Type { return TypeLeaseKeys }
