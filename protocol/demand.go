package protocol

var _ Body = (*ShowDemandAnswer)(nil)

// ShowDemandAnswer reports the demand of a group, for autoscalers. The request is a NameRequest.
type ShowDemandAnswer struct {
	Handlers uint64 // how many handlers the group could keep busy now
}

func (m *ShowDemandAnswer) Append(dst []byte) []byte { return appendU64(dst, m.Handlers) }

func (m *ShowDemandAnswer) Decode(b []byte) error {
	r := reader{b: b, body: "SHOW_DEMAND answer"}
	m.Handlers = r.u64("handlers")
	return r.done()
}
