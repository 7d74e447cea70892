package protocol

import "cmp"

// ListBacklogRequest asks for a page of the backlogs of groups.
//
//wire:layout "LIST_BACKLOG request" From Topic:name Group:name
type ListBacklogRequest struct {
	From  uint64 // Next of the previous page; 0 for the first page
	Topic string // empty for all topics
	Group string // empty for all groups
}

// Backlog counts the unfinished messages of one group in one topic that it reads.
//
//wire:layout Ready Leased Waiting Open Delayed Filtered KeptLog PausedMs Dead OldestMs Settled Sent ForKeys HeldKeys
//wire:layout Assigned Topic:name Group:name KeptWhy:text
type Backlog struct {
	Topic    string
	Group    string // empty if no group that the user may see reads the topic
	Ready    uint64 // messages that a pop can get now
	Leased   uint64
	Waiting  uint64 // requeued messages: the retrying and the suspended ones, and those in Ready that were delivered before
	Open     uint64 // messages that are ready, blocked, leased, retrying or suspended, each counted once
	Delayed  uint64 // delayed messages of the topic
	Filtered bool   // the group has a tag filter, so Ready, Open and Delayed include messages that it will skip
	// KeptLog is not 0 if these messages prevent retention from deleting log that is old enough. It is then the number
	// of bytes from that position to the end of the log.
	KeptLog  uint64
	KeptWhy  string // the reason for KeptLog, as text for the operator; empty if KeptLog is 0
	PausedMs uint64 // remaining time of the group's pause, or PauseForever; 0 if it is not paused
	Dead     uint64 // dead letters of the group
	OldestMs uint64 // how long the oldest ready message has been visible; 0 if there is none
	Settled  uint64 // messages finished since the group subscribed or the topic was purged
	Sent     uint64 // messages ever sent to the topic, as in TopicInfo
	ForKeys  uint64 // messages blocked by their order key; not included in Ready
	HeldKeys uint64 // order keys that have blocked messages
	Assigned bool   // the group is an assigned group (GroupRules.Assigned)
}

// Holdup says what keeps the ready messages of a row from starting, as far as the row itself does not show it.
//
//wire:layout Row Suspects Isolated AtRate AtMaxInFlight
type Holdup struct {
	Row           uint32 // index into ListBacklogAnswer.Rows
	Suspects      uint32 // ready messages that must each run alone in a session
	Isolated      uint32 // sessions of the group that run a suspect, of any topic, and so get nothing else
	AtRate        bool   // the group has used up its rate
	AtMaxInFlight bool   // a queue with ready messages has as many leases as the group allows
}

// GroupPlaceholder stands for the name of the group in HoldupReason.Text and WaitAnswer.HoldupText.
const GroupPlaceholder = "{group}"

// HoldupReason is one reason why the ready or blocked messages of a row do not start.
//
//wire:layout Cause Name:text Text:text
type HoldupReason struct {
	Cause string // an identifier, such as "drain"; later brokers may send new ones
	Name  string // a few words that follow "held up by"
	Text  string // an explanation, with a remedy
}

// RowReason says that a reason holds up a row.
//
//wire:layout Row Reason
type RowReason struct {
	Row    uint32 // index into ListBacklogAnswer.Rows
	Reason uint8  // index into ListBacklogAnswer.Reasons
}

// SuspendedCount is the number of suspended jobs of a row.
//
//wire:layout Row Jobs
type SuspendedCount struct {
	Row  uint32 // index into ListBacklogAnswer.Rows
	Jobs uint64
}

// ListBacklogAnswer is one page. An empty page need not be the last.
//
//wire:layout "LIST_BACKLOG answer" Next Rows Holdups:placeholder Suspended:placeholder MemoryHolds:placeholder
//wire:layout DiskHolds:placeholder Reasons:placeholder HeldUp:placeholder Expiring:optional
type ListBacklogAnswer struct {
	Next uint64 // From for the next page; 0 if this page is the last
	Rows []Backlog
	// Holdups has an entry for each row that is held up; only with FeatureHoldups.
	Holdups []Holdup
	// Suspended has an entry for each row with suspended jobs; only with FeatureSteps.
	Suspended []SuspendedCount
	// MemoryHolds has the index of each row that gets no first deliveries, because its retrying jobs fill their share of
	// the broker's memory; only with FeatureMemoryHold.
	MemoryHolds []uint32
	// DiskHolds has the index of each row that gets few jobs or none, because the disk is nearly full;
	// only with FeatureDiskHold.
	DiskHolds []uint32
	// Reasons describes each reason that HeldUp refers to; only with FeatureHoldupReasons.
	Reasons []HoldupReason
	// HeldUp has an entry for each reason of each row, the most decisive reason first; only with FeatureHoldupReasons.
	HeldUp []RowReason
	// Expiring has the index of each row of a topic that has no group and does not keep its messages for one; only with
	// FeatureExpiringTopics.
	Expiring []uint32
}

func (m *ListBacklogRequest) Validate() error {
	return cmp.Or(checkOptionalName("topic", m.Topic), checkOptionalName("group", m.Group))
}
