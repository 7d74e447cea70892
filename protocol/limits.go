package protocol

// The limits of the wire, in one place. A broker may lower most of them by configuration and tells the
// ones in force in its HELLO answer. Lengths are bytes, times milliseconds.
const (
	MaxFrameBytes = 8 << 20 // header included
	MaxBodyBytes  = 4 << 20 // one message as stored

	MaxSendEntries  = 4096
	MaxAckEntries   = 1024 // ACK and CHANGE_INVISIBLE
	MaxPopMessages  = 256
	MaxPopBytes     = 1 << 20 // message records in one POP answer, always at least one message
	MaxPeekMessages = 256
	MaxFilterTags   = 16

	// MaxLookups is how many requests that read the log or long lists, as PEEK does, a connection may have unanswered.
	MaxLookups = 4

	MaxNameBytes = 127 // topics and groups
	// MaxWireNameBytes is the longest name that a body may carry: the dead-letter topic of the group with the
	// longest name.
	MaxWireNameBytes   = MaxNameBytes + len(DeadLetterPrefix)
	MaxFieldBytes      = 255 // tag, key, order key, unique key, consumer id, client info, reason
	MaxCheckpointBytes = 1 << 10
	NonceBytes         = 16

	MaxAwaitMs = 5 * 60 * 1000

	MinInvisibleMs     = 10
	DefaultInvisibleMs = 30 * 1000
	MaxInvisibleMs     = 6 * 60 * 60 * 1000

	MinSessionTimeoutMs = 1000
	MaxSessionTimeoutMs = 5 * 60 * 1000
	MinHeartbeatMs      = 50
	MinCloseGraceMs     = 100
	MaxCloseGraceMs     = MaxSessionTimeoutMs

	MinHoldMs = 60 * 1000

	DefaultUniqueKeyMs = 10 * 60 * 1000
	// DefaultUniqueJobMs replaces DefaultUniqueKeyMs on a topic whose keys are unique until started or ended.
	DefaultUniqueJobMs = 24 * 60 * 60 * 1000
	// MaxUniqueForMs is the longest time for which a topic remembers a unique key: 30 days.
	MaxUniqueForMs = 30 * 24 * 60 * 60 * 1000
	// MaxUniqueKeyMs is the longest unique key time that brokers without TopicRuleUniqueUntil accept.
	//
	// Deprecated: Use [MaxUniqueForMs].
	MaxUniqueKeyMs = 24 * 60 * 60 * 1000

	// MaxDelayMs is how far ahead a message may be delayed: 365 days.
	MaxDelayMs       = 365 * 24 * 60 * 60 * 1000
	MaxRecallEntries = 1024 // RECALL and RESCHEDULE
	MaxListDelayed   = 1024
	MaxListDead      = 1000 // rows of one page
	MaxListLeases    = 1000
	MaxListSessions  = 1000
	MaxListActions   = 1000
	MaxActionText    = 1 << 10 // each of the long texts of an action
	MaxDeadEntries   = 1000    // of one RETRY_DEAD or DROP_DEAD
	MaxAttempts      = 16      // that are kept of a message
	MaxProgressNotes = 1024    // of one PROGRESS

	MaxBackupBytes = 1 << 20 // of one READ_BACKUP

	MaxLoginBytes = 1 << 10 // one step of a log-in
	MaxRights     = 64      // of a user
	MinIterations = 4096    // of PBKDF2, see UserSecret
	MaxIterations = 1_000_000
	MinSaltBytes  = 8

	MaxInFlightPerQueue = 10_000 // leases of one group on one queue

	MaxPopSlot = 15
	// MaxPopSlotWide is the highest pop slot on a connection with FeatureSessionCredit.
	MaxPopSlotWide = 255
	// MaxSessionWaitingPops and MaxWaitingPops are how many pops of one session, and on one connection, may wait for
	// messages.
	MaxSessionWaitingPops = 256
	MaxWaitingPops        = 16_384
	// MaxPopSequence leaves room for a next one.
	MaxPopSequence = 1<<63 - 1

	MaxReclaimReceipts = 4096 // as many as a session may hold leases

	MaxQueuesPerTopic = 1024

	// ReceiptBytes is the length of every receipt this broker makes. Clients treat receipts as opaque.
	ReceiptBytes = 80
)
