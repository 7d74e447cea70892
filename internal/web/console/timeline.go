package console

import (
	"context"
	"net/url"
	"slices"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/protocol"
)

const (
	chartPoints = 240 // about one per pixel and a half
	trendPoints = 60  // of the small chart in a group's row
	// failingShare is the share of the last minute's attempts from which a group counts as failing. A smaller share is
	// normal for a busy group, and would keep the overview red for ever.
	failingShare = 0.1
)

// chartData has one column per series, as the chart library takes them.
type chartData struct {
	SpanS    float64    `json:"span_s"`
	AgeS     []float64  `json:"age_s"`
	Backlog  []uint64   `json:"backlog"`
	Retrying []uint64   `json:"retrying"`
	WaitS    []float64  `json:"wait_s"`
	Done     []*float64 `json:"done"`   // per second; null for the broker's first sample
	Failed   []*float64 `json:"failed"` // like Done
	Outlook  outlook    `json:"outlook"`
}

// chartsOf returns the charts of one group, or of all groups that the user may see.
func chartsOf(ctx context.Context, broker *client.Client, q url.Values, group ...string) (*chartData, error) {
	span := time.Hour
	if q.Get("span") == "10m" {
		span = 10 * time.Minute
	}
	series, err := broker.Timeline(ctx, client.TimelineQuery{Groups: group, Span: span, MaxPoints: chartPoints})
	if err != nil || len(series[0]) == 0 {
		return nil, err
	}
	c := &chartData{SpanS: span.Seconds(), Outlook: outlookOf(series[0])}
	for _, p := range series[0] {
		c.AgeS, c.WaitS = append(c.AgeS, p.Age.Seconds()), append(c.WaitS, p.Wait.Seconds())
		c.Backlog, c.Retrying = append(c.Backlog, p.Backlog), append(c.Retrying, p.Retrying)
		var done, failed *float64
		if p.Interval > 0 {
			done, failed = new(perSecond(p.Done, p.Interval)), new(perSecond(p.Failed, p.Interval))
		}
		c.Done, c.Failed = append(c.Done, done), append(c.Failed, failed)
	}
	return c, nil
}

func perSecond(n uint64, interval time.Duration) float64 {
	if interval <= 0 {
		return 0
	}
	return float64(n) / interval.Seconds()
}

// outlook says where a backlog is heading.
type outlook struct {
	// Trend is "shrinking", "growing" or "steady". It is empty if there is no backlog to speak of, or too little data.
	Trend     string  `json:"trend"`
	ClearsInS float64 `json:"clears_in_s"` // if it is shrinking
}

// outlookOf extrapolates the change of the backlog during the last minute, which accounts for new messages, too.
func outlookOf(points []client.TimelinePoint) outlook {
	if len(points) < 2 {
		return outlook{}
	}
	now, i := points[len(points)-1], len(points)-2
	for i > 0 && points[i-1].Age-now.Age <= time.Minute {
		i--
	}
	then := points[i]
	switch {
	case float64(now.Backlog) <= perSecond(now.Done, now.Interval): // one second of work: the consumers keep up
		return outlook{}
	case now.Backlog > then.Backlog:
		return outlook{Trend: "growing"}
	case now.Backlog == then.Backlog || then.Age == now.Age:
		return outlook{Trend: "steady"}
	}
	left := float64(now.Backlog)/perSecond(then.Backlog-now.Backlog, then.Age-now.Age) - now.Age.Seconds()
	return outlook{"shrinking", max(left, 1)}
}

// addTrends adds the last hour of the backlog, and its outlook, to the rows of one page.
func addTrends(ctx context.Context, broker *client.Client, rows []groupRow) error {
	if len(rows) == 0 {
		return nil
	}
	q := client.TimelineQuery{MaxPoints: trendPoints}
	for i := range rows {
		q.Groups = append(q.Groups, rows[i].Group)
	}
	series, err := broker.Timeline(ctx, q)
	for i, points := range series {
		for _, p := range points {
			rows[i].Trend = append(rows[i].Trend, p.Backlog)
		}
		if rows[i].backlog() > 0 { // the newest sample may be a minute old
			rows[i].Outlook = outlookOf(points)
		}
	}
	return err
}

// markFailing sets Failing in the rows of groups whose attempts fail often. A group that has finished all its jobs
// since then counts as recovered.
func markFailing(ctx context.Context, broker *client.Client, rows []groupRow) error {
	var suspects []*groupRow
	for i := range rows {
		if r := &rows[i]; r.FailedLastMinute > 0 && r.backlog()+r.Held+r.Failed > 0 {
			suspects = append(suspects, r)
		}
	}
	for chunk := range slices.Chunk(suspects, protocol.MaxTimelineGroups) {
		q := client.TimelineQuery{Span: time.Minute, MaxPoints: 1}
		for _, r := range chunk {
			q.Groups = append(q.Groups, r.Group)
		}
		series, err := broker.Timeline(ctx, q)
		if err != nil {
			return err
		}
		for i, r := range chunk {
			failed, done := float64(r.FailedLastMinute), 0.0
			for _, p := range series[i] {
				done = 60 * perSecond(p.Done, max(p.Interval, time.Minute))
			}
			r.Failing = failed >= failingShare*(failed+done)
		}
	}
	return nil
}
