package console

import (
	"context"
	"net/url"

	"github.com/leasemq/leasemq/client"
)

type keyRow struct {
	Key     string `json:"key"`
	Blocked count  `json:"blocked"`
	Leased  count  `json:"leased"`
}

// blocked lists the order keys for which messages of a group wait, those with the most messages first.
func blocked(ctx context.Context, broker *client.Client, group string, q url.Values) (map[string]any, error) {
	keys, err := broker.Keys(ctx, group)
	if err != nil {
		return nil, err
	}
	var rows []keyRow
	for _, k := range keys {
		if k.Waiting > 0 {
			rows = append(rows, keyRow{k.Key, count(k.Waiting), count(k.Running)})
		}
	}
	if q.Get("sort") == "" {
		q = url.Values{"q": q["q"], "sort": {"blocked"}, "down": {"1"}}
	}
	chosen, err := choose(rows, q)
	return map[string]any{"list": chosen}, err
}
