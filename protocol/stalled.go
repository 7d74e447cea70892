package protocol

var _ Body = (*ListStalledAnswer)(nil)

// StalledSession is a session that holds messages, finishes none and tells of no progress.
type StalledSession struct {
	Session uint64
	ForMs   uint64
}

// StalledGroup is a group that has such sessions.
type StalledGroup struct {
	Sessions uint32
	Name     string
}

// ListStalledAnswer has the groups with stalled sessions, sorted by name. The request is empty.
type ListStalledAnswer struct {
	Groups []StalledGroup
}

func (m *ListStalledAnswer) Append(dst []byte) []byte {
	dst = appendCount(dst, len(m.Groups))
	for i := range m.Groups {
		dst = appendShort(appendU32(dst, m.Groups[i].Sessions), m.Groups[i].Name)
	}
	return dst
}

func (m *ListStalledAnswer) Decode(b []byte) error {
	r := reader{b: b, body: "LIST_STALLED answer"}
	m.Groups = resize(m.Groups, r.count("groups", 5, 0))
	for i := range m.Groups {
		r.entry("groups", i)
		m.Groups[i].Sessions = r.u32("sessions")
		r.text("name", MaxWireNameBytes, &m.Groups[i].Name)
	}
	return r.done()
}

// appendStalled adds the list at the end of an answer; without any there is none.
func appendStalled(dst []byte, list []StalledSession) []byte {
	if len(list) == 0 {
		return dst
	}
	dst = appendCount(dst, len(list))
	for i := range list {
		dst = appendU64(appendU64(dst, list[i].Session), list[i].ForMs)
	}
	return dst
}

func (r *reader) stalled(to *[]StalledSession) {
	r.list = ""
	if *to = (*to)[:0]; len(r.b) == 0 {
		return
	}
	const list = "stalled"
	n := r.count(list, 16, 0)
	if n == 0 {
		r.fail(Invalid, list, 0, "is there and empty")
	}
	*to = resize(*to, n)
	for i := range *to {
		r.entry(list, i)
		(*to)[i] = StalledSession{Session: r.u64("session"), ForMs: r.u64("for ms")}
	}
}
