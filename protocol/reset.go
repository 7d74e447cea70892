package protocol

var (
	_ Body = (*ResetGroupRequest)(nil)
	_ Body = (*ResetGroupAnswer)(nil)
)

// ResetTo says what ResetGroupRequest.At means.
type ResetTo uint8

const (
	ResetToEarliest ResetTo = iota // the first message that the queue still has
	ResetToLatest                  // behind the newest message
	ResetToTime                    // the first message that was stored at At, ms since 1970, or later
	ResetToOffset                  // the message at offset At
)

// ResetGroupRequest has a group go on elsewhere on queues of one topic. What the group knew of their messages is void:
// leases, waits and counts. Dead letters stay, unless DropDead is set.
type ResetGroupRequest struct {
	Group    string
	Topic    string
	Queues   []uint16 // none: all
	To       ResetTo
	At       uint64
	DropDead bool
	DryRun   bool // only tell what would happen
}

// ResetQueue is what a reset does on one queue. Messages that a tag filter leaves out are counted, too.
type ResetQueue struct {
	Queue  uint16
	Before uint64 // the next offset that was never given out, before
	Next   uint64 // the same behind the reset
	Again  uint64 // messages that the group has settled, passed or holds, and comes to again
	Passed uint64 // messages that the group has not settled, and does not get
	Leased uint64 // leases that are void
	Dead   uint64 // dead letters that are forgotten
}

// ResetGroupAnswer has a row for each queue that was named.
type ResetGroupAnswer struct {
	Rows []ResetQueue
}

func (m *ResetGroupRequest) Append(dst []byte) []byte {
	dst = appendCount(appendShort(appendShort(dst, m.Group), m.Topic), len(m.Queues))
	for _, q := range m.Queues {
		dst = appendU16(dst, q)
	}
	return appendBool(appendBool(appendU64(append(dst, byte(m.To)), m.At), m.DropDead), m.DryRun)
}

func (m *ResetGroupRequest) Decode(b []byte) error {
	r := reader{b: b, body: "RESET_GROUP request"}
	r.text("group", MaxWireNameBytes, &m.Group)
	r.text("topic", MaxWireNameBytes, &m.Topic)
	m.Queues = resize(m.Queues, r.count("queues", 2, MaxQueuesPerTopic))
	for i := range m.Queues {
		r.entry("queues", i)
		m.Queues[i] = r.u16("queue")
	}
	r.list = ""
	m.To = ResetTo(r.u8("to"))
	m.At = r.u64("at")
	m.DropDead = r.bool("drop_dead")
	m.DryRun = r.bool("dry_run")
	return r.done()
}

// Validate checks what needs no state. Queues are in their order, each once.
func (m *ResetGroupRequest) Validate() error {
	for i, q := range m.Queues {
		if i > 0 && q <= m.Queues[i-1] {
			return invalid(uint64(q), "queue %d is named behind queue %d", q, m.Queues[i-1])
		}
	}
	switch {
	case m.To > ResetToOffset:
		return invalid(uint64(ResetToOffset), "a reset to %d, 0 to %d are legal", m.To, ResetToOffset)
	case m.To < ResetToTime && m.At != 0:
		return invalid(0, "a reset to the first or the newest message, and to %d", m.At)
	case m.To == ResetToTime && (m.At == 0 || m.At > MaxMomentMs):
		return invalid(MaxMomentMs, "%d is no time in ms since 1970", m.At)
	}
	if err := CheckExistingName("group", m.Group); err != nil {
		return err
	}
	return CheckExistingName("topic", m.Topic)
}

func (m *ResetGroupAnswer) Append(dst []byte) []byte {
	dst = appendCount(dst, len(m.Rows))
	for i := range m.Rows {
		x := &m.Rows[i]
		dst = appendU64(appendU64(appendU16(dst, x.Queue), x.Before), x.Next)
		dst = appendU64(appendU64(appendU64(appendU64(dst, x.Again), x.Passed), x.Leased), x.Dead)
	}
	return dst
}

func (m *ResetGroupAnswer) Decode(b []byte) error {
	r := reader{b: b, body: "RESET_GROUP answer"}
	m.Rows = resize(m.Rows, r.count("rows", 50, 0))
	for i := range m.Rows {
		r.entry("rows", i)
		x := &m.Rows[i]
		x.Queue = r.u16("queue")
		x.Before = r.u64("before")
		x.Next = r.u64("next")
		x.Again = r.u64("again")
		x.Passed = r.u64("passed")
		x.Leased = r.u64("leased")
		x.Dead = r.u64("dead")
	}
	return r.done()
}
