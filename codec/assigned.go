package codec

// Records of assigned groups, in which each queue of a topic belongs to one session. They need format version 6.
const (
	// TypeJoin adds a session to those that share the queues of a topic.
	TypeJoin Type = 67
	// TypeAssign assigns queues to sessions.
	TypeAssign Type = 68
	// TypeCommit stores the offsets up to which a group has finished.
	TypeCommit Type = 61
)

// Rows of assigned groups. They follow all sessions, and need format version 6.
const (
	RowShare  RowKind = 27 // an Assign with the queues that a group's sessions own in one topic
	RowMember RowKind = 28 // a session that shares the topic of the preceding RowShare
)

// Join adds a session to those that share the queues of a topic.
//
//wire:record
type Join struct {
	Session uint64
	Topic   uint32
}

// QueueOwner names the session that owns a queue.
type QueueOwner struct {
	Queue   uint16
	Session uint64 // 0 if the queue has no owner
	Claim   uint64 // identifies this period of ownership; always increases
}

// QueueOwnerBytes is the encoded size of a QueueOwner.
const QueueOwnerBytes = 18

// Assign assigns queues of a topic to sessions of a group.
//
//wire:record
type Assign struct {
	Group, Topic uint32
	Queues       []QueueOwner
}

// Commit records that a group has finished all messages below the given offset of each listed queue.
//
//wire:record
type Commit struct {
	Sub    uint32
	Queues []NewStart
}

// MemberRow is one of the sessions that share the topic of the preceding RowShare.
//
//wire:record
type MemberRow struct {
	Session uint64
}
