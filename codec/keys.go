package codec

// Records of groups that give out messages in order, or with limits, by key. They stand only in log segments of format
// version 5.
const (
	// TypeKeyLimit gives one key of a group limits of its own, or takes them away.
	TypeKeyLimit Type = 43
	// TypeGrantByKey is a GRANT of such a group.
	TypeGrantByKey Type = 60
)

const (
	// RowKeys is messages of the cursor before with their keys: those that it knows, then those that are parked.
	RowKeys RowKind = 23
	// RowKeyLimit is a KeyLimit that is in force. They stand before all subscriptions.
	RowKeyLimit RowKind = 26
	// RowKeyStart is when a key may start again. They stand behind all subscriptions.
	RowKeyStart RowKind = 25
)

// Runs of a GrantByKey.
const (
	// RunParked is messages that wait for their key; the cursor passes them.
	RunParked RunKind = 6
	// RunUnparked is first grants of those.
	RunUnparked RunKind = 8
	// RunJoined is messages that came back and whose key was not known to the state. They wait for it.
	RunJoined RunKind = 9
)

// HasKeys tells whether GrantByKey.Keys has a key for each offset of the run.
func (k RunKind) HasKeys() bool {
	return k == RunNew || k == RunAgain || k == RunParked || k == RunUnparked || k == RunJoined
}

// KeyLimit sets (OpUpdate) or deletes (OpDelete) the limits of one key of a group, which count instead of the group's.
type KeyLimit struct {
	Op        Op
	Group     uint32
	Running   uint32 // most messages that run at once; 0: none, all ones: no limit
	PerSecond uint32 // most starts a second; all ones: no limit
	Key       []byte
}

func (r *KeyLimit) Append(dst []byte) []byte {
	dst = le.AppendUint32(append(dst, byte(r.Op)), r.Group)
	dst = le.AppendUint32(le.AppendUint32(dst, r.Running), r.PerSecond)
	return appendShort(dst, r.Key)
}

func (r *KeyLimit) Decode(b []byte) error {
	f := fields{b: b}
	r.Op, r.Group, r.Running, r.PerSecond, r.Key = Op(f.u8()), f.u32(), f.u32(), f.u32(), f.short()
	return f.end()
}

// GrantByKey is a Grant whose messages have keys.
type GrantByKey struct {
	Grant
	AtMs int64    // lease clock, read finely: when the messages start
	Keys []uint64 // hashes, 0 for none: one for each offset of each run that HasKeys
}

func (r *GrantByKey) Append(dst []byte) []byte {
	dst = le.AppendUint64(r.Grant.Append(dst), uint64(r.AtMs))
	dst = le.AppendUint32(dst, uint32(len(r.Keys)))
	for _, key := range r.Keys {
		dst = le.AppendUint64(dst, key)
	}
	return dst
}

func (r *GrantByKey) Decode(b []byte) error {
	f := fields{b: b}
	r.Grant.decode(&f)
	r.AtMs = f.i64()
	r.Keys = r.Keys[:0]
	for n := f.count(8); n > 0; n-- {
		r.Keys = append(r.Keys, f.u64())
	}
	return f.end()
}

// KeyedMessage is a message and the hash of its key.
type KeyedMessage struct{ Offset, Key uint64 }

// MaxKeysRow is the most messages of one KeysRow.
const MaxKeysRow = 4000

// KeysRow is messages of a cursor with their keys.
type KeysRow struct {
	Messages []KeyedMessage
}

func (r *KeysRow) Append(dst []byte) []byte {
	dst = le.AppendUint32(dst, uint32(len(r.Messages)))
	for _, m := range r.Messages {
		dst = le.AppendUint64(le.AppendUint64(dst, m.Offset), m.Key)
	}
	return dst
}

func (r *KeysRow) Decode(b []byte) error {
	f := fields{b: b}
	r.Messages = r.Messages[:0]
	for n := f.count(16); n > 0; n-- {
		r.Messages = append(r.Messages, KeyedMessage{f.u64(), f.u64()})
	}
	return f.end()
}

// KeyStartRow is when a key of a group may start again: behind the newest start by the share of a second that its limit
// gives it. Since format version 7, Key 0 stands for the whole group and its max rate.
type KeyStartRow struct {
	Group  uint32
	Key    uint64
	NextUs int64 // lease clock
}

func (r *KeyStartRow) Append(dst []byte) []byte {
	return le.AppendUint64(le.AppendUint64(le.AppendUint32(dst, r.Group), r.Key), uint64(r.NextUs))
}

func (r *KeyStartRow) Decode(b []byte) error {
	f := fields{b: b}
	r.Group, r.Key, r.NextUs = f.u32(), f.u64(), f.i64()
	return f.end()
}
