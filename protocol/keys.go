package protocol

var (
	_ Body = (*SetKeyLimitRequest)(nil)
	_ Body = (*ListKeysAnswer)(nil)
	_ Body = (*GroupByKey)(nil)
)

// KeyUse says whether a group does something by order key.
type KeyUse uint8

const (
	KeysNotTold KeyUse = 0 // the answer does not tell (FeatureByKey)
	KeysUnused  KeyUse = 1
	KeysUsed    KeyUse = 2
)

// SetKeyLimitRequest gives one order key of a group limits of its own, which count instead of those of the group. It has no
// answer body.
type SetKeyLimitRequest struct {
	Delete    bool   // the limits of the group count again; the next two are zero
	Running   uint32 // most messages that run at once; 0: the key is paused, UnlimitedPerKey: no limit
	PerSecond uint32 // most that start in a second; UnlimitedPerKey: no limit
	Group     string
	Key       string
}

// MaxKeyRate is the most messages that a limit of a second may allow, beside UnlimitedPerKey.
const MaxKeyRate = 100_000

// KeyRow is an order key of a group that has limits of its own, or messages that wait for it.
type KeyRow struct {
	Running    uint32 // messages that run
	Waiting    uint64 // messages that wait for it
	Own        bool   // it has limits of its own
	MostAtOnce uint32 // of them, or of the group: most messages that run at once; UnlimitedPerKey: no limit
	PerSecond  uint32 // most that start in a second; UnlimitedPerKey: no limit
	Key        string
}

// ListKeysAnswer has the keys of a group that have limits of their own, and of the others those for which most messages
// wait, MaxListedKeys at most; those with most waiting messages at the beginning, as many as fit a frame.
type ListKeysAnswer struct {
	Rows []KeyRow
}

// MaxListedKeys is how many keys without limits of their own LIST_KEYS tells.
const MaxListedKeys = 100

// GroupByKey is pushed to connections with FeatureGroupByKey when a session pops whose group has got order, or limits,
// by key since the session began: what waits in its client holds its key.
type GroupByKey struct {
	Session uint64
}

func (m *GroupByKey) Append(dst []byte) []byte { return appendU64(dst, m.Session) }

func (m *GroupByKey) Decode(b []byte) error {
	r := reader{b: b, body: "GROUP_BY_KEY push"}
	m.Session = r.u64("session")
	return r.done()
}

func (m *SetKeyLimitRequest) Append(dst []byte) []byte {
	dst = appendU32(appendU32(appendBool(dst, m.Delete), m.Running), m.PerSecond)
	return appendShort(appendShort(dst, m.Group), m.Key)
}

func (m *SetKeyLimitRequest) Decode(b []byte) error {
	r := reader{b: b, body: "SET_KEY_LIMIT request"}
	m.Delete = r.bool("delete")
	m.Running = r.u32("running")
	m.PerSecond = r.u32("per second")
	r.text("group", MaxWireNameBytes, &m.Group)
	r.text("key", MaxFieldBytes, &m.Key)
	return r.done()
}

// Validate checks names and bounds.
func (m *SetKeyLimitRequest) Validate() error {
	switch {
	case m.Key == "":
		return invalid(0, "the order key is empty")
	case len(m.Key) > MaxFieldBytes:
		return invalid(MaxFieldBytes, "an order key of %d bytes, limit %d", len(m.Key), MaxFieldBytes)
	case m.Delete && (m.Running != 0 || m.PerSecond != 0):
		return invalid(0, "there are values that are not to be set")
	case !m.Delete && (m.PerSecond == 0 || m.PerSecond > MaxKeyRate && m.PerSecond != UnlimitedPerKey):
		return invalid(MaxKeyRate, "%d a second, 1 to %d are legal", m.PerSecond, MaxKeyRate)
	}
	return CheckExistingName("group", m.Group)
}

func (m *ListKeysAnswer) Append(dst []byte) []byte {
	dst = appendCount(dst, len(m.Rows))
	for i := range m.Rows {
		x := &m.Rows[i]
		dst = appendBool(appendU64(appendU32(dst, x.Running), x.Waiting), x.Own)
		dst = appendShort(appendU32(appendU32(dst, x.MostAtOnce), x.PerSecond), x.Key)
	}
	return dst
}

func (m *ListKeysAnswer) Decode(b []byte) error {
	r := reader{b: b, body: "LIST_KEYS answer"}
	m.Rows = resize(m.Rows, r.count("rows", 22, 0))
	for i := range m.Rows {
		r.entry("rows", i)
		x := &m.Rows[i]
		x.Running = r.u32("running")
		x.Waiting = r.u64("waiting")
		x.Own = r.bool("own")
		x.MostAtOnce = r.u32("most at once")
		x.PerSecond = r.u32("per second")
		r.text("key", MaxFieldBytes, &x.Key)
	}
	return r.done()
}
