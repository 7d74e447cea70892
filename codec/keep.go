package codec

// TypeKeep makes a subscription track undelivered messages individually, so that retention can delete the old part of
// their queue. It needs format version 3.
const TypeKeep Type = 38

// Keep advances cursors over the messages of its runs. Messages of kind RunNew become ready, as if they had been
// released unseen. RunSkipped and RunKnown mean the same as in a Grant. No other kinds are allowed.
//
//wire:record
type Keep struct {
	Sub  uint32
	Runs []GrantRun
}

// GrantRunBytes is the encoded size of a GrantRun.
const GrantRunBytes = 15
