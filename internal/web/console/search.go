package console

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/url"
	"regexp"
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
	// longSearchTime is the time limit of a search that the user can stop, or repeats after it has run out of lookTime.
	longSearchTime = 30 * time.Second
	progressEvery  = 200 * time.Millisecond
)

// quotedText matches a text in one pair of quotes, as it is copied from a log, from code or from a document.
var quotedText = regexp.MustCompile(`^["'“‘]([^"'“‘”’]+)["'”’]$`)

// matchRow is a message that a search has found.
type matchRow struct {
	ID        string     `json:"id"`
	Name      string     `json:"name"` // the delayed ID, or else the message ID
	Topic     string     `json:"topic"`
	Sent      time.Time  `json:"sent"`
	Tag       string     `json:"tag"`
	Key       string     `json:"key"`
	OrderKey  string     `json:"order_key"`
	UniqueKey string     `json:"unique_key"`
	State     string     `json:"state"` // of the message, as in messageAnswer
	Groups    []stateRow `json:"groups"`
}

// rank is 1 for the copy of a dead letter, which is newer than the job that the user is looking for, and otherwise 0.
func (r *matchRow) rank() count {
	return countIf(strings.HasPrefix(r.Topic, protocol.DeadLetterPrefix), 1)
}

type stateRow struct {
	Group string `json:"group"`
	State string `json:"state_name"`
}

// coverage says how much a search has covered. The search is complete if it has no gaps.
type coverage struct {
	Read    count    `json:"read"`
	Stored  count    `json:"stored"`
	Expired bool     `json:"expired"` // a longer search may find more
	Gaps    []string `json:"gaps"`    // sentences that say what was left out
}

type searchAnswer struct {
	ByID   bool       `json:"by_id"` // the text is the ID of the only row
	Done   bool       `json:"done"`
	Rows   []matchRow `json:"rows"`
	Topics []string   `json:"topics"` // to narrow the search
	coverage
}

// search finds the messages that match the parameter "text", which is an ID, a key, or terms as in jobsearch.Query.
// "topic" narrows the search. With "live", the answer is a stream: each of its answers has the rows that were found since
// the previous one, and the last has Done set.
func search(ctx context.Context, broker *client.Client, q url.Values) (any, error) {
	text := strings.TrimSpace(q.Get("text"))
	if text == "" || len(text) > protocol.MaxFieldBytes {
		return nil, badRequest{fmt.Errorf("enter an ID, a key, a task or an argument, in 1 to %d bytes", protocol.MaxFieldBytes)}
	}
	a := searchAnswer{Rows: []matchRow{}, Done: true, coverage: coverage{Gaps: []string{}}}
	unquoted := quotedText.ReplaceAllString(text, "$1")
	if id, err := parseMessageName(strings.TrimPrefix(unquoted, "id:")); err == nil {
		m, err := broker.FindJob(ctx, client.JobRef{Delayed: id})
		if err == nil {
			a.ByID, a.Rows = true, append(a.Rows, matchRowOf(ctx, broker, m))
			return a, nil
		} else if !errors.Is(err, client.ErrMessageNotFound) { // otherwise it may be a key that looks like an ID
			return nil, err
		}
	}
	query := jobsearch.Query{Topic: q.Get("topic"), Keys: []string{text}, Text: text}
	if unquoted != text {
		query.Keys, query.Text = append(query.Keys, unquoted), `"`+unquoted+`"`
	}
	if key, ok := strings.CutPrefix(text, "key:"); ok && key != "" { // the syntax of the filters
		query.Keys = append(query.Keys, key)
	}
	if raw := q.Get("text"); raw != text && len(raw) <= protocol.MaxFieldBytes {
		query.Keys = append(query.Keys, raw)
	}
	topics, err := broker.ListTopics(ctx)
	if err != nil {
		return nil, err
	}
	for _, t := range topics {
		a.Topics = append(a.Topics, t.Name)
	}
	add := func(m *client.MessageStatus) { a.Rows = append(a.Rows, matchRowOf(ctx, broker, m)) }
	if q.Get("live") == "" {
		a.coverage, err = findMatches(ctx, broker, query, timeOfSearch(q), add, nil)
		slices.SortStableFunc(a.Rows, func(x, y matchRow) int { return cmp.Or(cmp.Compare(x.rank(), y.rank()), y.Sent.Compare(x.Sent)) })
		return a, err
	}
	return stream(func(send func(any) error) (err error) {
		var sentAt time.Time
		progress := func(r *jobsearch.Result) error {
			if time.Since(sentAt) < progressEvery {
				return nil
			}
			part := searchAnswer{Rows: a.Rows, Topics: a.Topics, coverage: coverage{Read: count(r.Read), Stored: count(r.Stored)}}
			sentAt, a.Rows = time.Now(), []matchRow{}
			return send(part)
		}
		if a.coverage, err = findMatches(ctx, broker, query, longSearchTime, add, progress); err != nil {
			return err
		}
		return send(a)
	}), nil
}

