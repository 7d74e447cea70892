package protocol

// Body is implemented by every request, answer and push that has a body.
type Body interface {
	Append(dst []byte) []byte
	Decode(b []byte) error
}

var (
	_ Body = (*HelloRequest)(nil)
	_ Body = (*RegisterAnswer)(nil)
)

// minReclaimedBytes is the length of an entry of RegisterAnswer.Reclaimed whose receipt is empty.
const minReclaimedBytes = 34

func (m *HelloRequest) Append(dst []byte) []byte {
	dst = append(dst, m.MinVersion, m.MaxVersion)
	dst = appendU64(dst, m.Features)
	dst = appendMedium(dst, m.Auth)
	dst = appendText(dst, m.ClientInfo)
	if m.Connection != 0 {
		dst = appendU64(appendU64(dst, m.ClientID), m.Connection)
	}
	return dst
}

func (m *HelloRequest) Decode(b []byte) error {
	r := reader{b: b, body: "HELLO request"}
	m.MinVersion = r.u8("min version")
	m.MaxVersion = r.u8("max version")
	m.Features = r.u64("features")
	m.Auth = r.medium("auth", 1<<16-1)
	r.text("client info", MaxFieldBytes, &m.ClientInfo)
	if m.ClientID, m.Connection = 0, 0; len(r.b) > 0 {
		m.ClientID = r.u64("client id")
		if m.Connection = r.u64("connection"); m.Connection == 0 {
			r.fail(Invalid, "connection", 0, "is there and zero")
		}
	}
	return r.done()
}

func (m *RegisterAnswer) Append(dst []byte) []byte {
	dst = appendU64(dst, m.Session)
	dst = appendU64(dst, m.Generation)
	dst = appendU64(dst, m.GroupVersion)
	dst = appendU32(dst, m.HeartbeatMs)
	dst = appendU32(dst, m.TimeoutMs)
	dst = appendU32(dst, m.InvisibleMs)
	dst = appendU32(dst, m.MaxInvisibleMs)
	dst = appendCount(dst, len(m.Reclaimed))
	for i := range m.Reclaimed {
		x := &m.Reclaimed[i]
		dst = appendU16(dst, uint16(x.Status))
		dst = append(dst, byte(x.Reason))
		dst = appendU64(dst, x.Token)
		dst = appendU64(dst, x.AgoMs)
		dst = appendU32(dst, x.Attempt)
		dst = appendU32(dst, x.RemainingMs)
		dst = appendU32(dst, x.BudgetMs)
		dst = appendU16(dst, x.RenewalsLeft)
		dst = appendShort(dst, x.Receipt)
	}
	if m.MaxInFlight != 0 {
		dst = appendU32(dst, m.MaxInFlight)
	}
	if m.ByKey != KeysNotTold {
		dst = append(dst, byte(m.ByKey))
	}
	return dst
}

func (m *RegisterAnswer) Decode(b []byte) error {
	r := reader{b: b, body: "REGISTER answer"}
	m.Session = r.u64("session")
	m.Generation = r.u64("generation")
	m.GroupVersion = r.u64("group version")
	m.HeartbeatMs = r.u32("heartbeat ms")
	m.TimeoutMs = r.u32("timeout ms")
	m.InvisibleMs = r.u32("invisible ms")
	m.MaxInvisibleMs = r.u32("max invisible ms")
	m.Reclaimed = resize(m.Reclaimed, r.count("reclaimed", minReclaimedBytes, MaxReclaimReceipts))
	for i := range m.Reclaimed {
		r.entry("reclaimed", i)
		x := &m.Reclaimed[i]
		x.Status = Status(r.u16("status"))
		x.Reason = Reason(r.u8("reason"))
		x.Token = r.u64("token")
		x.AgoMs = r.u64("ago ms")
		x.Attempt = r.u32("attempt")
		x.RemainingMs = r.u32("remaining ms")
		x.BudgetMs = r.u32("budget ms")
		x.RenewalsLeft = r.u16("renewals left")
		x.Receipt = r.short("receipt")
	}
	r.list = ""
	if m.MaxInFlight = 0; len(r.b) >= 4 {
		if m.MaxInFlight = r.u32("max in flight"); m.MaxInFlight == 0 {
			r.fail(Invalid, "max in flight", 0, "is present but zero")
		}
	}
	if m.ByKey = KeysNotTold; len(r.b) > 0 {
		if m.ByKey = KeyUse(r.u8("by key")); m.ByKey == KeysNotTold {
			r.fail(Invalid, "by key", 0, "is present but zero")
		}
	}
	return r.done()
}
