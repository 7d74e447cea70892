package protocol

var _ Body = (*FailRequest)(nil)

const (
	// MaxTracebackBytes is the maximum length of a traceback.
	MaxTracebackBytes = 8 << 10
	// MaxFailEntries is the maximum number of entries in a FAIL.
	MaxFailEntries = 32
)

// FailRequest is a CHANGE_INVISIBLE with a traceback for each entry. Its answer is a ChangeInvisibleAnswer.
type FailRequest struct {
	ChangeInvisibleRequest
	// Tracebacks has one element for each entry. The broker ignores an empty one, and that of an entry whose cause is
	// neither CauseFailed nor CauseReject.
	Tracebacks []string
}

func (m *FailRequest) Append(dst []byte) []byte {
	dst = appendCount(m.ChangeInvisibleRequest.Append(dst), len(m.Tracebacks))
	for _, text := range m.Tracebacks {
		dst = appendMedium(dst, text)
	}
	return dst
}

func (m *FailRequest) Decode(b []byte) error {
	r := reader{b: b, body: "FAIL request"}
	m.read(&r, MaxFailEntries)
	r.list = ""
	m.Tracebacks = resize(m.Tracebacks, r.count("tracebacks", 2, MaxFailEntries))
	for i := range m.Tracebacks {
		r.entry("tracebacks", i)
		r.set(r.medium("traceback", MaxTracebackBytes), &m.Tracebacks[i])
	}
	return r.done()
}

// Validate checks the number of entries and of tracebacks.
func (m *FailRequest) Validate() error {
	if len(m.Tracebacks) != len(m.Entries) {
		return invalid(0, "a FAIL needs one traceback for each entry, but has %d for %d entries",
			len(m.Tracebacks), len(m.Entries))
	}
	return checkEntries(len(m.Entries), MaxFailEntries)
}
