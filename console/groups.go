package console

import (
	"cmp"
	"context"
	"errors"
	"net/url"
	"slices"
	"strings"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/summary"
)

type groupRow struct {
	Group     string  `json:"group"`
	Topic     string  `json:"topic" filter:"part"` // all that it reads
	Consumers int     `json:"consumers"`
	Stalled   int     `json:"stalled"` // of them
	Ready     count   `json:"ready"`
	Held      count   `json:"held"`
	Retrying  count   `json:"retrying"`
	Blocked   count   `json:"blocked"`
	Failed    count   `json:"failed"`
	OldestS   float64 `json:"oldest_s"`
	Paused    bool    `json:"paused"`
	Assigned  bool    `json:"assigned"`
	Done      count   `json:"done" filter:"no"` // ever

	FailedAttempts   count    `json:"failed_attempts" filter:"no"` // since the broker started
	FailedLastMinute count    `json:"failed_last_minute" filter:"no"`
	Failing          bool     `json:"failing"`           // see markFailing
	Trend            []uint64 `json:"trend" filter:"no"` // the backlog during the last hour
	Outlook          outlook  `json:"outlook" filter:"no"`
}

// setWork fills in the group's jobs and failures. x is nil if the group has read no topic yet.
func (r *groupRow) setWork(x *client.Backlog, failed client.FailedAttempts) {
	if x == nil {
		return
	}
	r.Ready, r.Held, r.Failed, r.Done = count(x.Ready), count(x.Leased), count(x.Dead), count(x.Settled)
	r.Retrying, r.Blocked = count(summary.Retrying(x)), count(x.ForKeys)
	r.OldestS, r.Paused, r.Assigned = x.Oldest.Seconds(), x.Paused, x.Assigned
	r.FailedAttempts, r.FailedLastMinute = count(failed.Total), count(failed.LastMinute)
}

func (r *groupRow) backlog() count { return r.Ready + r.Blocked + r.Retrying }

// failedAttempts is Client.FailedAttempts, except that a broker that is too old for it has none.
func failedAttempts(ctx context.Context, broker *client.Client) (map[string]client.FailedAttempts, error) {
	failed, err := broker.FailedAttempts(ctx)
	if errors.Is(err, client.ErrUnsupported) {
		return nil, nil
	}
	return failed, err
}

// oldestReady is where the message is that has waited for longest, of those that a consumer could have.
type oldestReady struct {
	Group string  `json:"group"`
	Topic string  `json:"topic"`
	AgeS  float64 `json:"age_s"`
}

// maxShownTopics is how many topics of a group are named in a list of groups.
const maxShownTopics = 3

// groups is what each group has to do, and figures of the broker.
func groups(ctx context.Context, broker *client.Client, q url.Values) (any, error) {
	backlog, err := broker.Backlog(ctx, client.BacklogFilter{})
	if err != nil {
		return nil, err
	}
	summaries, err := broker.ListGroups(ctx)
	if err != nil {
		return nil, err
	}
	stalled, err := broker.StalledConsumers(ctx)
	if err != nil {
		return nil, err
	}
	stats, err := broker.Stats(ctx)
	if err != nil {
		return nil, err
	}
	failed, err := failedAttempts(ctx, broker)
	if err != nil {
		return nil, err
	}
	unread, err := summary.Unread(ctx, broker, backlog)
	if err != nil {
		return nil, err
	}
	// These are sums of what the user may see: the broker's own figures count everything.
	figures := map[string]count{"leases": 0, "dead_letters": 0, "delay_pending": 0, "retrying": 0, "failed_attempts": 0}
	for _, f := range failed {
		figures["failed_attempts"] += count(f.Total)
		figures["failed_last_minute"] += count(f.LastMinute)
	}
	for _, s := range stats {
		name := s.Name
		if name == "messages_committed" { // done is done, in assigned groups, too
			name = "messages_acked"
		}
		if slices.Contains(shownStats, name) {
			figures[name] += count(s.Value)
		}
	}
	var oldest oldestReady
	topics, counted := map[string][]string{}, map[string]bool{}
	for i := range backlog {
		x := &backlog[i]
		topics[x.Group] = append(topics[x.Group], x.Topic)
		figures["leases"] += count(x.Leased)
		figures["retrying"] += count(summary.Retrying(x))
		figures["blocked"] += count(x.ForKeys)
		figures["dead_letters"] += count(x.Dead)
		if !counted[x.Topic] { // each row of a topic has all its delayed messages
			counted[x.Topic] = true
			figures["delay_pending"] += count(x.Delayed)
		}
		if figures["ready"] += count(x.Ready); x.Oldest.Seconds() > oldest.AgeS {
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
	return map[string]any{
		"list": chosen, "figures": figures, "oldest": oldest, "charts": charts, "findings": findingsOf(rows),
		"unread": unread[:min(len(unread), maxShownTopics)], "unread_found": len(unread),
	}, nil
}

// chooseGroups returns the rows that the page asks for. Unless it asks for an order, failing groups come first.
func chooseGroups(rows []groupRow, q url.Values) (list[groupRow], error) {
	if q.Get("sort") != "" {
		return choose(rows, q)
	}
	q = url.Values{"q": q["q"], "sort": {"group"}}
	if len(rows) > pageRows { // those that are furthest behind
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
}

// choice is what a page lets people choose from: the names with the most of something first.
type choice struct {
	Name string `json:"name"`
	N    count  `json:"n"`
}

const maxChoices = 100

// choices are the names that have the most of something, and chosen is the one that is wanted or, without a wish, the
// first.
func choices(n map[string]count, wanted string) (chosen string, most []choice) {
	most = make([]choice, 0, len(n))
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
	return chosen, most
}

// ofGroup answers for the group that the page names, or for the one that has the most of something. If most is nil,
// it counts consumers.
func ofGroup(most func(*client.Backlog) uint64, ask func(context.Context, *client.Client, string, url.Values) (map[string]any, error)) answerer {
	return func(ctx context.Context, broker *client.Client, q url.Values) (any, error) {
		summaries, err := broker.ListGroups(ctx)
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
