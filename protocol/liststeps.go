package protocol

import "cmp"

var (
	_ Body = (*ListStepsRequest)(nil)
	_ Body = (*ListStepsAnswer)(nil)
)

// ListStepsRequest asks for a page of the steps of a job, in the order in which they were stored.
type ListStepsRequest struct {
	Group  string
	Topic  string
	Queue  uint16
	Offset uint64
	From   uint32 // ListStepsAnswer.Next of the previous page; 0 for the first
	// MaxValueBytes cuts each value to that length. MaxStepValueBytes returns all values whole.
	MaxValueBytes uint32
	Name          string // only the step with this name, its children and its signal; empty: all
	// Receipt, if not empty, has the request refused unless it is that of the job's current lease.
	Receipt []byte
}

// ListStepsAnswer is a page of steps. A job that has finished, or never had steps, has none.
type ListStepsAnswer struct {
	Full  bool   // as in StepAnswer
	Bytes uint64 // what counts for MaxJobStepBytes
	Next  uint32 // where the next page begins; 0 after the last
	Rows  []StepRow
}

// StepRow describes one step. If its record is damaged, it has the state StepLost and no name.
type StepRow struct {
	Kind    StepKind
	State   StepState
	Awaited bool // it is the latest step that the job has waited for
	Name    string
	Key     string // of a StepChild
	AddedMs uint64 // when it was stored, in ms since 1970
	// Ms is the StepEntry.Ms that added the step. For a child that is done, it is the time until its ack.
	Ms     uint64
	LeftMs uint64 // while it is open: the time until its sleep ends or its time-out passes; 0 if there is none

	// These fields describe the message of a StepSend or StepChild. Topic is empty if that topic was deleted.
	MessageID [16]byte
	Topic     string
	Queue     uint16
	Offset    uint64
	Ending    Ending // of a StepChild that is neither open nor timed out

	// HasValue says that Value is the value of a StepRun or StepSignal, or the result of a child. For a child that has
	// failed and for a lost step, Value is the reason as text.
	HasValue   bool
	ValueBytes uint32 // the length of the whole value
	Value      []byte
}

func (m *ListStepsRequest) Append(dst []byte) []byte {
	dst = appendU64(appendU16(appendShort(appendShort(dst, m.Group), m.Topic), m.Queue), m.Offset)
	return appendShort(appendShort(appendU32(appendU32(dst, m.From), m.MaxValueBytes), m.Name), m.Receipt)
}

func (m *ListStepsRequest) Decode(b []byte) error {
	r := reader{b: b, body: "LIST_STEPS request"}
	r.text("group", MaxWireNameBytes, &m.Group)
	r.text("topic", MaxWireNameBytes, &m.Topic)
	m.Queue = r.u16("queue")
	m.Offset = r.u64("offset")
	m.From = r.u32("from")
	m.MaxValueBytes = r.u32("max_value_bytes")
	r.text("name", MaxFieldBytes, &m.Name)
	m.Receipt = r.short("receipt")
	return r.done()
}

// Validate checks the names.
func (m *ListStepsRequest) Validate() error {
	if m.Name != "" {
		if err := CheckStepName(m.Name); err != nil {
			return err
		}
	}
	return cmp.Or(CheckExistingName("group", m.Group), CheckExistingName("topic", m.Topic))
}

func (m *ListStepsAnswer) Append(dst []byte) []byte {
	dst = appendCount(appendU32(appendU64(appendBool(dst, m.Full), m.Bytes), m.Next), len(m.Rows))
	for i := range m.Rows {
		x := &m.Rows[i]
		dst = appendShort(appendShort(appendBool(append(dst, byte(x.Kind), byte(x.State)), x.Awaited), x.Name), x.Key)
		dst = append(appendU64(appendU64(appendU64(dst, x.AddedMs), x.Ms), x.LeftMs), x.MessageID[:]...)
		dst = append(appendU64(appendU16(appendShort(dst, x.Topic), x.Queue), x.Offset), byte(x.Ending))
		dst = appendLong(appendU32(appendBool(dst, x.HasValue), x.ValueBytes), x.Value)
	}
	return dst
}

func (m *ListStepsAnswer) Decode(b []byte) error {
	r := reader{b: b, body: "LIST_STEPS answer"}
	m.Full = r.bool("full")
	m.Bytes = r.u64("bytes")
	m.Next = r.u32("next")
	m.Rows = resize(m.Rows, r.count("rows", 66, MaxStepEntries))
	for i := range m.Rows {
		r.entry("rows", i)
		x := &m.Rows[i]
		x.Kind = StepKind(r.u8("kind"))
		x.State = StepState(r.u8("state"))
		x.Awaited = r.bool("awaited")
		r.text("name", MaxFieldBytes, &x.Name)
		r.text("key", MaxFieldBytes, &x.Key)
		x.AddedMs = r.u64("added_ms")
		x.Ms = r.u64("ms")
		x.LeftMs = r.u64("left_ms")
		copy(x.MessageID[:], r.take("message_id", 16))
		r.text("topic", MaxWireNameBytes, &x.Topic)
		x.Queue = r.u16("queue")
		x.Offset = r.u64("offset")
		x.Ending = Ending(r.u8("ending"))
		x.HasValue = r.bool("has_value")
		x.ValueBytes = r.u32("value_bytes")
		x.Value = r.long("value")
	}
	return r.done()
}
