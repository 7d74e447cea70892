package protocol

var (
	_ Body = (*ListBacklogRequest)(nil)
	_ Body = (*ListBacklogAnswer)(nil)
)

// ListBacklogRequest asks what groups have still to do. The answer comes in pages.
type ListBacklogRequest struct {
	From  uint64 // 0: the first page; else Next of the page before
	Topic string // empty: all
	Group string // empty: all
}

// Backlog is what one group has still to do on one topic that it reads.
type Backlog struct {
	Topic    string
	Group    string // empty: no group that the user may see reads the topic
	Ready    uint64 // visible and not leased: a pop gets them
	Leased   uint64
	Waiting  uint64 // given back or expired, and not leased again; Ready has those whose wait is over, too
	Open     uint64 // everything visible or taken that is not settled, each message once
	Delayed  uint64 // messages of the topic that become visible later
	Filtered bool   // the group reads with a tag filter: Ready, Open and Delayed count messages that it will skip
	KeptLog  uint64 // bytes of log that are old enough to go, from there to the end, and stay for these messages; 0: none
	KeptWhy  string // why, for people; empty with a KeptLog of 0
	PausedMs uint64 // for how long the group still gets no messages; PauseForever; 0: it is not paused
	Dead     uint64 // dead letters of the group
	OldestMs uint64 // for how long the oldest message that a pop gets now has been visible; 0: there is none
	Settled  uint64 // messages that the group has settled since it began with the topic, or since the topic was purged
	Sent     uint64 // messages ever sent to the topic, as in TopicInfo
	ForKeys  uint64 // messages that wait until their order key has room: not among Ready
	HeldKeys uint64 // order keys that have such messages
	Assigned bool   // the queues of the group are assigned (GroupRules.Assigned)
}

// ListBacklogAnswer is one page. A page may be empty and not the last one.
type ListBacklogAnswer struct {
	Next uint64 // From of the next page; 0: this is the last one
	Rows []Backlog
}

func (m *ListBacklogRequest) Append(dst []byte) []byte {
	return appendShort(appendShort(appendU64(dst, m.From), m.Topic), m.Group)
}

func (m *ListBacklogRequest) Decode(b []byte) error {
	r := reader{b: b, body: "LIST_BACKLOG request"}
	m.From = r.u64("from")
	r.text("topic", MaxWireNameBytes, &m.Topic)
	r.text("group", MaxWireNameBytes, &m.Group)
	return r.done()
}

func (m *ListBacklogRequest) Validate() error {
	if m.Topic != "" {
		if err := CheckExistingName("topic", m.Topic); err != nil {
			return err
		}
	}
	if m.Group != "" {
		return CheckName("group", m.Group)
	}
	return nil
}

func (m *ListBacklogAnswer) Append(dst []byte) []byte {
	dst = appendCount(appendU64(dst, m.Next), len(m.Rows))
	for i := range m.Rows {
		x := &m.Rows[i]
		dst = appendU64(dst, x.Ready)
		dst = appendU64(dst, x.Leased)
		dst = appendU64(dst, x.Waiting)
		dst = appendU64(dst, x.Open)
		dst = appendU64(dst, x.Delayed)
		dst = appendBool(dst, x.Filtered)
		dst = appendU64(dst, x.KeptLog)
		dst = appendU64(dst, x.PausedMs)
		dst = appendU64(dst, x.Dead)
		dst = appendU64(dst, x.OldestMs)
		dst = appendU64(dst, x.Settled)
		dst = appendU64(dst, x.Sent)
		dst = appendU64(dst, x.ForKeys)
		dst = appendU64(dst, x.HeldKeys)
		dst = appendBool(dst, x.Assigned)
		dst = appendShort(dst, x.Topic)
		dst = appendShort(dst, x.Group)
		dst = appendText(dst, x.KeptWhy)
	}
	return dst
}

func (m *ListBacklogAnswer) Decode(b []byte) error {
	r := reader{b: b, body: "LIST_BACKLOG answer"}
	m.Next = r.u64("next")
	m.Rows = resize(m.Rows, r.count("rows", 109, 0))
	for i := range m.Rows {
		r.entry("rows", i)
		x := &m.Rows[i]
		x.Ready = r.u64("ready")
		x.Leased = r.u64("leased")
		x.Waiting = r.u64("waiting")
		x.Open = r.u64("open")
		x.Delayed = r.u64("delayed")
		x.Filtered = r.bool("filtered")
		x.KeptLog = r.u64("kept log")
		x.PausedMs = r.u64("paused ms")
		x.Dead = r.u64("dead")
		x.OldestMs = r.u64("oldest ms")
		x.Settled = r.u64("settled")
		x.Sent = r.u64("sent")
		x.ForKeys = r.u64("for keys")
		x.HeldKeys = r.u64("held keys")
		x.Assigned = r.bool("assigned")
		r.text("topic", MaxWireNameBytes, &x.Topic)
		r.text("group", MaxWireNameBytes, &x.Group)
		r.text("kept why", MaxFieldBytes, &x.KeptWhy)
	}
	return r.done()
}
