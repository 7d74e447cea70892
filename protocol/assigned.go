package protocol

import (
	"cmp"
	"encoding/binary"
)

// Requests of assigned groups (GroupRules.Assigned). Each queue belongs to one session at a time, which reads it with
// PULL and records its progress with COMMIT_OFFSET.

var _ Body = (*PullAnswer)(nil)

// JoinTopicRequest adds a session to those that share a topic's queues. Repeating it returns the session's current
// queues.
//
//wire:layout "JOIN_TOPIC request" Session StartTimeMs Start Topic:name FilterTags:max=MaxFilterTags,as=Tag
type JoinTopicRequest struct {
	Session     uint64
	StartTimeMs uint64
	Start       uint8 // where the group starts if it has not read the topic yet; as in PopRequest
	Topic       string
	FilterTags  []string // as in PopRequest
}

// OwnedQueue is a queue that belongs to a session.
//
//wire:layout Queue MoveMs Claim Offset
type OwnedQueue struct {
	Queue  uint16
	MoveMs uint32 // if not 0, the queue is being reassigned: finish, commit and give it up within this time
	Claim  uint64 // identifies this period of ownership; greater than any earlier claim on the queue
	Offset uint64 // the committed offset: the first message that the group has not finished
}

// JoinTopicAnswer lists the queues that the session owns.
//
//wire:layout "JOIN_TOPIC answer" GroupVersion Queues Members Own:max=MaxQueuesPerTopic
type JoinTopicAnswer struct {
	GroupVersion uint64
	Queues       uint16 // number of queues of the topic
	Members      uint32 // number of sessions of the group that share them
	Own          []OwnedQueue
}

// ClaimedQueue identifies one period of ownership of a queue.
//
//wire:layout Queue Claim
type ClaimedQueue struct {
	Queue uint16
	Claim uint64
}

// GiveUpQueuesRequest hands queues over to other sessions. The broker ignores queues that the session does not own
// under the given claim. The answer has no body.
//
//wire:layout "GIVE_UP_QUEUES request" Session Topic:name Queues:max=MaxQueuesPerTopic
type GiveUpQueuesRequest struct {
	Session uint64
	Topic   string
	Queues  []ClaimedQueue
}

// PullRequest reads a queue that the session owns.
//
//wire:layout "PULL request" Session Claim Offset MaxBytes AwaitMs Max Queue Topic:name Blocks:optional
type PullRequest struct {
	Session  uint64
	Claim    uint64
	Offset   uint64 // offset of the first message to read
	MaxBytes uint32 // limit on the total size of the records; 0 means MaxPopBytes
	AwaitMs  uint32 // how long to wait if no message is available
	Max      uint16 // limit on the number of messages, 1 to MaxPopMessages
	Queue    uint16
	Topic    string
	Blocks   bool // as in PopRequest
}

// PullAnswer contains log records. With the status EMPTY, it has no rows.
type PullAnswer struct {
	Next    uint64 // offset for the next pull; messages below it that have no row are filtered out or damaged
	End     uint64 // end offset of the queue
	Damaged uint32 // number of messages that were skipped because their records are damaged
	MoveMs  uint32 // if not 0, the queue is being reassigned and there are no rows; see OwnedQueue
	Rows    []RecordRange
	Records []byte
}

// QueueOffset says that the group has finished all messages of a queue below Offset.
//
//wire:layout Queue Claim Offset
type QueueOffset struct {
	Queue  uint16
	Claim  uint64
	Offset uint64
}

// CommitOffsetRequest commits offsets of queues that the session owns.
//
//wire:layout "COMMIT_OFFSET request" Session Topic:name Queues:max=MaxQueuesPerTopic
type CommitOffsetRequest struct {
	Session uint64
	Topic   string
	Queues  []QueueOffset
}

// CommitResult is the outcome for one queue.
//
//wire:layout Status Reason Offset
type CommitResult struct {
	Status Status // OK, NOT_OWNER, or INVALID if below the committed offset or past the end of the queue
	Reason Reason // with NOT_OWNER: MOVED or RESET
	Offset uint64 // the committed offset; the end of the queue if the request was past it
}

// CommitOffsetAnswer has a result for each queue, in order.
//
//wire:layout "COMMIT_OFFSET answer" Results:max=MaxQueuesPerTopic
type CommitOffsetAnswer struct {
	Results []CommitResult
}

// QueryOffsetRequest asks for a group's committed offsets in a topic, and for the owners of its queues.
//
//wire:layout "QUERY_OFFSET request" Group:name Topic:name
type QueryOffsetRequest struct {
	Group string
	Topic string
}

