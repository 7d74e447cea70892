package protocol

// Limits of SHOW_TIMELINE.
const (
	MaxTimelineGroups = 256    // in one request
	MaxTimelinePoints = 16_384 // in all series of one answer
)

// ShowTimelineRequest asks for the recent history of groups.
//
//wire:layout "SHOW_TIMELINE request" SpanMs MaxPoints Groups:max=MaxTimelineGroups,as=Name
type ShowTimelineRequest struct {
	SpanMs    uint32 // how far to look back; the broker keeps one hour
	MaxPoints uint16 // per series; the broker skips samples evenly if it has more
	// Groups get one series each. Without groups, the answer has one series with the sums over all groups that the user
	// may look at.
	Groups []string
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
//
//wire:layout Series AgeMs IntervalMs Backlog Retrying WaitMs Done Failed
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
//
//wire:layout "SHOW_TIMELINE answer" Points:max=MaxTimelinePoints
type ShowTimelineAnswer struct {
	Points []TimelinePoint
}
