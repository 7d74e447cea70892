package protocol

var (
	_ Body = (*ListActionsRequest)(nil)
	_ Body = (*ListActionsAnswer)(nil)
)

// ListActionsRequest lists who did what to topics, groups, sessions and messages of others, the newest first.
type ListActionsRequest struct {
	Group    string // empty: all
	Topic    string // empty: all
	WithinMs uint64 // only what was done within this time before now; 0: all
	From     uint64 // ListActionsAnswer.Next of the page before; 0: the newest
	Max      uint16 // 1 to MaxListActions
}

// LoggedAction is a request, or several alike that came soon after each other on one connection.
type LoggedAction struct {
	AtMs       uint64 // when it was answered, the last of several; in ms since 1970
	ForMs      uint64 // between the first and the last; 0: there was one
	Messages   uint64 // that were changed, or lost their holder
	Session    uint64 // 0: none
	Requests   uint32
	Status     Status // OK: done
	Action     string // like "lease release"
	Topic      string
	Group      string
	ConsumerID string // of the session, or of the message's holder
	Names      string // of the messages; the first ones, where there are many
	Details    string // what else was asked for, like "--queues 8"
	Error      string // why it was refused
	ClientInfo string // who did it, as the connection's HELLO says
	Address    string // of the connection
	User       string // who was logged in; empty: nobody, as the broker had no users
}

// ListActionsAnswer has a page of actions. Fewer than were asked for do not mean that it is the last one.
type ListActionsAnswer struct {
	Next    uint64 // where the next page begins; 0: this one is the last
	Damaged uint32 // entries that could not be read, and were passed over
	Rows    []LoggedAction
}

func (m *ListActionsRequest) Append(dst []byte) []byte {
	dst = appendShort(appendShort(dst, m.Group), m.Topic)
	return appendU16(appendU64(appendU64(dst, m.WithinMs), m.From), m.Max)
}

func (m *ListActionsRequest) Decode(b []byte) error {
	r := reader{b: b, body: "LIST_ACTIONS request"}
	r.text("group", MaxWireNameBytes, &m.Group)
	r.text("topic", MaxWireNameBytes, &m.Topic)
	m.WithinMs = r.u64("within_ms")
	m.From = r.u64("from")
	m.Max = r.u16("max")
	return r.done()
}

// Validate checks names and bounds. A name may be one that is gone.
func (m *ListActionsRequest) Validate() error {
	if m.Max == 0 || m.Max > MaxListActions {
		return invalid(MaxListActions, "a page of %d actions, 1 to %d are legal", m.Max, MaxListActions)
	}
	if m.Group != "" {
		if err := CheckExistingName("group", m.Group); err != nil {
			return err
		}
	}
	if m.Topic != "" {
		return CheckExistingName("topic", m.Topic)
	}
	return nil
}

// leastActionRow is the length of a row whose texts are empty.
const leastActionRow = 51

func (m *ListActionsAnswer) Append(dst []byte) []byte {
	dst = appendCount(appendU32(appendU64(dst, m.Next), m.Damaged), len(m.Rows))
	for i := range m.Rows {
		x := &m.Rows[i]
		dst = appendU64(appendU64(appendU64(appendU64(dst, x.AtMs), x.ForMs), x.Messages), x.Session)
		dst = appendU16(appendU32(dst, x.Requests), uint16(x.Status))
		for _, s := range [...]string{x.Action, x.Topic, x.Group, x.ConsumerID} {
			dst = appendText(dst, s)
		}
		for _, s := range [...]string{x.Names, x.Details, x.Error} {
			dst = appendMedium(dst, cut(s, MaxActionText))
		}
		dst = appendText(appendText(appendText(dst, x.ClientInfo), x.Address), x.User)
	}
	return dst
}

func (m *ListActionsAnswer) Decode(b []byte) error {
	r := reader{b: b, body: "LIST_ACTIONS answer"}
	m.Next = r.u64("next")
	m.Damaged = r.u32("damaged")
	m.Rows = resize(m.Rows, r.count("rows", leastActionRow, 0))
	for i := range m.Rows {
		r.entry("rows", i)
		x := &m.Rows[i]
		x.AtMs = r.u64("at_ms")
		x.ForMs = r.u64("for_ms")
		x.Messages = r.u64("messages")
		x.Session = r.u64("session")
		x.Requests = r.u32("requests")
		x.Status = Status(r.u16("status"))
		r.text("action", MaxFieldBytes, &x.Action)
		r.text("topic", MaxFieldBytes, &x.Topic)
		r.text("group", MaxFieldBytes, &x.Group)
		r.text("consumer_id", MaxFieldBytes, &x.ConsumerID)
		r.set(r.medium("names", MaxActionText), &x.Names)
		r.set(r.medium("details", MaxActionText), &x.Details)
		r.set(r.medium("error", MaxActionText), &x.Error)
		r.text("client_info", MaxFieldBytes, &x.ClientInfo)
		r.text("address", MaxFieldBytes, &x.Address)
		r.text("user", MaxFieldBytes, &x.User)
	}
	return r.done()
}
