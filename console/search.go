package console

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/admin/jobsearch"
	"github.com/leasemq/leasemq/internal/admin/summary"
	"github.com/leasemq/leasemq/protocol"
)

const (
	maxMatches = 100
	// longSearchTime is the time limit of a search that the user repeats after it has run out of lookTime.
	longSearchTime = 30 * time.Second
)

// matchRow is a message that a search has found.
type matchRow struct {
	ID        string     `json:"id"`
	Name      string     `json:"name"` // the delayed ID, or else the message ID
	Topic     string     `json:"topic"`
	Sent      time.Time  `json:"sent"`
	Key       string     `json:"key"`
	OrderKey  string     `json:"order_key"`
	UniqueKey string     `json:"unique_key"`
	State     string     `json:"state"` // of the message, as in messageAnswer
	Groups    []stateRow `json:"groups"`
}

type stateRow struct {
	Group string `json:"group"`
	State string `json:"state_name"`
}

// coverage says how much a search has covered. The search is complete if it has no gaps.
type coverage struct {
	Read    count    `json:"read"`
	Expired bool     `json:"expired"` // a longer search may find more
	Gaps    []string `json:"gaps"`    // sentences that say what was left out
}

type searchAnswer struct {
	ByID   bool       `json:"by_id"` // the text is the ID of the only row
	Rows   []matchRow `json:"rows"`
	Topics []string   `json:"topics"` // to narrow the search
	coverage
}

// search finds the messages whose ID, key, order key or unique key is the parameter "text". "topic" narrows a search by
// key, and "long" gives it more time.
func search(ctx context.Context, broker *client.Client, q url.Values) (any, error) {
	text := strings.TrimSpace(q.Get("text"))
	if text == "" || len(text) > protocol.MaxFieldBytes {
		return nil, badRequest{fmt.Errorf("enter a message ID, a key or a unique key of 1 to %d bytes", protocol.MaxFieldBytes)}
	}
	a := searchAnswer{Rows: []matchRow{}, coverage: coverage{Gaps: []string{}}}
	if id, err := parseMessageName(strings.TrimPrefix(text, "id:")); err == nil {
		m, err := broker.FindDelayed(ctx, id)
		if err == nil {
			a.ByID, a.Rows = true, append(a.Rows, matchRowOf(ctx, broker, m))
			return a, nil
		} else if !errors.Is(err, client.ErrMessageNotFound) { // otherwise it may be a key that looks like an ID
			return nil, err
		}
	}
	keys := []string{text}
	if key, ok := strings.CutPrefix(text, "key:"); ok && key != "" { // the syntax of the filters
		keys = append(keys, key)
	}
	if raw := q.Get("text"); raw != text && len(raw) <= protocol.MaxFieldBytes {
		keys = append(keys, raw)
	}
	found, covered, err := searchKeys(ctx, broker, q, keys)
	if err != nil {
		return nil, err
	}
	var copies []matchRow // of dead letters, which are newer than the jobs that the user is looking for
	for _, m := range found {
		if row := matchRowOf(ctx, broker, m); strings.HasPrefix(m.Topic, protocol.DeadLetterPrefix) {
			copies = append(copies, row)
		} else {
			a.Rows = append(a.Rows, row)
		}
	}
	a.Rows = append(a.Rows, copies...)
	topics, err := broker.ListTopics(ctx)
	for _, t := range topics {
		a.Topics = append(a.Topics, t.Name)
	}
	a.coverage = covered
	return a, err
}

// searchKeys returns the messages that have one of keys, newest first. It reads the parameters "topic" and "long".
func searchKeys(
	ctx context.Context, broker *client.Client, q url.Values, keys []string,
) (found []*client.MessageStatus, covered coverage, err error) {
	limit, began := lookTime, time.Now()
	if q.Get("long") != "" {
		limit = longSearchTime
	}
	r, err := jobsearch.Search(ctx, broker, jobsearch.Query{
		Topic: q.Get("topic"), Keys: keys, Max: maxMatches, Expired: func() bool { return time.Since(began) > limit },
	})
	if err != nil {
		return nil, covered, err
	}
	covered = coverageOf(r, limit)
	for _, match := range r.Matches {
		m, err := broker.FindDelayed(ctx, match.ID)
		if e, ok := errors.AsType[*client.StatusError](err); ok && e.Status == protocol.LimitExceeded {
			covered.Gaps = append(covered.Gaps, fmt.Sprintf("The message %s matches, but its state is unknown.", match.ID.ID))
		} else if err == nil {
			found = append(found, m)
		} else if !errors.Is(err, client.ErrMessageNotFound) { // retention may just have deleted it
			return nil, covered, err
		}
	}
	return found, covered, nil
}

func coverageOf(r *jobsearch.Result, limit time.Duration) coverage {
	c := coverage{Read: count(r.Read), Expired: r.Expired, Gaps: []string{}}
	gap := func(exists bool, format string, args ...any) {
		if exists {
			c.Gaps = append(c.Gaps, fmt.Sprintf(format, args...))
		}
	}
	gap(r.More, "It stopped after %d matches.", maxMatches)
	gap(r.Expired && r.Read < r.Stored, "It stopped after %v, and read %d of %d messages, the newest first.",
		limit, r.Read, r.Stored)
	gap(r.Expired && r.Read >= r.Stored, "It stopped after %v, before it had read the oldest open and dead jobs.", limit)
	gap(r.Unreadable > 0, "Damaged messages that it could not read: %d.", r.Unreadable)
	gap(r.Forbidden > 0, "Topics or groups that you may not look at: %d.", r.Forbidden)
	return c
}

func matchRowOf(ctx context.Context, broker *client.Client, m *client.MessageStatus) matchRow {
	row := matchRow{
		ID: m.ID.String(), Name: m.ID.String(), Topic: m.Topic, Sent: m.BornAt.UTC(), State: string(m.State),
		Groups: []stateRow{},
	}
	if m.State == client.MessageDelayed {
		row.Name = m.Delayed.String()
	}
	stored := storedMessage(ctx, broker, m)
	if stored != nil {
		row.Key, row.OrderKey, row.UniqueKey = stored.Key(), stored.OrderKey(), stored.UniqueKey()
	}
	for _, g := range m.Groups {
		row.Groups = append(row.Groups, stateRow{g.Group, summary.StateOf(ctx, broker, m, &g, stored)})
	}
	return row
}

// addKeyMatches adds the older messages of a topic to rows if the filter has a term key:K. covered is nil without such a
// term.
func addKeyMatches(
	ctx context.Context, broker *client.Client, q url.Values, rows []storedRow,
) (all []storedRow, covered *coverage, err error) {
	key := ""
	splitFilter(q.Get("q"), func(name string) bool { return name == "key" }, func(name, value string) {
		if name == "key" && len(value) <= protocol.MaxFieldBytes {
			key = value
		}
	})
	if key == "" {
		return rows, nil, nil
	}
	found, searched, err := searchKeys(ctx, broker, q, []string{key})
	for _, m := range found {
		listed := slices.ContainsFunc(rows, func(row storedRow) bool { return row.ID == m.ID.String() })
		if stored := storedMessage(ctx, broker, m); stored != nil && !listed {
			rows = append(rows, storedRowOf(m.Topic, m.Queue, stored))
		}
	}
	return rows, &searched, err
}
