package protocol

var _ Body = (*MeasureGroupAnswer)(nil)

// MeasureGroupAnswer is what the broker has measured of a group since its start. The request is a NameRequest.
type MeasureGroupAnswer struct {
	SinceMs uint64 // for how long it has measured: since the broker started

	Acked      uint64 // messages
	WorkMs     uint64 // sum of the times from their delivery to the ack
	WorkMaxMs  uint64 // the longest
	AckedLate  uint64 // messages acked when more than 0.8 of a lease was over that was never renewed
	Failures   uint64 // attempts that their holders have called failed, or rejected
	DeadMade   uint64 // messages that became dead letters
	Expired    uint64 // leases that ended by time
	AliveStill uint64 // those of them whose session lived

	RedeliveredExpired   uint64 // messages given out again, by how the lease before had ended
	RedeliveredLost      uint64
	RedeliveredFailed    uint64
	RedeliveredPostponed uint64
	RedeliveredReleased  uint64
	RedeliveredUnseen    uint64
	RedeliveredOther     uint64

	Renewals        uint64 // that worked
	RenewalsRefused uint64
	RenewalsUsedUp  uint64 // those refused as the rules of the group allowed no more

	SessionsExpired uint64 // sessions that ended as they were silent
	Heartbeats      uint64 // but for the first one of each session
	BeatLateMs      uint64 // sum of the times by which they came later than their interval
	BeatLateMaxMs   uint64 // the longest
	BeatsNearEnd    uint64 // that came when more than 0.8 of the session's timeout was over

	Work     []TimeClass // the times from delivery to ack
	BeatLate []TimeClass // by how much heartbeats came later than their interval
}

// TimeClass is how many times there are up to a longest one and above that of the class before. Classes without any are
// left out.
type TimeClass struct {
	MostMs uint64
	Count  uint64
}

// numbers are the fixed part, with the names of the document.
func (m *MeasureGroupAnswer) numbers(do func(name string, v *uint64)) {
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
	m.numbers(func(_ string, v *uint64) { dst = appendU64(dst, *v) })
	return appendClasses(appendClasses(dst, m.Work), m.BeatLate)
}

func (m *MeasureGroupAnswer) Decode(b []byte) error {
	r := reader{b: b, body: "MEASURE_GROUP answer"}
	m.numbers(func(name string, v *uint64) { *v = r.u64(name) })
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
