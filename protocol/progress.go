package protocol

var _ Body = (*ProgressRequest)(nil)

// ProgressRequest tells how far the work on messages is, for people. The broker keeps the newest note of a lease in its
// memory, for as long as there is room. The answer is empty.
type ProgressRequest struct {
	Session uint64
	Notes   []ProgressNote // 1 to MaxProgressNotes
}

// ProgressNote is what the holder of a message says of its work on it.
type ProgressNote struct {
	Token  uint64
	Queue  uint16
	Offset uint64
	AgoMs  uint32 // since it was said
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
		return invalid(MaxProgressNotes, "no note of progress, 1 to %d are legal", MaxProgressNotes)
	}
	return nil
}
