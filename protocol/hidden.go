package protocol

var _ Body = (*ListHiddenAnswer)(nil)

// HiddenGroups is the number of groups that read a topic and that the user has no right to see.
type HiddenGroups struct {
	Groups uint32
	Topic  string
}

// ListHiddenAnswer lists the topics that have hidden groups, sorted by name. The request is empty.
type ListHiddenAnswer struct {
	Topics []HiddenGroups
}

// Append appends the encoded body to dst.
func (m *ListHiddenAnswer) Append(dst []byte) []byte {
	dst = appendCount(dst, len(m.Topics))
	for i := range m.Topics {
		dst = appendShort(appendU32(dst, m.Topics[i].Groups), m.Topics[i].Topic)
	}
	return dst
}

// Decode decodes the body, and returns an error if it is malformed.
func (m *ListHiddenAnswer) Decode(b []byte) error {
	r := reader{b: b, body: "LIST_HIDDEN answer"}
	m.Topics = resize(m.Topics, r.count("topics", 5, 0))
	for i := range m.Topics {
		r.entry("topics", i)
		m.Topics[i].Groups = r.u32("groups")
		r.text("topic", MaxWireNameBytes, &m.Topics[i].Topic)
	}
	return r.done()
}
