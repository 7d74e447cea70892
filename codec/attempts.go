package codec

// Records about failed attempts and dead letters. They exist since format version 3.
const (
	// TypeAttempts records how and why attempts ended. It follows the record that ended them.
	TypeAttempts Type = 53
	// TypeHistory gathers the stored attempts of one message, so that their original records can be deleted.
	TypeHistory Type = 54
	// TypeCheckpoint stores the data that the holder of a message leaves for the next holder.
	TypeCheckpoint Type = 55
	// TypeRetry makes dead letters ready again.
	TypeRetry Type = 56
	// TypeDiscard finishes messages so that they are never delivered again.
	TypeDiscard Type = 57
	// TypePublished records that dead letters were copied to their group's dead-letter topic.
	TypePublished Type = 58
)

// DeadAtMs replaces the time at which a message becomes visible again, and makes the message a dead letter. It appears
// in CHANGE, EXPIRE, ABANDON and SESSION_END records, from format version 3 on.
const DeadAtMs int64 = -1

// AttemptEnd says how an attempt ended.
type AttemptEnd uint8

const (
	AttemptFailed   AttemptEnd = 1 // the handler reported a failure
	AttemptRejected AttemptEnd = 2 // the handler reported that a retry would be pointless
	AttemptExpired  AttemptEnd = 3 // the lease expired
	AttemptLost     AttemptEnd = 4 // the holder's session was lost
	AttemptTooLate  AttemptEnd = 5 // the message missed its start deadline, so the attempt never began
	AttemptTaken    AttemptEnd = 6 // an operator released the lease, or the broker revoked it from a stalled holder
)

const (
	// MaxAttempts is the number of attempts that are kept for a message. Older ones are forgotten.
	MaxAttempts = 16
	// MaxCheckpointBytes is the maximum length of a checkpoint.
	MaxCheckpointBytes = 1024
)

// Attempted is one message of an Attempts record.
type Attempted struct {
	Sub    uint32
	Queue  uint16
	Number uint16 // 1 for the first attempt
	RanMs  uint32 // duration of the lease
	Offset uint64
	Token  uint64
	Before uint64 // position of the record with the previous attempt, or 0 if none is kept
}

// AttemptedBytes is the encoded size of an Attempted.
const AttemptedBytes = 36

// Attempts records attempts of one consumer that ended in the same way.
//
//wire:record
type Attempts struct {
	End AttemptEnd
	// Print is the fingerprint of Error, or 0 if there is none. Errors that differ only in numbers and names have the
	// same fingerprint.
	Print    uint64
	Session  uint64
	Consumer []byte
	Error    []byte
	Messages []Attempted
}

// Attempt is one attempt in the History of a message.
type Attempt struct {
	End      AttemptEnd
	Number   uint16 // 1 for the first attempt
	RanMs    uint32
	EndedMs  int64 // delay clock, ms since 1970
	Print    uint64
	Session  uint64
	Token    uint64
	Consumer []byte
	Error    []byte
}

// History holds the stored attempts and the checkpoint of one message. It takes effect only if the message's newest
// attempt is still the record at Newest, and its checkpoint is still the record at CheckpointAt.
//
//wire:record
type History struct {
	Sub          uint32
	Queue        uint16
	Offset       uint64
	Newest       uint64
	CheckpointAt uint64
	Checkpoint   Long
	Attempts     []Attempt // newest first; at most MaxAttempts
}

// Checkpoint holds the data that the holder of a message leaves for the next holder. It replaces the previous
// checkpoint, and empty Data removes it.
//
//wire:record
type Checkpoint struct {
	Sub    uint32
	Queue  uint16
	Offset uint64
	Token  uint64
	Data   Long // at most MaxCheckpointBytes
}

// HeldMessage identifies a message of a subscription, which need not be leased. Token is the fencing token of its
// newest grant, or 0 if it has had none.
type HeldMessage struct {
	Queue  uint16
	Offset uint64
	Token  uint64
}

// HeldMessageBytes is the encoded size of a HeldMessage.
const HeldMessageBytes = 18

// Retry makes dead letters of a subscription ready again, and resets their counters.
//
//wire:record
type Retry struct {
	Sub      uint32
	Messages []HeldMessage
}

// DiscardCause says why messages are discarded.
type DiscardCause uint8

const (
	DiscardDropped   DiscardCause = 1 // an operator dropped the dead letters
	DiscardTooOld    DiscardCause = 2 // the dead letters reached their group's maximum age
	DiscardCancelled DiscardCause = 3 // a client cancelled the messages
)

// Discard finishes messages of a subscription without an ack. They may be dead letters, leased, waiting for a delivery,
// or not yet reached by the cursor.
//
//wire:record
type Discard struct {
	Sub      uint32
	Cause    DiscardCause
	Messages []HeldMessage
}

// Published records that dead letters of a subscription were copied to their group's dead-letter topic.
//
//wire:record
type Published struct {
	Sub      uint32
	Messages []HeldMessage
}

// Note locates the attempt history and the checkpoint of a message in the log.
type Note struct {
	Offset     uint64
	Newest     uint64 // position of the record with the newest attempt, or 0
	Oldest     uint64 // position of the oldest record in the chain that starts at Newest
	Checkpoint uint64 // position of the record with the checkpoint, or 0
	Print      uint64 // error fingerprint of the newest attempt
}

// MaxNotesRow is the maximum number of notes in a NotesRow.
const MaxNotesRow = 1600

// NotesRow holds notes for one queue of a subscription.
//
//wire:record
type NotesRow struct {
	Sub   uint32
	Queue uint16
	Notes []Note
}
