package protocol

var (
	_ Body = (*FindMessageRequest)(nil)
	_ Body = (*FindMessageAnswer)(nil)
)

// FindMessageRequest asks what became of one message: by its id, or by its unique key as long as the topic remembers
// that.
type FindMessageRequest struct {
	MessageID [16]byte // zeroes: by key
	Handle    uint64   // with MessageID: that SEND or RESCHEDULE gave for a delayed message; 0: it is not known
	Topic     string   // with UniqueKey
	UniqueKey []byte
}

// MessageState says where a message is.
type MessageState uint8

const (
	// MessageUnknown: there was no such message, or nothing is known of it any more.
	MessageUnknown MessageState = 0
	// MessageQueued: it has a place in its queue. What each group does with it is in Groups.
	MessageQueued MessageState = 1
	// MessageDelayed: it becomes visible later.
	MessageDelayed MessageState = 2
	// MessageTakenBack: it was delayed, and was recalled or purged before it was due. It never becomes visible.
	MessageTakenBack MessageState = 3
)

// GroupState says what a group does with a message.
type GroupState uint8

const (
	// GroupWaiting: a pop gets it, at once or when AvailableInMs are over.
	GroupWaiting GroupState = 1
	// GroupRunning: a consumer holds it.
	GroupRunning GroupState = 2
	// GroupSettled: it was acked, or the broker no longer knows how it ended. Ending tells these cases apart.
	GroupSettled GroupState = 3
	// GroupDropped: it ended without an ack, because it was cancelled, dropped, damaged, or deleted by retention.
	GroupDropped GroupState = 4
	// GroupSkipped: the group's tag filter leaves it out, or it lies before the start of the group.
	GroupSkipped GroupState = 5
	// GroupDead: it is a dead letter of the group.
	GroupDead GroupState = 6
)

// MessageInGroup is what one group does with a message.
type MessageInGroup struct {
	Group         string
	State         GroupState
	Attempt       uint32 // deliveries so far
	Failures      uint8
	Expiries      uint8
	SessionLosses uint8
	SinceMs       uint64 // since when it is RUNNING or SETTLED, or was given back, in ms before the answer; 0: not known
	LeftMs        uint64 // RUNNING: until its lease ends. WAITING: until a pop gets it
	Session       uint64 // RUNNING: that holds it
	ConsumerID    string // of that session
	PausedMs      uint64 // for how long the group still gets no messages; PauseForever; 0: it is not paused
	Progress      string // RUNNING: the newest note of its holder
	ProgressMs    uint64 // since it was made; 0: there is none
}

// FindMessageAnswer is what is known of a message. All but State is zero if it is UNKNOWN.
type FindMessageAnswer struct {
	State     MessageState
	MessageID [16]byte
	Topic     string
	Queue     uint16
	Offset    uint64 // QUEUED
	BornMs    uint64 // when it was stored, in ms since 1970
	DueMs     uint64 // DELAYED: when it becomes visible, in ms since 1970
	Handle    uint64 // DELAYED: names it to RECALL and RESCHEDULE, together with its id
	Groups    []MessageInGroup
	Endings   []Ending // one for each of Groups; only with FeatureEndings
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

// Validate wants either an id or a topic and a key.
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
	return appendEndings(dst, m.Endings)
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
	return r.done()
}
