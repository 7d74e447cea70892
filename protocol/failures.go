package protocol

var _ Body = (*ListFailuresAnswer)(nil)

// GroupFailures counts the failed attempts of a group: those that a handler failed or rejected, whose lease expired,
// whose session was lost, or that were taken from a stalled consumer.
type GroupFailures struct {
	Total      uint64 // since the broker started
	LastMinute uint64
	Name       string
}

// ListFailuresAnswer has the groups with failed attempts, sorted by name. The request is empty.
type ListFailuresAnswer struct {
	Groups []GroupFailures
}

func (m *ListFailuresAnswer) Append(dst []byte) []byte {
	dst = appendCount(dst, len(m.Groups))
	for _, g := range m.Groups {
		dst = appendShort(appendU64(appendU64(dst, g.Total), g.LastMinute), g.Name)
	}
	return dst
}

func (m *ListFailuresAnswer) Decode(b []byte) error {
	r := reader{b: b, body: "LIST_FAILURES answer"}
	m.Groups = resize(m.Groups, r.count("groups", 17, 0))
	for i := range m.Groups {
		r.entry("groups", i)
		g := &m.Groups[i]
		g.Total = r.u64("total")
		g.LastMinute = r.u64("last minute")
		r.text("name", MaxWireNameBytes, &g.Name)
	}
	return r.done()
}
