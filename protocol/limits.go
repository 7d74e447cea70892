package protocol

// The limits of the wire protocol. A broker's configuration may lower most of them, and its HELLO answer reports the
// frame and body limits in force. Lengths are in bytes, and times in milliseconds.
const (
	MaxFrameBytes = 8 << 20 // header included
	MaxBodyBytes  = 4 << 20 // one message as stored

	MaxSendEntries  = 4096
	MaxAckEntries   = 1024 // ACK and CHANGE_INVISIBLE
	MaxPopMessages  = 256
	MaxPopBytes     = 1 << 20 // records in one POP answer; the first message may exceed it
	MaxPeekMessages = 256
	MaxFilterTags   = 16

	// MaxLookups is the maximum number of unanswered lookups on a connection. A lookup is a request that reads the log
	// or a long list, such as PEEK; see Opcode.IsLookup.
	MaxLookups = 4
	// MaxJobLookups is a separate limit for the lookups of one job, with FeatureSignalValues. Applications make them for
	// every job, and their answers wait for a flush, so the limit decides how many of them share one.
	MaxJobLookups = 64

	MaxNameBytes = 127 // topics and groups
	// MaxWireNameBytes is the maximum length of a name in a body, which is that of the dead-letter topic of a group
	// with the longest name.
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

	// MaxDelayMs is how far ahead a message may be delayed: 365 days.
	MaxDelayMs       = 365 * 24 * 60 * 60 * 1000
	MaxRecallEntries = 1024 // RECALL and RESCHEDULE
	MaxListDelayed   = 1024
	MaxListDead      = 1000 // rows of one page
	MaxListLeases    = 1000
	MaxListSessions  = 1000
	MaxListActions   = 1000
	MaxActionText    = 1 << 10 // each of Names, Details and Error in a LoggedAction
	MaxDeadEntries   = 1000    // in one RETRY_DEAD or DROP_DEAD
	MaxAttempts      = 16      // attempts that are kept for a message
	MaxProgressNotes = 1024    // in one PROGRESS

	MaxBackupBytes = 1 << 20 // in one READ_BACKUP
	MaxFollowBytes = 4 << 20 // in one FOLLOW_LOG

	MaxLoginBytes = 1 << 10 // one step of a login
	MaxRights     = 64      // for one user
	MinIterations = 4096    // PBKDF2 iterations; see UserSecret
	MaxIterations = 1_000_000
	MinSaltBytes  = 8

	MaxInFlightPerQueue = 10_000 // leases of one group on one queue

	MaxPopSlot = 15
	// MaxPopSlotWide is the highest pop slot on a connection with FeatureSessionCredit.
	MaxPopSlotWide = 255
	// MaxSessionWaitingPops and MaxWaitingPops are the maximum numbers of pops that may wait for messages, per session
	// and per connection.
	MaxSessionWaitingPops = 256
	MaxWaitingPops        = 16_384
	// MaxPopSequence is the highest pop sequence. It is low enough that the next one cannot overflow.
	MaxPopSequence = 1<<63 - 1

	MaxReclaimReceipts = 4096 // the maximum number of leases of a session

	MaxQueuesPerTopic = 1024

	// ReceiptBytes is the length of every receipt this broker makes. Clients treat receipts as opaque.
	ReceiptBytes = 80
)
