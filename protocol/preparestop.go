package protocol

var _ Body = (*PrepareStopRequest)(nil)

// PrepareStopRequest has the broker give out no messages for a time, or give them out again. It has no answer body.
type PrepareStopRequest struct {
	ForMs uint32 // from when it is carried out; 0: messages are given out again
}

func (m *PrepareStopRequest) Append(dst []byte) []byte { return appendU32(dst, m.ForMs) }

func (m *PrepareStopRequest) Decode(b []byte) error {
	r := reader{b: b, body: "PREPARE_STOP request"}
	m.ForMs = r.u32("for ms")
	return r.done()
}
