package protocol

var _ Body = (*PrepareStopRequest)(nil)

// PrepareStopRequest suspends all deliveries for a time, or resumes them. The answer has no body.
type PrepareStopRequest struct {
	ForMs uint32 // counted from when the broker executes the request; 0 resumes deliveries
}

func (m *PrepareStopRequest) Append(dst []byte) []byte { return appendU32(dst, m.ForMs) }

func (m *PrepareStopRequest) Decode(b []byte) error {
	r := reader{b: b, body: "PREPARE_STOP request"}
	m.ForMs = r.u32("for ms")
	return r.done()
}
