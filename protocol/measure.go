package protocol

var _ Body = (*MeasureGroupAnswer)(nil)

// MeasureGroupAnswer contains the metrics that the broker has collected for a group since the broker started. The
// request is a NameRequest.
type MeasureGroupAnswer struct {
	SinceMs uint64 // length of the measurement

	Acked      uint64 // acked messages
	WorkMs     uint64 // sum of the times from delivery to ack
	WorkMaxMs  uint64 // maximum of those times
	AckedLate  uint64 // messages acked after more than 80% of a lease that was never renewed
	Failures   uint64 // attempts that their holders failed or rejected
	DeadMade   uint64 // messages that became dead letters
	Expired    uint64 // leases that expired
	AliveStill uint64 // expired leases whose session was still live

	RedeliveredExpired   uint64 // this field and the next six count redeliveries, by how the previous lease ended
	RedeliveredLost      uint64
	RedeliveredFailed    uint64
	RedeliveredPostponed uint64
	RedeliveredReleased  uint64
	RedeliveredUnseen    uint64
	RedeliveredOther     uint64

	Renewals        uint64 // successful renewals
	RenewalsRefused uint64
	RenewalsUsedUp  uint64 // renewals refused because the group's rules allowed no more

	SessionsExpired uint64 // sessions that ended for lack of heartbeats
	Heartbeats      uint64 // not counting the first heartbeat of each session
	BeatLateMs      uint64 // sum of the times by which heartbeats exceeded their interval
	BeatLateMaxMs   uint64 // maximum of those times
	BeatsNearEnd    uint64 // heartbeats that arrived after more than 80% of the session timeout

	Work     []TimeClass // histogram of the times from delivery to ack
	BeatLate []TimeClass // histogram of the times by which heartbeats exceeded their interval
}

// TimeClass is one bucket of a histogram. It counts the times that are at most MostMs, and above the bound of the
// previous bucket. Empty buckets are omitted.
type TimeClass struct {
	MostMs uint64
	Count  uint64
}

// eachCounter calls do for each fixed field in wire order, with the field's name in the protocol reference.
func (m *MeasureGroupAnswer) eachCounter(do func(name string, v *uint64)) {
	do("since ms", &m.SinceMs)
	do("acked", &m.Acked)
	do("work ms", &m.WorkMs)
	do("work max ms", &m.WorkMaxMs)
	do("acked late", &m.AckedLate)
	do("failures", &m.Failures)
	do("dead made", &m.DeadMade)
	do("expired", &m.Expired)
	do("alive still", &m.AliveStill)
	do("redelivered expired", &m.RedeliveredExpired)
	do("redelivered lost", &m.RedeliveredLost)
	do("redelivered failed", &m.RedeliveredFailed)
	do("redelivered postponed", &m.RedeliveredPostponed)
	do("redelivered released", &m.RedeliveredReleased)
	do("redelivered unseen", &m.RedeliveredUnseen)
	do("redelivered other", &m.RedeliveredOther)
	do("renewals", &m.Renewals)
	do("renewals refused", &m.RenewalsRefused)
	do("renewals used up", &m.RenewalsUsedUp)
	do("sessions expired", &m.SessionsExpired)
	do("heartbeats", &m.Heartbeats)
	do("beat late ms", &m.BeatLateMs)
	do("beat late max ms", &m.BeatLateMaxMs)
	do("beats near end", &m.BeatsNearEnd)
}

func (m *MeasureGroupAnswer) Append(dst []byte) []byte {
	m.eachCounter(func(_ string, v *uint64) { dst = appendU64(dst, *v) })
	return appendClasses(appendClasses(dst, m.Work), m.BeatLate)
}

func (m *MeasureGroupAnswer) Decode(b []byte) error {
	r := reader{b: b, body: "MEASURE_GROUP answer"}
	m.eachCounter(func(name string, v *uint64) { *v = r.u64(name) })
	r.classes("work", &m.Work)
	r.classes("beat late", &m.BeatLate)
	return r.done()
}

func appendClasses(dst []byte, list []TimeClass) []byte {
	dst = appendCount(dst, len(list))
	for _, x := range list {
		dst = appendU64(appendU64(dst, x.MostMs), x.Count)
	}
	return dst
}

func (r *reader) classes(field string, to *[]TimeClass) {
	*to = resize(*to, r.count(field, 16, 0))
	for i := range *to {
		r.entry(field, i)
		(*to)[i] = TimeClass{MostMs: r.u64("most ms"), Count: r.u64("count")}
	}
}
