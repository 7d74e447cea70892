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
//
//wire:record
type KeyHolds struct {
	Holds []KeyHold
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
//
//wire:record
type LeaseKeys struct {
	Messages []LeaseKey
}

// Type returns TypeKeyHolds.
func (*KeyHolds) Type() Type { return TypeKeyHolds }

// Type returns TypeKeyStart.
func (*KeyStartRow) Type() Type { return TypeKeyStart }

// Type returns TypeLeaseKeys.
func (*LeaseKeys) Type() Type { return TypeLeaseKeys }
