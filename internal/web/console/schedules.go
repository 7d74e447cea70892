package console

import (
	"cmp"
	"context"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/admin/summary"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/internal/text/timetable"
	"github.com/leasemq/leasemq/protocol"
)

type scheduleRow struct {
	Name       string    `json:"name" filter:"part"`
	Topic      string    `json:"topic"`
	When       string    `json:"when" filter:"part"`
	Zone       string    `json:"zone" filter:"part"`
	SkipIfOpen bool      `json:"skip_if_open" filter:"no"`
	Body       string    `json:"body" filter:"part"`
	Next       time.Time `json:"next"`
	Last       time.Time `json:"last"`
	Sent       count     `json:"sent"`
	Skipped    count     `json:"skipped"`
	Missed     count     `json:"missed"`
	Problem    string    `json:"problem" filter:"part"`
	Paused     bool      `json:"paused" filter:"no"`
	Tag        string    `json:"tag"`
	Run        string    `json:"run"` // the state of the newest job
	RunLevel   string    `json:"run_level" filter:"no"`
	Undeclared bool      `json:"undeclared"`
	Source     string    `json:"source"`
}

// scheduleBodyBytes is how much of a schedule's body the list shows.
const scheduleBodyBytes = 200

// schedules lists the schedules whose topics the user may look at.
func schedules(ctx context.Context, broker *client.Client, q url.Values) (any, error) {
	all, err := broker.Schedules(ctx, "")
	if err != nil {
		return nil, err
	}
	rows := make([]scheduleRow, len(all))
	for i, s := range all {
		when, zone := timetable.Display(s.Cron), cmp.Or(s.Zone, "UTC")
		if s.Cron == "" {
			when, zone = "every "+protocol.TextOfMs(uint64(s.Every.Milliseconds())), ""
		}
		body := string(s.Message.Body)
		if len(body) > scheduleBodyBytes {
			body = strings.ToValidUTF8(body[:scheduleBodyBytes], "") + "…"
		}
		rows[i] = scheduleRow{
			s.Name, s.Message.Topic, when, zone, s.SkipIfOpen, body, s.Next, s.Last,
			count(s.Sent), count(s.Skipped), count(s.Missed), s.Problem, s.Paused,
			s.Message.Tag, s.LastRun, summary.LevelOfRun(s.LastRun), s.Undeclared, plumbing.SourceOf(s.Declared),
		}
	}
	chosen, err := choose(rows, q)
	return map[string]any{"list": chosen}, err
}

// createSchedule refuses a name that is taken, because the form would replace settings that it does not show.
func createSchedule(ctx context.Context, broker *client.Client, q url.Values) (any, error) {
	m, err := readMessage(q)
	if err != nil {
		return nil, err
	}
	everyMs, err := field{Name: "every", Label: "interval"}.read(q)
	if err != nil {
		return nil, err
	}
	text := func(name string) string { return strings.TrimSpace(q.Get(name)) }
	s := client.Schedule{
		Name: text("name"), Cron: text("cron"), Zone: text("zone"), Every: time.Duration(everyMs) * time.Millisecond,
		SkipIfOpen: text("skip-if-open") == "yes", Message: *m,
	}
	all, err := broker.Schedules(ctx, "")
	if err != nil {
		return nil, err
	}
	if slices.ContainsFunc(all, func(x client.ScheduleInfo) bool { return x.Name == s.Name }) {
		return nil, badRequest{fmt.Errorf("schedule %s exists; change it with leasemq schedule put", s.Name)}
	}
	r, err := broker.PutSchedule(ctx, s, client.PutScheduleOptions{})
	return map[string]any{"name": s.Name, "next": r.Next}, err
}

func deleteSchedule(ctx context.Context, broker *client.Client, q url.Values) (any, error) {
	return struct{}{}, broker.DeleteSchedule(ctx, q.Get("name"))
}

func changeSchedule(change func(context.Context, *client.Client, string) (bool, error)) answerer {
	return func(ctx context.Context, broker *client.Client, q url.Values) (any, error) {
		_, err := change(ctx, broker, q.Get("name"))
		return struct{}{}, err
	}
}

func runSchedule(ctx context.Context, broker *client.Client, q url.Values) (any, error) {
	id, err := admin.RunSchedule(ctx, broker, q.Get("name"))
	return map[string]any{"id": id}, err
}
