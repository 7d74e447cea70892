package protocol

var (
	_ Body = (*ShowTimelineRequest)(nil)
	_ Body = (*ShowTimelineAnswer)(nil)
)

// Limits of SHOW_TIMELINE.
const (
	MaxTimelineGroups = 256    // in one request
	MaxTimelinePoints = 16_384 // in all series of one answer
)

// ShowTimelineRequest asks for the recent history of groups.
type ShowTimelineRequest struct {
	SpanMs    uint32 // how far to look back; the broker keeps one hour
	MaxPoints uint16 // per series; the broker skips samples evenly if it has more
	// Groups get one series each. Without groups, the answer has one series with the sums over all groups that the user
	// may look at.
	Groups []string
}

func (m *ShowTimelineRequest) Append(dst []byte) []byte {
	dst = appendCount(appendU16(appendU32(dst, m.SpanMs), m.MaxPoints), len(m.Groups))
	for _, name := range m.Groups {
		dst = appendShort(dst, name)
	}
	return dst
}

func (m *ShowTimelineRequest) Decode(b []byte) error {
	r := reader{b: b, body: "SHOW_TIMELINE request"}
	m.SpanMs = r.u32("span ms")
	m.MaxPoints = r.u16("max points")
	m.Groups = resize(m.Groups, r.count("groups", 1, MaxTimelineGroups))
	for i := range m.Groups {
		r.entry("groups", i)
		r.text("name", MaxFieldBytes, &m.Groups[i])
	}
	return r.done()
}

// Validate checks the names and the limits.
func (m *ShowTimelineRequest) Validate() error {
	if len(m.Groups) > MaxTimelineGroups {
		return invalid(MaxTimelineGroups, "%d groups, limit %d", len(m.Groups), MaxTimelineGroups)
	}
	if most := MaxTimelinePoints / max(len(m.Groups), 1); m.MaxPoints == 0 || int(m.MaxPoints) > most {
		return invalid(uint64(most), "%d points per series: must be 1 to %d", m.MaxPoints, most)
	}
	for _, name := range m.Groups {
		if err := CheckName("group", name); err != nil {
			return err
		}
	}
	return nil
}

// TimelinePoint is one sample of a group, or of the sum of several groups.
type TimelinePoint struct {
	Series     uint16 // index of the group in the request; 0 for the sum
	AgeMs      uint32 // time since the sample was taken
	IntervalMs uint32 // time that Done and Failed cover, up to the sample; 0 for the broker's first sample
	Backlog    uint64 // ready, blocked and retrying messages
	Retrying   uint64
	WaitMs     uint64 // age of the oldest ready message
	Done       uint64 // acked or committed messages
	Failed     uint64 // failed attempts
}

// ShowTimelineAnswer has the points of all series, ordered by series and then from the oldest to the newest.
type ShowTimelineAnswer struct {
	Points []TimelinePoint
}

func (m *ShowTimelineAnswer) Append(dst []byte) []byte {
	dst = appendCount(dst, len(m.Points))
	for _, p := range m.Points {
		dst = appendU32(appendU32(appendU16(dst, p.Series), p.AgeMs), p.IntervalMs)
		dst = appendU64(appendU64(appendU64(dst, p.Backlog), p.Retrying), p.WaitMs)
		dst = appendU64(appendU64(dst, p.Done), p.Failed)
	}
	return dst
}

func (m *ShowTimelineAnswer) Decode(b []byte) error {
	r := reader{b: b, body: "SHOW_TIMELINE answer"}
	m.Points = resize(m.Points, r.count("points", 50, MaxTimelinePoints))
	for i := range m.Points {
		r.entry("points", i)
		m.Points[i] = TimelinePoint{
			Series: r.u16("series"), AgeMs: r.u32("age ms"), IntervalMs: r.u32("interval ms"),
			Backlog: r.u64("backlog"), Retrying: r.u64("retrying"), WaitMs: r.u64("wait ms"),
			Done: r.u64("done"), Failed: r.u64("failed"),
		}
	}
	return r.done()
}
