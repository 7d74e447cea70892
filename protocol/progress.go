package protocol

var _ Body = (*ProgressRequest)(nil)

// ProgressRequest reports the progress of handlers, for operators to read. The broker keeps the newest note of each
// lease in memory, as long as it has room. The answer has no body.
type ProgressRequest struct {
	Session uint64
	Notes   []ProgressNote // 1 to MaxProgressNotes
}

// ProgressNote is a holder's note on its progress with one message.
type ProgressNote struct {
	Token  uint64
	Queue  uint16
	Offset uint64
	AgoMs  uint32 // age of the note
	Text   string
}

func (m *ProgressRequest) Append(dst []byte) []byte {
	dst = appendCount(appendU64(dst, m.Session), len(m.Notes))
	for i := range m.Notes {
		x := &m.Notes[i]
		dst = appendU64(appendU16(appendU64(dst, x.Token), x.Queue), x.Offset)
		dst = appendShort(appendU32(dst, x.AgoMs), x.Text)
	}
	return dst
}

func (m *ProgressRequest) Decode(b []byte) error {
	r := reader{b: b, body: "PROGRESS request"}
	m.Session = r.u64("session")
	m.Notes = resize(m.Notes, r.count("notes", 23, MaxProgressNotes))
	for i := range m.Notes {
		r.entry("notes", i)
		x := &m.Notes[i]
		x.Token = r.u64("token")
		x.Queue = r.u16("queue")
		x.Offset = r.u64("offset")
		x.AgoMs = r.u32("ago_ms")
		r.text("text", MaxFieldBytes, &x.Text)
	}
	return r.done()
}

// Validate checks bounds.
func (m *ProgressRequest) Validate() error {
	if len(m.Notes) == 0 {
		return invalid(MaxProgressNotes, "the request has no progress notes: it needs 1 to %d", MaxProgressNotes)
	}
	return nil
}
