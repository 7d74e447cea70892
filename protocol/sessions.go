package protocol

var (
	_ Body = (*ListSessionsRequest)(nil)
	_ Body = (*ListSessionsAnswer)(nil)
	_ Body = (*FenceSessionRequest)(nil)
	_ Body = (*FenceSessionAnswer)(nil)
)

// ListSessionsRequest asks for a page of a group's live sessions, oldest first.
type ListSessionsRequest struct {
	Group string
	From  uint64 // ListSessionsAnswer.Next of the previous page; 0 for the first page
	Max   uint16 // 1 to MaxListSessions
}

// SessionStatus describes a live session.
type SessionStatus struct {
	Session    uint64
	AgeMs      uint64 // time since it registered; 0 if that was before the broker started
	SilentMs   uint64 // time since its last heartbeat or request
	OldestMs   uint64 // age of its oldest lease; 0 if it has none
	Acked      uint64 // messages that it has acked since it began or the broker started
	Leases     uint32
	ConsumerID string
	ClientInfo string
}

// ListSessionsAnswer is a page of sessions. A short page need not be the last.
type ListSessionsAnswer struct {
	Next    uint64 // start of the next page; 0 if this page is the last
	Rows    []SessionStatus
	Stalled []StalledSession // the sessions in Rows that are stalled; only with FeatureStalled
}

// FenceSessionRequest ends a session as a newer registration of its consumer id would.
type FenceSessionRequest struct {
	Group   string // if not empty, the session must belong to this group
	Session uint64
}

// FenceSessionAnswer describes the session that was ended.
type FenceSessionAnswer struct {
	Leases     uint32 // number of leases that it held
	Group      string
	ConsumerID string
}

func (m *ListSessionsRequest) Append(dst []byte) []byte {
	return appendU16(appendU64(appendShort(dst, m.Group), m.From), m.Max)
}

func (m *ListSessionsRequest) Decode(b []byte) error {
	r := reader{b: b, body: "LIST_SESSIONS request"}
	r.text("group", MaxWireNameBytes, &m.Group)
	m.From = r.u64("from")
	m.Max = r.u16("max")
	return r.done()
}

// Validate checks name and bounds.
func (m *ListSessionsRequest) Validate() error {
	if m.Max == 0 || m.Max > MaxListSessions {
		return invalid(MaxListSessions, "a page of %d sessions, 1 to %d are legal", m.Max, MaxListSessions)
	}
	return CheckExistingName("group", m.Group)
}

func (m *ListSessionsAnswer) Append(dst []byte) []byte {
	dst = appendCount(appendU64(dst, m.Next), len(m.Rows))
	for i := range m.Rows {
		x := &m.Rows[i]
		dst = appendU64(appendU64(appendU64(appendU64(dst, x.Session), x.AgeMs), x.SilentMs), x.OldestMs)
		dst = appendU32(appendU64(dst, x.Acked), x.Leases)
		dst = appendShort(appendShort(dst, x.ConsumerID), x.ClientInfo)
	}
	return appendStalled(dst, m.Stalled)
}

func (m *ListSessionsAnswer) Decode(b []byte) error {
	r := reader{b: b, body: "LIST_SESSIONS answer"}
	m.Next = r.u64("next")
	m.Rows = resize(m.Rows, r.count("rows", 46, 0))
	for i := range m.Rows {
		r.entry("rows", i)
		x := &m.Rows[i]
		x.Session = r.u64("session")
		x.AgeMs = r.u64("age_ms")
		x.SilentMs = r.u64("silent_ms")
		x.OldestMs = r.u64("oldest_ms")
		x.Acked = r.u64("acked")
		x.Leases = r.u32("leases")
		r.text("consumer_id", MaxFieldBytes, &x.ConsumerID)
		r.text("client_info", MaxFieldBytes, &x.ClientInfo)
	}
	r.stalled(&m.Stalled)
	return r.done()
}

func (m *FenceSessionRequest) Append(dst []byte) []byte {
	return appendU64(appendShort(dst, m.Group), m.Session)
}

func (m *FenceSessionRequest) Decode(b []byte) error {
	r := reader{b: b, body: "FENCE_SESSION request"}
	r.text("group", MaxWireNameBytes, &m.Group)
	m.Session = r.u64("session")
	return r.done()
}

// Validate checks the name.
func (m *FenceSessionRequest) Validate() error {
	if m.Group == "" {
		return nil
	}
	return CheckExistingName("group", m.Group)
}

func (m *FenceSessionAnswer) Append(dst []byte) []byte {
	return appendShort(appendShort(appendU32(dst, m.Leases), m.Group), m.ConsumerID)
}

func (m *FenceSessionAnswer) Decode(b []byte) error {
	r := reader{b: b, body: "FENCE_SESSION answer"}
	m.Leases = r.u32("leases")
	r.text("group", MaxWireNameBytes, &m.Group)
	r.text("consumer_id", MaxFieldBytes, &m.ConsumerID)
	return r.done()
}
