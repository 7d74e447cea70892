package protocol

var (
	_ Body = (*FindMessageRequest)(nil)
	_ Body = (*FindMessageAnswer)(nil)
)

// FindMessageRequest asks for the state of one message. It identifies the message by its id, or by its unique key while
// the topic remembers that key.
type FindMessageRequest struct {
	MessageID [16]byte // all zero to search by UniqueKey
	Handle    uint64   // with MessageID: the handle from SEND or RESCHEDULE of a delayed message; 0 if unknown
	Topic     string   // required with UniqueKey
	UniqueKey []byte
}

// MessageState says where a message is.
type MessageState uint8

const (
	// MessageUnknown: the message never existed, or the broker has forgotten it.
	MessageUnknown MessageState = 0
	// MessageQueued: the message has an offset in its queue. FindMessageAnswer.Groups has its state in each group.
	MessageQueued MessageState = 1
	// MessageDelayed: the message is not due yet.
	MessageDelayed MessageState = 2
	// MessageTakenBack: the message was recalled or purged while it was delayed, and will never be delivered.
	MessageTakenBack MessageState = 3
)

// GroupState is the state of a message in one group.
type GroupState uint8

const (
	// GroupWaiting: the message is ready or blocked, or it is retrying for another MessageInGroup.LeftMs.
	GroupWaiting GroupState = 1
	// GroupRunning: the message is leased.
	GroupRunning GroupState = 2
	// GroupSettled: it was acked, or the broker no longer knows how it ended. Ending tells these cases apart.
	GroupSettled GroupState = 3
	// GroupDropped: it ended without an ack, because it was cancelled, dropped, damaged, or deleted by retention.
	GroupDropped GroupState = 4
	// GroupSkipped: the group's tag filter excludes it, or it is older than the group's start position.
	GroupSkipped GroupState = 5
	// GroupDead: it is a dead letter of the group.
	GroupDead GroupState = 6
	// GroupSuspended: it waits for one of its steps, whose sleep or time-out ends after MessageInGroup.LeftMs, unless that
	// is 0. Without FeatureSteps, the state is GroupWaiting.
	GroupSuspended GroupState = 7
)

// MessageInGroup describes a message in one group.
type MessageInGroup struct {
	Group         string
	State         GroupState
	Attempt       uint32 // deliveries so far
	Failures      uint8
	Expiries      uint8
	SessionLosses uint8
	SinceMs       uint64 // time since it was leased, finished or requeued; 0 if unknown
	LeftMs        uint64 // GroupRunning: time until the lease ends. GroupWaiting: time until it is ready
	Session       uint64 // GroupRunning: the holder
	ConsumerID    string // consumer id of that session
	PausedMs      uint64 // remaining time of the group's pause, or PauseForever; 0 if it is not paused
	Progress      string // GroupRunning: the holder's newest progress note
	ProgressMs    uint64 // age of that note; 0 if there is none
}

// FindMessageAnswer describes a message. If State is MessageUnknown, all other fields are zero.
type FindMessageAnswer struct {
	State     MessageState
	MessageID [16]byte
	Topic     string
	Queue     uint16
	Offset    uint64 // only with MessageQueued
	BornMs    uint64 // when it was stored, in ms since 1970
	DueMs     uint64 // with MessageDelayed: the due time, in ms since 1970
	Handle    uint64 // with MessageDelayed: the handle for RECALL and RESCHEDULE
	Groups    []MessageInGroup
	Endings   []Ending // one for each of Groups; only with FeatureEndings
	// Counted says for each of Groups whether its attempts, failures, expiries and session losses are known. If not,
	// they are 0. It follows Endings, and needs FeatureHistories.
	Counted []bool
}

func (m *FindMessageRequest) Append(dst []byte) []byte {
	return appendShort(appendShort(appendU64(append(dst, m.MessageID[:]...), m.Handle), m.Topic), m.UniqueKey)
}

