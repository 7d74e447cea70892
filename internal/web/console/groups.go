package console

import (
	"cmp"
	"context"
	"net/url"
	"slices"
	"strings"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/admin/summary"
	"github.com/leasemq/leasemq/internal/system/plumbing"
)

type groupRow struct {
	Group     string  `json:"group"`
	Topic     string  `json:"topic" filter:"part"` // all topics that the group reads
	Consumers int     `json:"consumers"`
	Stalled   int     `json:"stalled"` // stalled consumers
	Ready     count   `json:"ready"`
	Held      count   `json:"held"`
	Retrying  count   `json:"retrying"`
	Blocked   count   `json:"blocked"`
	Suspended count   `json:"suspended"`
	Failed    count   `json:"failed"`
	OldestS   float64 `json:"oldest_s"`
	Paused    bool    `json:"paused"`
	Assigned  bool    `json:"assigned"`
	Done      count   `json:"done" filter:"no"` // the total that the group has finished

	Suspects count `json:"suspects"` // ready suspects, and those that run alone
	AtRate   bool  `json:"rate"`     // ready jobs wait for the group's rate
	Capped   bool  `json:"capped"`   // ready jobs wait for the limit on the leases of a queue
	Memory   bool  `json:"memory"`   // new jobs wait until retrying jobs free memory
	Disk     bool  `json:"disk"`     // a nearly full disk slows it down or stops it

	HeldUp     bool   `json:"held_up"`                  // the broker names a reason that has no finding of its own
	HeldUpText string `json:"held_up_text" filter:"no"` // the most decisive such reason

	FailedAttempts   count    `json:"failed_attempts" filter:"no"` // since the broker started
	FailedLastMinute count    `json:"failed_last_minute" filter:"no"`
	Failing          bool     `json:"failing"`                   // see markFailing
	FailingTasks     int      `json:"failing_tasks" filter:"no"` // see findTroubledTasks
	Trend            []uint64 `json:"trend" filter:"no"`         // the backlog during the last hour
	Outlook          outlook  `json:"outlook" filter:"no"`
}

// setWork fills in the group's jobs and failures. x is nil if the group has read no topic yet.
func (r *groupRow) setWork(x *client.Backlog, failed client.FailedAttempts) {
	if x == nil {
		return
	}
	r.Ready, r.Held, r.Failed, r.Done = count(x.Ready), count(x.Leased), count(x.Dead), count(x.Settled)
	r.Retrying, r.Blocked, r.Suspended = count(summary.Retrying(x)), count(x.ForKeys), count(x.Suspended)
	r.OldestS, r.Paused, r.Assigned = x.Oldest.Seconds(), x.Paused, x.Assigned
	r.Suspects, r.AtRate, r.Capped = count(x.Suspects)+count(x.Isolated), x.AtRate, x.AtMaxInFlight
	r.Memory, r.Disk = x.AtMemoryLimit, x.AtDiskLimit
	for _, h := range x.Holdups.All() {
		if !r.HeldUp && !slices.Contains(causesWithFindings, h.Cause) {
			r.HeldUp, r.HeldUpText = true, h.Text
		}
	}
	r.FailedAttempts, r.FailedLastMinute = count(failed.Total), count(failed.LastMinute)
}

func (r *groupRow) backlog() count { return r.Ready + r.Blocked + r.Retrying }

// oldestReady identifies the group and the topic of the oldest ready message.
type oldestReady struct {
	Group string  `json:"group"`
	Topic string  `json:"topic"`
	AgeS  float64 `json:"age_s"`
}

// maxShownTopics is how many topics of a group are named in a list of groups.
const maxShownTopics = 3

// groups returns the overview: the backlog of each group, and metrics of the broker.
func groups(ctx context.Context, broker *client.Client, q url.Values) (any, error) {
	backlog, err := broker.Backlog(ctx, client.BacklogFilter{})
	if err != nil {
		return nil, err
	}
	summaries, err := admin.ListGroups(ctx, broker)
	if err != nil {
		return nil, err
	}
	stalled, err := plumbing.StalledConsumers(ctx, broker)
	if err != nil {
		return nil, err
	}
	stats, err := admin.Stats(ctx, broker)
	if err != nil {
		return nil, err
	}
	failed, err := broker.FailedAttempts(ctx)
	if err != nil {
		return nil, err
	}
	unread, err := summary.Unread(ctx, broker, backlog)
	if err != nil {
		return nil, err
	}
	// Sum these over what the user may see, because the broker's own metrics count everything.
	metrics := map[string]count{"leases": 0, "dead_letters": 0, "delay_pending": 0, "retrying": 0, "failed_attempts": 0}
	for _, f := range failed {
		metrics["failed_attempts"] += count(f.Total)
		metrics["failed_last_minute"] += count(f.LastMinute)
	}
	for _, s := range stats {
		name := s.Name
		if name == "messages_committed" { // count commits of assigned groups as done too
			name = "messages_acked"
		}
		if slices.Contains(shownStats, name) {
			metrics[name] += count(s.Value)
		}
	}
	var oldest oldestReady
	topics, counted := map[string][]string{}, map[string]bool{}
	for i := range backlog {
		x := &backlog[i]
		topics[x.Group] = append(topics[x.Group], x.Topic)
		metrics["leases"] += count(x.Leased)
		metrics["retrying"] += count(summary.Retrying(x))
		metrics["blocked"] += count(x.ForKeys)
		metrics["suspended"] += count(x.Suspended)
		metrics["dead_letters"] += count(x.Dead)
		if !counted[x.Topic] { // each row of a topic has all its delayed messages
			counted[x.Topic] = true
			metrics["delay_pending"] += count(x.Delayed)
		}
		if metrics["ready"] += count(x.Ready); x.Oldest.Seconds() > oldest.AgeS {
			oldest = oldestReady{x.Group, x.Topic, x.Oldest.Seconds()}
		}
	}
	work := summary.ByGroup(backlog)
	rows := make([]groupRow, len(summaries))
	for i, g := range summaries {
		rows[i] = groupRow{Group: g.Name, Topic: strings.Join(topics[g.Name], " "), Consumers: int(g.Sessions), Stalled: stalled[g.Name]}
		rows[i].setWork(work[g.Name], failed[g.Name])
	}
	if err := markFailing(ctx, broker, rows); err != nil {
		return nil, err
	}
	troubled, err := findTroubledTasks(ctx, broker, "", rows)
	if err != nil {
		return nil, err
	}
	chosen, err := chooseGroups(rows, q)
	if err != nil {
		return nil, err
	}
	if err := addTrends(ctx, broker, chosen.Rows); err != nil {
		return nil, err
	}
	charts, err := chartsOf(ctx, broker, q)
	if err != nil {
		return nil, err
	}
	for i := range chosen.Rows {
		r := &chosen.Rows[i]
		if names := strings.Fields(r.Topic); len(names) > maxShownTopics {
			r.Topic = strings.Join(names[:maxShownTopics], " ") + " ..."
		}
	}
	var kept *keptLog
	if i := slices.IndexFunc(backlog, func(x client.Backlog) bool { return x.KeptLog > 0 }); i >= 0 {
		kept = &keptLog{count(backlog[i].KeptLog), backlog[i].KeptWhy}
	}
	return map[string]any{
		"list": chosen, "figures": metrics, "oldest": oldest, "charts": charts, "findings": findingsOf(rows), "task_findings": troubled,
		"unread": unread[:min(len(unread), maxShownTopics)], "unread_found": len(unread), "kept": kept,
	}, nil
}

