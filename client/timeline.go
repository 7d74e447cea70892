package client

import (
	"cmp"
	"context"
	"math"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// TimelineQuery selects the series that Client.Timeline returns.
type TimelineQuery struct {
	// Groups get one series each; at most 256. Without groups, there is one series with the sums over all groups that
	// the user may look at.
	Groups []string
	// Span is how far to look back. Default: one hour, which is all that the broker keeps.
	Span time.Duration
	// MaxPoints limits the points of each series; the broker skips samples evenly if it has more. All series together
	// may have 16,384 points. Default: as many as that allows.
	MaxPoints int
}

// TimelinePoint is one sample of a group, or of the sum of several groups.
type TimelinePoint struct {
	Age time.Duration // time since the sample was taken

	Backlog  uint64        // ready, blocked and retrying messages
	Retrying uint64        // messages that wait for their next attempt
	Wait     time.Duration // age of the oldest ready message

	// Interval is the time that Done and Failed cover, up to the sample. It is 0 for the broker's first sample.
	Interval time.Duration
	Done     uint64 // acked or committed messages
	Failed   uint64 // failed attempts, as in FailedAttempts
}

// Timeline returns the recent history of groups: one series for each group of the query, with the oldest point first.
// The series of a group that does not exist is empty. The broker takes a sample every 5 seconds, or less often if it
// has very many groups. It keeps samples in memory, so a restart or a change of leader begins a new timeline.
//
// Errors: ErrInvalid; ErrNotAllowed if the user may not look at one of the groups; ErrUnsupported if the broker is too
// old for this call.
func (c *Client) Timeline(ctx context.Context, q TimelineQuery) ([][]TimelinePoint, error) {
	if q.Span < 0 || q.MaxPoints < 0 || q.MaxPoints > protocol.MaxTimelinePoints {
		return nil, invalid(protocol.OpShowTimeline, "invalid span %v or number of points %d", q.Span, q.MaxPoints)
	}
	request := protocol.ShowTimelineRequest{
		SpanMs:    uint32(min(cmp.Or(q.Span, time.Hour).Milliseconds(), math.MaxUint32)),
		MaxPoints: uint16(cmp.Or(q.MaxPoints, protocol.MaxTimelinePoints/max(len(q.Groups), 1))),
		Groups:    q.Groups,
	}
	var a protocol.ShowTimelineAnswer
	if err := c.admin(ctx, protocol.OpShowTimeline, request.Validate(), &request, &a); err != nil {
		return nil, err
	}
	series := make([][]TimelinePoint, max(len(q.Groups), 1))
	for _, p := range a.Points {
		if int(p.Series) < len(series) {
			series[p.Series] = append(series[p.Series], TimelinePoint{
				Age: durationOf(uint64(p.AgeMs)), Backlog: p.Backlog, Retrying: p.Retrying, Wait: durationOf(p.WaitMs),
				Interval: durationOf(uint64(p.IntervalMs)), Done: p.Done, Failed: p.Failed,
			})
		}
	}
	return series, nil
}