func (m *FindMessageRequest) Decode(b []byte) error {
	r := reader{b: b, body: "FIND_MESSAGE request"}
	m.read(&r)
	return r.done()
}

func (m *FindMessageRequest) read(r *reader) {
	copy(m.MessageID[:], r.take("message_id", 16))
	m.Handle = r.u64("handle")
	r.text("topic", MaxWireNameBytes, &m.Topic)
	m.UniqueKey = r.short("unique_key")
}

// Validate checks that the request has either an id, or a topic and a unique key.
func (m *FindMessageRequest) Validate() error {
	byID, byKey := m.MessageID != [16]byte{}, len(m.UniqueKey) > 0
	if byID == byKey || byID && m.Topic != "" || byKey && m.Handle != 0 {
		return invalid(0, "a message is found by its id, or by its topic and unique key")
	}
	if byKey {
		return CheckExistingName("topic", m.Topic)
	}
	return nil
}

func (m *FindMessageAnswer) Append(dst []byte) []byte {
	dst = append(append(dst, byte(m.State)), m.MessageID[:]...)
	dst = appendU64(appendU16(dst, m.Queue), m.Offset)
	dst = appendU64(appendU64(appendU64(dst, m.BornMs), m.DueMs), m.Handle)
	dst = appendCount(appendShort(dst, m.Topic), len(m.Groups))
	for i := range m.Groups {
		x := &m.Groups[i]
		dst = append(dst, byte(x.State), x.Failures, x.Expiries, x.SessionLosses)
		dst = appendU64(appendU32(dst, x.Attempt), x.SinceMs)
		dst = appendU64(appendU64(appendU64(dst, x.LeftMs), x.Session), x.PausedMs)
		dst = appendText(appendShort(dst, x.Group), x.ConsumerID)
		dst = appendShort(appendU64(dst, x.ProgressMs), x.Progress)
	}
	if dst = appendEndings(dst, m.Endings); len(m.Endings) > 0 && len(m.Counted) > 0 {
		dst = appendCount(dst, len(m.Counted))
		for _, known := range m.Counted {
			dst = appendBool(dst, known)
		}
	}
	return dst
}

func (m *FindMessageAnswer) Decode(b []byte) error {
	r := reader{b: b, body: "FIND_MESSAGE answer"}
	m.State = MessageState(r.u8("state"))
	copy(m.MessageID[:], r.take("message_id", 16))
	m.Queue = r.u16("queue")
	m.Offset = r.u64("offset")
	m.BornMs = r.u64("born_ms")
	m.DueMs = r.u64("due_ms")
	m.Handle = r.u64("handle")
	r.text("topic", MaxWireNameBytes, &m.Topic)
	m.Groups = resize(m.Groups, r.count("groups", 51, 0))
	for i := range m.Groups {
		r.entry("groups", i)
		x := &m.Groups[i]
		x.State = GroupState(r.u8("state"))
		x.Failures = r.u8("failures")
		x.Expiries = r.u8("expiries")
		x.SessionLosses = r.u8("session_losses")
		x.Attempt = r.u32("attempt")
		x.SinceMs = r.u64("since_ms")
		x.LeftMs = r.u64("left_ms")
		x.Session = r.u64("session")
		x.PausedMs = r.u64("paused_ms")
		r.text("group", MaxWireNameBytes, &x.Group)
		r.text("consumer_id", MaxFieldBytes, &x.ConsumerID)
		x.ProgressMs = r.u64("progress_ms")
		r.text("progress", MaxFieldBytes, &x.Progress)
	}
	r.endings(&m.Endings)
	if r.list, m.Counted = "", m.Counted[:0]; len(r.b) > 0 {
		if m.Counted = resize(m.Counted, r.count("counted", 1, 0)); len(m.Counted) == 0 {
			r.fail(Invalid, "counted", 0, "is present but empty")
		}
		for i := range m.Counted {
			r.entry("counted", i)
			m.Counted[i] = r.bool("known")
		}
	}
	return r.done()
}
