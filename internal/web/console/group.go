package console

import (
	"context"
	"net/url"
	"slices"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/admin/advice"
	"github.com/leasemq/leasemq/internal/admin/summary"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/protocol"
)

type readRow struct {
	Topic     string  `json:"topic"`
	Ready     count   `json:"ready"`
	Held      count   `json:"held"`
	Later     count   `json:"later"`
	ForKeys   count   `json:"for_keys"`
	Suspended count   `json:"suspended"`
	Delayed   count   `json:"delayed"`
	Failed    count   `json:"failed"`
	OldestS   float64 `json:"oldest_s"`
	Sent      count   `json:"sent" filter:"no"` // the total ever sent
	Done      count   `json:"done" filter:"no"` // the total that the group has finished
}

// group returns the page of one group: its backlog per topic, consumers, settings, charts and recent actions.
func group(ctx context.Context, broker *client.Client, q url.Values) (any, error) {
	name := q.Get("group")
	info, err := plumbing.ShowGroup(ctx, broker, name)
	if err != nil {
		return nil, err
	}
	backlog, err := broker.Backlog(ctx, client.BacklogFilter{Group: name})
	if err != nil {
		return nil, err
	}
	topics := make([]readRow, len(backlog))
	for i := range backlog {
		x := &backlog[i]
		topics[i] = readRow{x.Topic, count(x.Ready), count(x.Leased), count(summary.Retrying(x)), count(x.ForKeys), count(x.Suspended), count(x.Delayed), count(x.Dead), x.Oldest.Seconds(), count(x.Sent), count(x.Settled)}
	}
	read, err := choose(topics, q)
	if err != nil {
		return nil, err
	}
	members, err := sessionsOf(ctx, broker, name)
	if err != nil {
		return nil, err
	}
	done, err := actionsOn(ctx, broker, admin.ActionFilter{Group: name}, func(*actionRow) bool { return true })
	if err != nil {
		return nil, err
	}
	measures, err := admin.MeasureGroup(ctx, broker, name)
	if err != nil {
		return nil, err
	}
	var queues *queuesAnswer // nil unless the group is assigned
	if info.Rules.Assigned {
		if queues, err = queuesOf(ctx, broker, name, read.Rows); err != nil {
			return nil, err
		}
	}
	settings, err := settingsOf(ctx, broker, name)
	if err != nil {
		return nil, err
	}
	row, err := rowOfGroup(ctx, broker, name, backlog, members)
	if err != nil {
		return nil, err
	}
	rows := []groupRow{row}
	troubled, err := findTroubledTasks(ctx, broker, name, rows)
	if err != nil {
		return nil, err
	}
	charts, err := chartsOf(ctx, broker, q, name)
	if err != nil {
		return nil, err
	}
	keys, err := broker.Keys(ctx, name)
	if err != nil {
		return nil, err
	}
	return map[string]any{
		"keys": largestBacklogs(info, keys), "own_keys": ownKeys(keys), "task_findings": troubled,
		"summary": row, "findings": findingsOf(rows), "charts": charts, "job_times": jobTimes(&measures.Work),
		"list": read, "queues": queues, "members": firstOf(members, pageRows), "settings": settings, "actions": done,
		"redelivered": redelivered(&measures.Redelivered), "measured_s": measures.Since.Seconds(), "advice": adviceFor(info, measures, members),
		"paused": info.Rules.PauseMs != 0, "pause_left_s": pauseLeft(info.Rules.PauseMs),
	}, nil
}

// rowOfGroup returns what the overview shows of one group.
func rowOfGroup(
	ctx context.Context, broker *client.Client, name string, backlog []client.Backlog, members []sessionRow,
) (groupRow, error) {
	failed, err := broker.FailedAttempts(ctx)
	if err != nil {
		return groupRow{}, err
	}
	rows := []groupRow{{Group: name, Consumers: len(members)}}
	for i := range members {
		if members[i].StalledS > 0 {
			rows[0].Stalled++
		}
	}
	rows[0].setWork(summary.ByGroup(backlog)[name], failed[name])
	err = markFailing(ctx, broker, rows)
	return rows[0], err
}

// jobTimeBounds are bounds of the broker's histogram, so the counts between them are exact.
var jobTimeBounds = []time.Duration{
	10 * time.Millisecond, 50 * time.Millisecond, 100 * time.Millisecond, 250 * time.Millisecond,
	500 * time.Millisecond, time.Second, 5 * time.Second, 30 * time.Second, time.Minute, 10 * time.Minute, time.Hour,
}

// jobTimes returns a histogram of the times from delivery to ack, without the empty ranges at its ends.
func jobTimes(t *admin.Times) (bars []choice) {
	counts := make([]count, len(jobTimeBounds)+1)
	first, last := len(counts), -1
	for _, class := range t.Classes {
		i, _ := slices.BinarySearch(jobTimeBounds, class.Most)
		counts[i] += count(class.Count)
		first, last = min(first, i), max(last, i)
	}
	text := func(i int) string { return protocol.TextOfMs(uint64(jobTimeBounds[i].Milliseconds())) }
	for i := first; i <= last; i++ {
		if i < len(jobTimeBounds) {
			bars = append(bars, choice{"up to " + text(i), counts[i]})
		} else {
			bars = append(bars, choice{"over " + text(i-1), counts[i]})
		}
	}
	return bars
}

// pauseLeft returns the remaining seconds of a pause, or 0 if it has no end.
func pauseLeft(ms uint64) float64 {
	if ms == protocol.PauseForever {
		return 0
	}
	return float64(ms) / 1000
}

// causeRow is the number of redeliveries with one cause.
type causeRow struct {
	Cause string `json:"cause"`
	N     count  `json:"n"`
}

func redelivered(r *admin.Redelivered) []causeRow {
	return []causeRow{
		{"failed", count(r.Failed)}, {"lease expired", count(r.Expired)}, {"session lost", count(r.SessionLost)}, {"postponed", count(r.Postponed)},
		{"released", count(r.Released)}, {"never begun", count(r.Unseen)}, {"other", count(r.Other)},
	}
}

type adviceAnswer struct {
	Sentences []string     `json:"sentences"`
	Findings  []adviceNote `json:"findings"`
	*advice.Advice
}

// adviceNote is an advice.Note with the fields that its own JSON leaves out.
type adviceNote struct {
	Label   string `json:"label"`
	Summary string `json:"summary"`
	Text    string `json:"text"`
	Command string `json:"command"`
}

// adviceFor returns the advice of "leasemq group advise", or nil if the group has acked nothing since the broker
// started.
func adviceFor(info *protocol.ShowGroupAnswer, m *admin.GroupMeasures, members []sessionRow) *adviceAnswer {
	if m.Work.Count == 0 {
		return nil
	}
	o := advice.Defaults
	for i := range members {
		o.Held = max(o.Held, time.Duration(members[i].OldestS*float64(time.Second)))
	}
	a := advice.For(info, m, o)
	findings := make([]adviceNote, len(a.Notes))
	for i, n := range a.Notes {
		findings[i] = adviceNote(n)
	}
	return &adviceAnswer{a.Sentences(), findings, a}
}
