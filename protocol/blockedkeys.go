package protocol

// MaxBlockedKeys is the maximum number of rows in an answer to LIST_BLOCKED_KEYS.
const MaxBlockedKeys = 1000

// ListBlockedKeysRequest asks for the order keys of a group that have blocked jobs.
//
//wire:layout "LIST_BLOCKED_KEYS request" Largest From Max Group:name Key
type ListBlockedKeysRequest struct {
	Largest bool   // return a single page, with the keys that have the most blocked jobs
	From    uint32 // 0, or Next of the previous page
	Max     uint16 // 1 to MaxBlockedKeys
	Group   string
	Key     string // if it is not empty, return only this key
}

// Validate checks names and bounds.
func (m *ListBlockedKeysRequest) Validate() error {
	switch {
	case m.Max == 0 || m.Max > MaxBlockedKeys:
		return invalid(MaxBlockedKeys, "a page of %d keys, but 1 to %d are legal", m.Max, MaxBlockedKeys)
	case len(m.Key) > MaxFieldBytes:
		return invalid(MaxFieldBytes, "an order key of %d bytes, limit %d", len(m.Key), MaxFieldBytes)
	case m.From != 0 && (m.Largest || m.Key != ""):
		return invalid(0, "a request for the largest keys or for one key has no further page")
	}
	return CheckExistingName("group", m.Group)
}

// BlockCause says what the blocked jobs of a key wait for.
type BlockCause uint8

// The causes up to BlockedByReady are states of the job that blocks the key.
const (
	BlockedByLeased    BlockCause = 1 // if several jobs of the key are leased, it is the one with the oldest lease
	BlockedByRetrying  BlockCause = 2
	BlockedBySuspended BlockCause = 3
	BlockedByDead      BlockCause = 4
	BlockedByReady     BlockCause = 5 // the key's next job waits for a consumer
	BlockedByPause     BlockCause = 6 // the key is paused
	BlockedByRate      BlockCause = 7
	BlockedByRevoked   BlockCause = 8 // the handler of a revoked lease may still be running
	BlockedByBudget    BlockCause = 9 // needs version 3 of the protocol; older connections get BlockedByRate
)

// BlockedKey is an order key with blocked jobs. The fields from MessageID on describe the job that blocks it. They are
// zero if the cause is no job, or if that job cannot be read.
//
//wire:layout Blocked Leased Cause Key MessageID Attempts LeftMs Tag Error:text
type BlockedKey struct {
	Blocked uint64
	Leased  uint32
	Cause   BlockCause
	Key     string

	MessageID [16]byte
	Attempts  uint16
	LeftMs    uint64 // the time until the next attempt of a retrying job
	Tag       string
	Error     string // of its newest attempt that did not succeed
}

// ListBlockedKeysAnswer is a page of keys with blocked jobs.
//
//wire:layout "LIST_BLOCKED_KEYS answer" Total Next Rows:max=MaxBlockedKeys
type ListBlockedKeysAnswer struct {
	Total uint32 // with Largest, the number of keys that have blocked jobs; otherwise 0
	Next  uint32 // From for the next page; 0 after the last one
	Rows  []BlockedKey
}