// QueueState is one queue of an assigned group.
//
//wire:layout Begin Committed End Session Claim MoveMs
type QueueState struct {
	Begin     uint64 // offset of the oldest stored message
	Committed uint64
	End       uint64
	Session   uint64 // the owner, or 0 if there is none
	Claim     uint64
	MoveMs    uint32 // time left for the owner to hand over the queue; 0 if it is not being reassigned
}

// QueueMember is one of the sessions that share the topic.
//
//wire:layout Session Queues ConsumerID ClientInfo:text
type QueueMember struct {
	Session    uint64
	Queues     uint16 // number of queues that it owns
	ConsumerID string
	ClientInfo string
}

// QueryOffsetAnswer lists the queues, sorted by number, and the members, sorted by session.
//
//wire:layout "QUERY_OFFSET answer" GroupVersion Queues:max=MaxQueuesPerTopic Members
type QueryOffsetAnswer struct {
	GroupVersion uint64
	Queues       []QueueState
	Members      []QueueMember
}

// QueuesChanged is pushed when a session's queues in a topic have changed. It goes to the session's connections that
// have FeatureAssigned. The client repeats JOIN_TOPIC to learn the new queues.
//
//wire:layout "QUEUES_CHANGED push" Session GroupVersion Topic:name
type QueuesChanged struct {
	Session      uint64
	GroupVersion uint64
	Topic        string
}

// PrefetchRevoked is pushed to connections with FeaturePrefetchRevoked when the session must not start the messages
// that it has pulled. The session keeps its claim, and pulls again from the first message that it has not finished.
//
//wire:layout "PREFETCH_REVOKED push" Session Queue Topic:name
type PrefetchRevoked struct {
	Session uint64
	Queue   uint16 // or AllQueues
	Topic   string
}

// AllQueues in PrefetchRevoked stands for every queue of the topic that the session owns.
const AllQueues uint16 = 1<<16 - 1

// Validate checks names and bounds.
func (m *JoinTopicRequest) Validate() error {
	return (&PopRequest{Session: m.Session, Topic: m.Topic, FilterTags: m.FilterTags, Start: m.Start, StartTimeMs: m.StartTimeMs, Max: 1}).Validate()
}

// Validate checks names and bounds.
func (m *GiveUpQueuesRequest) Validate() error {
	return cmp.Or(checkEntries(len(m.Queues), MaxQueuesPerTopic), CheckExistingName("topic", m.Topic))
}

// Validate checks names and bounds.
func (m *PullRequest) Validate() error {
	return (&PopRequest{Session: m.Session, Topic: m.Topic, Max: m.Max, MaxBytes: m.MaxBytes, AwaitMs: m.AwaitMs}).Validate()
}

// PullAnswerHeadBytes returns the number of bytes before the records in a PULL answer with that many rows.
func PullAnswerHeadBytes(rows int) int { return 8 + 8 + 4 + 4 + 4 + rows*RecordRangeBytes + 4 }

// PutPullAnswerHead writes everything in m except the records to b, which must be PullAnswerHeadBytes long. recordBytes
// is the total length of the records that will follow.
func PutPullAnswerHead(b []byte, m *PullAnswer, recordBytes uint32) {
	le := binary.LittleEndian
	le.PutUint64(b, m.Next)
	le.PutUint64(b[8:], m.End)
	le.PutUint32(b[16:], m.Damaged)
	le.PutUint32(b[20:], m.MoveMs)
	le.PutUint32(b[24:], uint32(len(m.Rows)))
	at := 28
	for _, row := range m.Rows {
		le.PutUint32(b[at:], row.Offset)
		le.PutUint32(b[at+4:], row.Length)
		at += RecordRangeBytes
	}
	le.PutUint32(b[at:], recordBytes)
}

func (m *PullAnswer) Append(dst []byte) []byte {
	dst, body := extend(dst, PullAnswerHeadBytes(len(m.Rows)))
	PutPullAnswerHead(body, m, uint32(len(m.Records)))
	return append(dst, m.Records...)
}

func (m *PullAnswer) Decode(b []byte) error {
	r := reader{b: b, body: "PULL answer"}
	m.Next = r.u64("next")
	m.End = r.u64("end")
	m.Damaged = r.u32("damaged")
	m.MoveMs = r.u32("move ms")
	m.Rows, m.Records = r.records(m.Rows, MaxPopMessages)
	return r.done()
}

// Record returns the log record of row i.
func (m *PullAnswer) Record(i int) []byte {
	row := m.Rows[i]
	return m.Records[row.Offset:][:row.Length:row.Length]
}

// Validate checks names and bounds.
func (m *CommitOffsetRequest) Validate() error {
	return cmp.Or(checkEntries(len(m.Queues), MaxQueuesPerTopic), CheckExistingName("topic", m.Topic))
}

// Validate checks the names.
func (m *QueryOffsetRequest) Validate() error {
	return cmp.Or(CheckExistingName("group", m.Group), CheckExistingName("topic", m.Topic))
}
