package console

import (
	"context"
	"iter"
	"net/url"
	"slices"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/protocol"
)

// keyRow is an order key with blocked jobs. The fields from ID on describe the job that blocks it, if a job does.
type keyRow struct {
	Key     string `json:"key"`
	Blocked count  `json:"blocked"`
	Leased  count  `json:"leased"`
	State   string `json:"state"` // a value of blockStates

	ID       string    `json:"id"`
	Tag      string    `json:"tag"`
	Attempts int       `json:"attempts"`
	Error    string    `json:"error" filter:"part"`
	Next     time.Time `json:"next,omitzero" filter:"no"` // the next attempt of a retrying job
}

var blockStates = map[protocol.BlockCause]string{
	protocol.BlockedByLeased: "leased", protocol.BlockedByRetrying: "retrying", protocol.BlockedBySuspended: "suspended",
	protocol.BlockedByDead: "dead", protocol.BlockedByReady: "ready",
	protocol.BlockedByPause: "paused", protocol.BlockedByRate: "rate", protocol.BlockedByRevoked: "revoked",
	protocol.BlockedByBudget: "budget",
}

func keyRowOf(k protocol.BlockedKey) keyRow {
	row := keyRow{
		Key: k.Key, Blocked: count(k.Blocked), Leased: count(k.Leased), State: blockStates[k.Cause],
		Tag: k.Tag, Attempts: int(k.Attempts), Error: k.Error,
	}
	if id := client.MessageID(k.MessageID); id != (client.MessageID{}) {
		row.ID = id.String()
	}
	if k.Cause == protocol.BlockedByRetrying {
		row.Next = time.Now().Add(time.Duration(k.LeftMs) * time.Millisecond).UTC()
	}
	return row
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
func largestBacklogs(group *protocol.ShowGroupAnswer, keys []client.Key) []backlogRow {
	if !group.Rules.Fair {
		return nil
	}
	rows := []backlogRow{}
	for _, k := range keys[:min(len(keys), shownBacklogs)] {
		if k.Waiting > 0 {
			rows = append(rows, backlogRow{k.Key, count(k.Waiting), count(k.Running)})
		}
	}
	return rows
}

// blocked lists the order keys of a group that have blocked jobs, by default those with the most first.
func blocked(ctx context.Context, broker *client.Client, group string, q url.Values) (map[string]any, error) {
	if !isPlain(q) {
		chosen, err := chooseFrom(allBlockedKeys(ctx, broker, group, q.Get("q")), withOrder(q, "blocked", true))
		return map[string]any{"list": chosen}, err
	}
	page, err := plumbing.BlockedKeys(ctx, broker, protocol.ListBlockedKeysRequest{Largest: true, Max: pageRows, Group: group})
	if err != nil {
		return nil, err
	}
	chosen, err := chooseFrom(rowsOf(eachOf(page.Rows), keyRowOf), nil)
	chosen.Found = int(page.Total)
	return map[string]any{"list": chosen}, err
}

// allBlockedKeys lists the keys of a group that have blocked jobs. Those that a filter names in full come first, so that
// it finds them even if there is no time to read all keys.
func allBlockedKeys(ctx context.Context, broker *client.Client, group, filter string) iter.Seq2[keyRow, error] {
	var named []string
	splitFilter(filter, func(name string) bool { return name == "key" }, func(_, value string) {
		if len(value) <= protocol.MaxFieldBytes && !slices.Contains(named, value) {
			named = append(named, value)
		}
	})
	return func(yield func(keyRow, error) bool) {
		for _, key := range named {
			row, err := blockedKey(ctx, broker, group, key)
			if err != nil {
				yield(keyRow{}, err)
				return
			}
			if row != nil && !yield(*row, nil) {
				return
			}
		}
		request := protocol.ListBlockedKeysRequest{Max: protocol.MaxBlockedKeys, Group: group}
		for more := true; more; more = request.From != 0 {
			page, err := plumbing.BlockedKeys(ctx, broker, request)
			if err != nil {
				yield(keyRow{}, err)
				return
			}
			for _, k := range page.Rows {
				if !slices.Contains(named, k.Key) && !yield(keyRowOf(k), nil) {
					return
				}
			}
			request.From = page.Next
		}
	}
}

// blockedKey returns the row of one key, or nil if it has no blocked jobs.
func blockedKey(ctx context.Context, broker *client.Client, group, key string) (*keyRow, error) {
	page, err := plumbing.BlockedKeys(ctx, broker, protocol.ListBlockedKeysRequest{Max: 1, Group: group, Key: key})
	if err != nil || len(page.Rows) == 0 {
		return nil, err
	}
	return new(keyRowOf(page.Rows[0])), nil
}