// keptLog is the finding about log that retention must keep for unfinished jobs.
type keptLog struct {
	Bytes count  `json:"bytes"`
	Why   string `json:"why"`
}

// chooseGroups returns the rows that the page asks for. Unless it asks for an order, failing groups come first.
func chooseGroups(rows []groupRow, q url.Values) (list[groupRow], error) {
	if q.Get("sort") != "" {
		return choose(rows, q)
	}
	q = url.Values{"q": q["q"], "sort": {"group"}}
	if len(rows) > pageRows { // not all fit, so show those that are furthest behind
		q["sort"], q["down"] = []string{"oldest"}, []string{"1"}
	}
	byFailing := map[bool][]groupRow{}
	for i := range rows {
		byFailing[rows[i].Failing] = append(byFailing[rows[i].Failing], rows[i])
	}
	first, err := choose(byFailing[true], q)
	if err != nil {
		return first, err
	}
	rest, err := choose(byFailing[false], q)
	first.Rows = append(first.Rows, rest.Rows[:min(len(rest.Rows), pageRows-len(first.Rows))]...)
	first.Found += rest.Found
	return first, err
}

var shownStats = []string{
	"messages_sent", "messages_acked", "disk_left", "disk_reserve_short", "drain_left_ms",
	"cluster_voters", "cluster_unreachable",
	"standbys", "standbys_current", "standby_lag_ms", "standby_lag_bytes", "handed_over", "replaced",
}

// choice is a name with a count, such as an entry of a page's menu of groups or topics.
type choice struct {
	Name string `json:"name"`
	N    count  `json:"n"`
}

const maxChoices = 100

// choices returns up to maxChoices names, largest count first, and the selected name, which is wanted or else the first
// one. The list always includes the selected name.
func choices(n map[string]count, wanted string) (chosen string, menu list[choice]) {
	most := make([]choice, 0, len(n))
	for name, n := range n {
		most = append(most, choice{name, n})
	}
	slices.SortFunc(most, func(a, b choice) int { return cmp.Or(cmp.Compare(b.N, a.N), cmp.Compare(a.Name, b.Name)) })
	chosen = wanted
	if wanted == "" && len(most) > 0 {
		chosen = most[0].Name
	}
	most = most[:min(len(most), maxChoices)]
	if chosen != "" && !slices.ContainsFunc(most, func(c choice) bool { return c.Name == chosen }) {
		most = append(most, choice{chosen, n[chosen]})
	}
	return chosen, list[choice]{Rows: most, Found: max(len(n), len(most))}
}

// ofGroup returns an answerer that calls ask for the group in the request. If the request names none, it picks the
// group with the largest sum of most, or with the most consumers if most is nil.
func ofGroup(most func(*client.Backlog) uint64, ask func(context.Context, *client.Client, string, url.Values) (map[string]any, error)) answerer {
	return func(ctx context.Context, broker *client.Client, q url.Values) (any, error) {
		summaries, err := admin.ListGroups(ctx, broker)
		if err != nil {
			return nil, err
		}
		var backlog []client.Backlog
		if most != nil {
			if backlog, err = broker.Backlog(ctx, client.BacklogFilter{}); err != nil {
				return nil, err
			}
		}
		n := make(map[string]count, len(summaries))
		for _, g := range summaries {
			n[g.Name] = countIf(most == nil, count(g.Sessions))
		}
		for i := range backlog {
			if x := &backlog[i]; x.Group != "" {
				n[x.Group] += count(most(x))
			}
		}
		group, groups := choices(n, q.Get("group"))
		if group == "" {
			return map[string]any{"group": ""}, nil
		}
		answer, err := ask(ctx, broker, group, q)
		if err != nil {
			return nil, err
		}
		answer["group"], answer["choices"] = group, groups
		return answer, nil
	}
}