// timeOfSearch returns the time limit of a search whose answer is not a stream.
func timeOfSearch(q url.Values) time.Duration {
	if q.Get("long") != "" {
		return longSearchTime
	}
	return lookTime
}

// findMatches searches for at most limit, and calls found for each match. It calls progress in between, unless that is nil.
func findMatches(
	ctx context.Context, broker *client.Client, query jobsearch.Query, limit time.Duration,
	found func(*client.MessageStatus), progress func(*jobsearch.Result) error,
) (coverage, error) {
	began, seen := time.Now(), 0
	var unknown []string
	query.Max, query.Expired = maxMatches, func() bool { return time.Since(began) > limit }
	query.Report = func(r *jobsearch.Result) error {
		for _, match := range r.Matches[seen:] {
			m, err := broker.FindJob(ctx, client.JobRef{Delayed: match.ID})
			if e, ok := errors.AsType[*client.StatusError](err); ok && e.Status == client.StatusLimitExceeded {
				unknown = append(unknown, fmt.Sprintf("The message %s matches, but its state is unknown.", match.ID.ID))
			} else if err == nil {
				found(m)
			} else if !errors.Is(err, client.ErrMessageNotFound) { // retention may just have deleted it
				return err
			}
		}
		if seen = len(r.Matches); progress == nil {
			return nil
		}
		return progress(r)
	}
	r, err := jobsearch.Search(ctx, broker, query)
	if err != nil {
		return coverage{}, err
	}
	covered := coverageOf(r, limit)
	covered.Gaps = append(covered.Gaps, unknown...)
	return covered, nil
}

func coverageOf(r *jobsearch.Result, limit time.Duration) coverage {
	return coverage{Read: count(r.Read), Stored: count(r.Stored), Expired: r.Expired, Gaps: r.Gaps(limit)}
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
		row.Tag, row.Key, row.OrderKey, row.UniqueKey = stored.Tag(), stored.Key(), stored.OrderKey(), stored.UniqueKey()
	}
	for _, g := range m.Groups {
		row.Groups = append(row.Groups, stateRow{g.Group, summary.StateOf(ctx, broker, m, &g, stored)})
	}
	return row
}

// keyMatches searches a topic for a key if the filter has a term key:K. covered is nil without such a term.
func keyMatches(ctx context.Context, broker *client.Client, q url.Values) (rows []storedRow, covered *coverage, err error) {
	key := ""
	splitFilter(q.Get("q"), func(name string) bool { return name == "key" }, func(name, value string) {
		if name == "key" && len(value) <= protocol.MaxFieldBytes {
			key = value
		}
	})
	if key == "" {
		return rows, nil, nil
	}
	query := jobsearch.Query{Topic: q.Get("topic"), Keys: []string{key}}
	searched, err := findMatches(ctx, broker, query, timeOfSearch(q), func(m *client.MessageStatus) {
		if stored := storedMessage(ctx, broker, m); stored != nil {
			rows = append(rows, storedRowOf(stored))
		}
	}, nil)
	return rows, &searched, err
}
