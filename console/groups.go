package console

import (
	"cmp"
	"context"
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
	Failed    count   `json:"failed"`
	OldestS   float64 `json:"oldest_s"`
	Paused    bool    `json:"paused"`
	Assigned  bool    `json:"assigned"`
	Done      count   `json:"done" filter:"no"` // ever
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
	// These are sums of what the user may see: the broker's own figures count everything.
	figures := map[string]count{"leases": 0, "dead_letters": 0, "delay_pending": 0}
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
		if x := work[g.Name]; x != nil { // else it has read no topic yet
			r := &rows[i]
			r.Ready, r.Held, r.Failed, r.Done = count(x.Ready), count(x.Leased), count(x.Dead), count(x.Settled)
			r.OldestS, r.Paused, r.Assigned = x.Oldest.Seconds(), x.Paused, x.Assigned
		}
	}
	if q.Get("sort") == "" {
		q = url.Values{"q": q["q"], "sort": {"group"}}
		if len(rows) > pageRows { // those that are furthest behind
			q["sort"], q["down"] = []string{"oldest"}, []string{"1"}
		}
	}
	chosen, err := choose(rows, q)
	if err != nil {
		return nil, err
	}
	for i := range chosen.Rows {
		r := &chosen.Rows[i]
		if names := strings.Fields(r.Topic); len(names) > maxShownTopics {
			r.Topic = strings.Join(names[:maxShownTopics], " ") + " ..."
		}
	}
	return map[string]any{"list": chosen, "figures": figures, "oldest": oldest}, nil
}

var shownStats = []string{"messages_sent", "messages_acked", "disk_left", "disk_reserve_short", "drain_left_ms"}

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

// ofGroup answers for the group that the page names, or for the one that has the most of something.
func ofGroup(most func(*client.Backlog) uint64, ask func(context.Context, *client.Client, string, url.Values) (map[string]any, error)) answerer {
	return func(ctx context.Context, broker *client.Client, q url.Values) (any, error) {
		summaries, err := broker.ListGroups(ctx)
		if err != nil {
			return nil, err
		}
		backlog, err := broker.Backlog(ctx, client.BacklogFilter{})
		if err != nil {
			return nil, err
		}
		n := make(map[string]count, len(summaries))
		for _, g := range summaries {
			n[g.Name] = 0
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
