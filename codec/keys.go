package codec

// Records of groups that order or limit deliveries by key. They need format version 5.
const (
	// TypeKeyLimit sets or removes the limits of a single key in a group.
	TypeKeyLimit Type = 43
	// TypeGrantByKey replaces TypeGrant in a group with key rules.
	TypeGrantByKey Type = 60
)

const (
	// RowKeys is a KeysRow of the preceding cursor. Messages with a MessageRow come first, then the blocked ones.
	RowKeys RowKind = 23
	// RowKeyLimit is a KeyLimit that is in force. These rows precede all subscriptions.
	RowKeyLimit RowKind = 26
	// RowKeyStart is a KeyStartRow. These rows follow all subscriptions.
	RowKeyStart RowKind = 25
)

// Kinds of runs that appear only in a GrantByKey.
const (
	// RunParked holds messages that become blocked by their key. The cursor moves past them.
	RunParked RunKind = 6
	// RunUnparked holds first deliveries of blocked messages.
	RunUnparked RunKind = 8
	// RunJoined holds requeued messages whose keys were unknown to the state. They now wait for their key.
	RunJoined RunKind = 9
)

// HasKeys reports whether GrantByKey.Keys has a key for each offset in a run of this kind.
func (k RunKind) HasKeys() bool {
	return k == RunNew || k == RunAgain || k == RunParked || k == RunUnparked || k == RunJoined
}

// KeyLimit sets (OpUpdate) or deletes (OpDelete) the limits of one key in a group. They override the group's limits.
//
//wire:record
type KeyLimit struct {
	Op        Op
	Group     uint32
	Running   uint32 // maximum number of leased messages; 0 allows none, and math.MaxUint32 means no limit
	PerSecond uint32 // maximum number of starts per second; math.MaxUint32 means no limit
	Key       []byte
}

// GrantByKey is a Grant that also names the order keys of its messages.
//
//wire:record
type GrantByKey struct {
	Grant
	AtMs int64    // when the messages start, on the lease clock; more precise than the record's header
	Keys []uint64 // one key hash (0 for no key) for each offset of each run whose kind HasKeys
}

// KeyedMessage is the offset of a message and the hash of its order key.
type KeyedMessage struct{ Offset, Key uint64 }

// MaxKeysRow is the maximum number of messages in a KeysRow.
const MaxKeysRow = 4000

// KeysRow lists messages of a cursor with their keys.
//
//wire:record
type KeysRow struct {
	Messages []KeyedMessage
}

// KeyStartRow holds the earliest time at which a key of a group may start its next message. That is its newest start
// plus the interval that its rate limit implies. From format version 7 on, Key 0 stands for the whole group and its max
// rate.
//
//wire:record
type KeyStartRow struct {
	Group  uint32
	Key    uint64
	NextUs int64 // lease clock, in µs
}
