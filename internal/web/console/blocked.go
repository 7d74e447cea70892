package console

import (
	"context"
	"net/url"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/admin/summary"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/protocol"
)

type keyRow struct {
	Key     string `json:"key"`
	Blocked count  `json:"blocked"`
	Leased  count  `json:"leased"`
}

// backlogRow is an order key of a fair group. Key is empty for the jobs without one.
type backlogRow struct {
	Key     string `json:"key"`
	Backlog count  `json:"backlog"` // ready and blocked jobs
	Leased  count  `json:"leased"`
}

// shownBacklogs is how many keys the pages of a fair group list.
const shownBacklogs = 10

// largestBacklogs returns the keys of a fair group that have the most jobs to start, or nil for another group.
func largestBacklogs(ctx context.Context, broker *client.Client, group *protocol.ShowGroupAnswer) ([]backlogRow, error) {
	if !group.Rules.Fair {
		return nil, nil
	}
	keys, err := broker.Keys(ctx, group.Name)
	rows := []backlogRow{}
	for _, k := range keys[:min(len(keys), shownBacklogs)] {
		if k.Waiting > 0 {
			rows = append(rows, backlogRow{k.Key, count(k.Waiting), count(k.Running)})
		}
	}
	return rows, err
}

// blocked lists the order keys for which messages of a group wait, those with the most messages first.
func blocked(ctx context.Context, broker *client.Client, group string, q url.Values) (map[string]any, error) {
	keys, err := broker.Keys(ctx, group)
	if err != nil {
		return nil, err
	}
	info, err := plumbing.ShowGroup(ctx, broker, group)
	if err != nil {
		return nil, err
	}
	var rows []keyRow
	for _, k := range keys {
		if summary.Blocks(&k, &info.Rules) {
			rows = append(rows, keyRow{k.Key, count(k.Waiting), count(k.Running)})
		}
	}
	if q.Get("sort") == "" {
		q = url.Values{"q": q["q"], "sort": {"blocked"}, "down": {"1"}}
	}
	chosen, err := choose(rows, q)
	return map[string]any{"list": chosen}, err
}
