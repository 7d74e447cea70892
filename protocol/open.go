package protocol

var (
	_ Body = (*ListOpenRequest)(nil)
	_ Body = (*ListOpenAnswer)(nil)
	_ Body = (*ChangeOpenRequest)(nil)
)

// ListOpenRequest lists the open messages of a group: those that are ready, blocked, leased, retrying or suspended.
type ListOpenRequest struct {
	Page     ListDeadRequest // the group, the topic and the paging, as in LIST_DEAD
	Retrying bool            // only messages that wait for their next attempt, even if their back-off has passed
	Before   uint64          // only messages that were sent before this ListOpenAnswer.Position; 0: all
	Tag      string          // only messages with this tag; empty: all
	OrderKey string          // only messages with this order key; empty: all
	// Suspended selects only suspended jobs, and asks for ListOpenAnswer.Awaited. It needs FeatureSteps.
	Suspended bool
}

// OpenMessage is a row of LIST_OPEN. Its DiedMs is the end of the last attempt.
type OpenMessage struct {
	DeadLetter
	LeftMs uint64 // remaining back-off; 0 if the message has none
}

// ListOpenAnswer has a page of open messages, all of one subscription. A short or empty page need not be the last.
type ListOpenAnswer struct {
	Position uint64 // the end of the log when the page was made
	Sub      uint32 // id of the subscription that the rows belong to
	More     bool
	Next     DeadMark // where the next page begins, if there is one
	Rows     []OpenMessage
	Tags     []string // the tag of each row; only with FeatureListedTags
	// Awaited has an entry for each row if the request has Suspended, and follows Tags. The row's DiedMs is then the time
	// of the suspension, and its LeftMs the time until the step's sleep or time-out ends, or 0.
	Awaited []AwaitedStep
}

// AwaitedStep is the step that a suspended job waits for.
type AwaitedStep struct {
	Kind StepKind
	Name string // empty if it cannot be read, or if the user may not look at the topic
}

// OpenChange says what CHANGE_OPEN does.
type OpenChange uint8

// The changes. RetryNow and CancelRetrying apply only to a message that still waits for its next attempt, with the
// token of its entry.
const (
	RetryNow       OpenChange = 1 // end the wait for the next attempt
	CancelRetrying OpenChange = 2
	CancelOpen     OpenChange = 3 // cancel in any open state, whatever the token is
)

// ChangeOpenRequest changes messages that LIST_OPEN has listed. The answer is a DeadAnswer with OK or STALE for each
// entry.
type ChangeOpenRequest struct {
	Change OpenChange
	// Sub is ListOpenAnswer.Sub. It keeps the offsets from naming other messages after the topic was created again.
	Sub      uint32
	Messages DeadRequest
}

func (m *ListOpenRequest) Append(dst []byte) []byte {
	dst = appendU64(appendBool(m.Page.Append(dst), m.Retrying), m.Before)
	if dst = appendShort(appendShort(dst, m.Tag), m.OrderKey); m.Suspended {
		dst = appendBool(dst, true)
	}
	return dst
}

func (m *ListOpenRequest) Decode(b []byte) error {
	r := reader{b: b, body: "LIST_OPEN request"}
	m.Page.read(&r)
	m.Retrying = r.bool("retrying")
	m.Before = r.u64("before")
	r.text("tag", MaxFieldBytes, &m.Tag)
	r.text("order_key", MaxFieldBytes, &m.OrderKey)
	if m.Suspended = false; len(r.b) > 0 {
		if m.Suspended = r.bool("suspended"); !m.Suspended {
			r.fail(Invalid, "suspended", 0, "is present but false")
		}
	}
	return r.done()
}

// Validate checks names and bounds.
func (m *ListOpenRequest) Validate() error {
	if n := max(len(m.Tag), len(m.OrderKey)); n > MaxFieldBytes {
		return invalid(MaxFieldBytes, "the tag or order key has %d bytes, but the limit is %d", n, MaxFieldBytes)
	}
	return m.Page.Validate()
}

func (m *ListOpenAnswer) Append(dst []byte) []byte {
	dst = appendBool(appendU32(appendU64(dst, m.Position), m.Sub), m.More)
	dst = appendCount(appendDeadMark(dst, &m.Next), len(m.Rows))
	for i := range m.Rows {
		dst = appendDeadLetter(appendU64(dst, m.Rows[i].LeftMs), &m.Rows[i].DeadLetter)
	}
	if dst = appendRowTags(dst, m.Tags); len(m.Tags) > 0 && len(m.Awaited) > 0 {
		dst = appendCount(dst, len(m.Awaited))
		for _, x := range m.Awaited {
			dst = appendShort(append(dst, byte(x.Kind)), x.Name)
		}
	}
	return dst
}

func (m *ListOpenAnswer) Decode(b []byte) error {
	r := reader{b: b, body: "LIST_OPEN answer"}
	m.Position = r.u64("position")
	m.Sub = r.u32("sub")
	m.More = r.bool("more")
	m.Next = r.deadMark()
	m.Rows = resize(m.Rows, r.count("rows", 8+minDeadRowBytes, 0))
	for i := range m.Rows {
		r.entry("rows", i)
		m.Rows[i].LeftMs = r.u64("left_ms")
		r.deadLetter(&m.Rows[i].DeadLetter)
	}
	r.rowTags(&m.Tags)
	if r.list, m.Awaited = "", m.Awaited[:0]; len(r.b) > 0 {
		const list = "awaited"
		if m.Awaited = resize(m.Awaited, r.count(list, 2, 0)); len(m.Awaited) == 0 {
			r.fail(Invalid, list, 0, "is present but empty")
		}
		for i := range m.Awaited {
			r.entry(list, i)
			m.Awaited[i].Kind = StepKind(r.u8("kind"))
			r.text("name", MaxFieldBytes, &m.Awaited[i].Name)
		}
	}
	return r.done()
}

func (m *ChangeOpenRequest) Append(dst []byte) []byte {
	return m.Messages.Append(appendU32(append(dst, byte(m.Change)), m.Sub))
}

func (m *ChangeOpenRequest) Decode(b []byte) error {
	r := reader{b: b, body: "CHANGE_OPEN request"}
	m.Change = OpenChange(r.u8("change"))
	m.Sub = r.u32("sub")
	m.Messages.read(&r)
	return r.done()
}

// Validate checks the change, the names and the number of entries.
func (m *ChangeOpenRequest) Validate() error {
	if m.Change < RetryNow || m.Change > CancelOpen {
		return invalid(uint64(CancelOpen), "unknown change %d: must be %d to %d", m.Change, RetryNow, CancelOpen)
	}
	return m.Messages.Validate()
}
