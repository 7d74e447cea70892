package protocol

var (
	_ Body = (*PeekDelayedRequest)(nil)
	_ Body = (*PeekDelayedAnswer)(nil)
)

// PeekDelayedRequest reads a message that is still delayed.
type PeekDelayedRequest struct {
	Handle    uint64
	MessageID [16]byte
	Topic     string
}

func (m *PeekDelayedRequest) Append(dst []byte) []byte {
	return appendShort(appendDelayRef(dst, m.Handle, &m.MessageID), m.Topic)
}

func (m *PeekDelayedRequest) Decode(b []byte) error {
	r := reader{b: b, body: "PEEK_DELAYED request"}
	r.delayRef(&m.Handle, &m.MessageID)
	r.text("topic", MaxWireNameBytes, &m.Topic)
	return r.done()
}

func (m *PeekDelayedRequest) Validate() error { return CheckExistingName("topic", m.Topic) }

// PeekDelayedAnswer has the record that consumers will get, except that its offset is 0.
type PeekDelayedAnswer struct {
	Record []byte
}

func (m *PeekDelayedAnswer) Append(dst []byte) []byte { return appendLong(dst, m.Record) }

func (m *PeekDelayedAnswer) Decode(b []byte) error {
	r := reader{b: b, body: "PEEK_DELAYED answer"}
	m.Record = r.long("record")
	return r.done()
}
