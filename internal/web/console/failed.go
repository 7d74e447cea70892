package console

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"net/url"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/admin/jobsearch"
	"github.com/leasemq/leasemq/internal/admin/summary"
	"github.com/leasemq/leasemq/internal/text/timetext"
)

type kindRow struct {
	Kind   string    `json:"kind"`
	Task   string    `json:"task"` // as the page shows it
	Tag    string    `json:"tag"`
	AnyTag bool      `json:"any_tag"` // the row has the jobs of many tags
	Count  count     `json:"count"`
	Oldest time.Time `json:"oldest"`
	Newest time.Time `json:"newest"`
	Error  string    `json:"error"`
	Next   time.Time `json:"next,omitzero"` // for retrying jobs, the earliest next attempt
	Last   time.Time `json:"last,omitzero"` // the latest next attempt
}

// maxKinds is the most kinds of error that are counted separately.
const maxKinds = 1000

// failedJobs is a list of dead letters or of retrying jobs. Both have the same pages and filters.
type failedJobs struct {
	list   summary.List
	total  func(*client.Backlog) uint64
	fields []string // the filter's fields; the last one is the age of the last attempt
}

var (
	deadJobs = &failedJobs{
		list: summary.DeadJobs, total: func(b *client.Backlog) uint64 { return b.Dead },
		fields: []string{"error", "key", "task", "tag", "topic", "id", "died"},
	}
	retryingJobs = &failedJobs{
		list: summary.RetryingJobs, total: summary.Retrying,
		fields: []string{"error", "key", "task", "tag", "topic", "id", "failed"},
	}
)

// nextAt returns the time of a next attempt, or the zero time for a dead letter.
func (of *failedJobs) nextAt(in time.Duration) time.Time {
	if of == deadJobs {
		return time.Time{}
	}
	return time.Now().Add(in).UTC()
}

// selection returns the query for a request, with its filter read as jobfilter.go describes. Lists and actions share it,
// so an action affects exactly the jobs that the list shows.
func (of *failedJobs) selection(ctx context.Context, broker *client.Client, group string, q url.Values) (client.DeadQuery, error) {
	query, err := of.query(q)
	terms, rest := jobsearch.NewFilter(q.Get("q"), of.fields)
	if terms == nil || q.Get("by") == byRow {
		return query, err
	}
	if q.Get("by") != bySearch {
		ofAllErrors, wrong := of.query(url.Values{"q": q["q"]})
		if wrong != nil {
			return query, wrong
		}
		for _, failure := range of.list(broker, ctx, group, ofAllErrors) {
			if errors.Is(failure, client.ErrTopicNotFound) { // the user is still typing
				failure = nil
			}
			return query, cmp.Or(err, failure)
		}
	}
	q = maps.Clone(q)
	q.Set("q", rest)
	query, err = of.query(q)
	query.Filter = terms
	return query, err
}

// jobs lists the jobs that match a query. A search ends after lookTime, even if it has found nothing.
func (of *failedJobs) jobs(ctx context.Context, broker *client.Client, group string, query client.DeadQuery) iter.Seq2[*summary.Job, error] {
	if query.Filter == nil {
		return of.list(broker, ctx, group, query)
	}
	return func(yield func(*summary.Job, error) bool) {
		within, cancel := context.WithTimeout(ctx, lookTime)
		defer cancel()
		for x, err := range of.list(broker, within, group, query) {
			if err != nil && within.Err() != nil && ctx.Err() == nil || !yield(x, err) {
				return
			}
		}
	}
}

// query converts a request's filter to a query about what the rows show.
func (of *failedJobs) query(q url.Values) (d client.DeadQuery, err error) {
	d.Kind, d.Untagged = client.ErrorKind(q.Get("kind")), q.Get("untagged") != ""
	var words, phrases []string // a word matches the error or the task, and a phrase only the error
	set := func(field *string, value string) {
		if *field != "" {
			err = fmt.Errorf("%q and %q: one of them is possible", *field, value)
		}
		*field = value
	}
	id := q.Get("id")
	splitFilter(q.Get("q"), func(name string) bool { return slices.Contains(of.fields, name) }, func(name, value string) {
		switch name {
		case "key":
			set(&d.Key, value)
		case "tag", "task":
			set(&d.Tag, value)
		case "topic":
			set(&d.Topic, value)
		case "id":
			set(&id, value)
		case "died", "failed":
			if value == "<" || value == ">" {
				return // the user is still typing
			}
			ago, wrong := timetext.Duration(value[1:])
			switch at := time.Now().Add(-ago); {
			case wrong != nil || value[0] != '<' && value[0] != '>':
				err = fmt.Errorf("%s:%s: an age like <5m or >2h is needed", name, value)
			case value[0] == '<':
				d.DiedAfter = at
			default:
				d.DiedBefore = at
			}
		default:
			if name == "" && !strings.ContainsFunc(value, unicode.IsSpace) {
				words = append(words, value)
			} else {
				phrases = append(phrases, value)
			}
		}
	})
	if tag := q.Get("tag"); tag != "" && tag != d.Tag { // the task of a row
		set(&d.Tag, tag)
	}
	d.Error, d.Words = strings.Join(phrases, " "), strings.Join(words, " ")
	if id != "" && err == nil {
		d.ID, err = client.ParseMessageID(id)
	}
	if err != nil {
		return d, badRequest{err}
	}
	return d, nil
}

// kinds lists the jobs of a group by task and error, the most frequent error first.
func (of *failedJobs) kinds(
	ctx context.Context, broker *client.Client, group string, q url.Values,
) (map[string]any, error) {
	query, err := of.selection(ctx, broker, group, q)
	if err != nil {
		return nil, err
	}
	backlog, err := broker.Backlog(ctx, client.BacklogFilter{Group: group})
	if err != nil {
		return nil, err
	}
	sum := cmp.Or(summary.ByGroup(backlog)[group], &client.Backlog{})
	began := time.Now()
	found, looked, err := summary.Kinds(of.jobs(ctx, broker, group, query), maxKinds,
		func() bool { return time.Since(began) > lookTime })
	if err != nil && !errors.Is(err, client.ErrTopicNotFound) {
		return nil, err
	}
	rows, unlisted := make([]kindRow, len(found)), looked
	for i, k := range found {
		unlisted -= k.Count
		rows[i] = kindRow{
			string(k.Kind), k.Task(), k.Tag, k.AnyTag, count(k.Count), k.Oldest.UTC(), k.Newest.UTC(), cmp.Or(k.Error, string(k.End)),
			of.nextAt(k.FirstIn), of.nextAt(k.LastIn),
		}
	}
	kinds, err := choose(rows, orderOf(q))
	kinds.Fields = of.fields
	// The list of retrying jobs also has those whose back-off has passed, which the backlog counts as ready.
	total, whole := max(of.total(sum), looked), time.Since(began) <= lookTime
	kinds.More, kinds.Partial = unlisted > 0, !whole
	if query.Filter != nil {
		kinds.By = bySearch
	}
	if whole && query == (client.DeadQuery{}) {
		total = looked
	}
	return map[string]any{"total": count(total), "paused": sum.Paused, "list": kinds}, err
}

type letterRow struct {
	ID       string    `json:"id"`
	Topic    string    `json:"topic"`
	Key      string    `json:"key"`
	Tag      string    `json:"tag"`
	Error    string    `json:"error"`
	End      string    `json:"end"`
	Died     time.Time `json:"died"`
	Attempts int       `json:"attempts"`
	Consumer string    `json:"consumer"`
	Queue    int       `json:"queue"`
	Offset   uint64    `json:"offset,string"`
	Next     time.Time `json:"next,omitzero"` // only for a retrying job
}

// each lists single jobs of a group: those with one kind of error, or all. By default, the newest failure comes first.
func (of *failedJobs) each(
	ctx context.Context, broker *client.Client, group string, q url.Values,
) (map[string]any, error) {
	query, err := of.selection(ctx, broker, group, q)
	if err != nil {
		return nil, err
	}
	began := time.Now()
	all := rowsOf(of.jobs(ctx, broker, group, query), func(x *summary.Job) letterRow {
		return letterRow{
			x.ID.String(), x.Topic, x.Key, x.Tag, x.Error, string(x.End), x.DiedAt.UTC(), x.Attempts, x.ConsumerID,
			x.Queue, x.Offset, of.nextAt(x.NextIn),
		}
	})
	chosen, err := chooseFrom(all, withOrder(orderOf(q), "died", true))
	chosen.Fields = of.fields
	if query.Filter != nil {
		chosen.By, chosen.Partial = bySearch, time.Since(began) > lookTime
	}
	return map[string]any{"list": chosen}, err
}

// bulkCall changes the jobs that a request selects, or counts them in a dry run.
type bulkCall func(context.Context, *client.Client, url.Values, client.BulkOptions) (client.BulkResult, error)

// selected returns the call that applies change to the jobs that a request selects.
func (of *failedJobs) selected(change summary.Change) bulkCall {
	return func(ctx context.Context, broker *client.Client, q url.Values, o client.BulkOptions) (client.BulkResult, error) {
		// A script that drops the jobs with some error must not turn to payloads when none of those jobs is left.
		q.Set("by", cmp.Or(q.Get("by"), byRow))
		query, err := of.selection(ctx, broker, q.Get("group"), q)
		if err != nil {
			return client.BulkResult{}, err
		}
		if filter, _ := of.query(url.Values{"q": q["q"]}); filter == (client.DeadQuery{}) && query.Filter == nil && strings.TrimSpace(q.Get("q")) != "" {
			return client.BulkResult{}, badRequest{fmt.Errorf("the filter %q is incomplete", q.Get("q"))}
		}
		if !o.DryRun && query == (client.DeadQuery{}) && strings.TrimSpace(q.Get("all")) == "" {
			return client.BulkResult{}, badRequest{errors.New("neither a kind of error nor a message was named")}
		}
		// A request that continues an earlier one must skip the jobs that have failed again since.
		if began, err := time.Parse(time.RFC3339Nano, q.Get("began")); err == nil &&
			(query.DiedBefore.IsZero() || began.Before(query.DiedBefore)) {
			query.DiedBefore = began
		}
		return change(broker, ctx, q.Get("group"), query, o)
	}
}

// cancelOpen cancels the open jobs of a group that have a tag or an order key.
func cancelOpen(
	ctx context.Context, broker *client.Client, q url.Values, o client.BulkOptions,
) (client.BulkResult, error) {
	query := client.CancelQuery{Tag: q.Get("tag"), OrderKey: q.Get("order_key")}
	return broker.CancelMessages(ctx, q.Get("group"), query, o)
}

// matching counts the jobs that the call would change, and returns a ticket for them. If counting takes longer than
// lookTime, the answer covers the first jobs and has "more" set.
func (call bulkCall) matching(ctx context.Context, broker *client.Client, q url.Values) (any, error) {
	within, cancel := context.WithTimeout(ctx, lookTime)
	defer cancel()
	counted := new(client.Selection)
	result, err := call(within, broker, q, client.BulkOptions{DryRun: true, Selection: counted})
	more := err != nil && within.Err() != nil && ctx.Err() == nil
	if err != nil && !more {
		return nil, err
	}
	return map[string]any{"matched": count(result.Matched), "more": more, "ticket": newTicket(counted, result.Matched)}, nil
}

// bulkAnswer says how many jobs matched and how many are done, so that the page can continue with the rest.
type bulkAnswer struct {
	Matched     count        `json:"matched"`
	Done        count        `json:"done"`
	Gone        count        `json:"gone"`
	Began       time.Time    `json:"began"`
	DeadParents []deadParent `json:"dead_parents,omitempty"`
}

// act is change as an answerer.
func (call bulkCall) act(ctx context.Context, broker *client.Client, q url.Values) (any, error) {
	return call.change(ctx, broker, q)
}

// change changes jobs for at most actTime.
func (call bulkCall) change(ctx context.Context, broker *client.Client, q url.Values) (bulkAnswer, error) {
	counted, err := ticketOf[client.Selection](q)
	if err != nil {
		return bulkAnswer{}, err
	}
	within, cancel := context.WithTimeout(ctx, actTime)
	defer cancel()
	began := time.Now().UTC()
	// The page has shown the count, and asked.
	result, err := call(within, broker, q, client.BulkOptions{Everything: true, Selection: counted})
	if err == nil {
		endTicket(q)
	} else if within.Err() != nil && ctx.Err() == nil { // the rest is for the next request
		if err = nil; result.Done+result.Gone == 0 {
			err = fmt.Errorf(
				"nothing was done: finding the matches takes longer than %v. Choose one error, or "+
					"narrow the filter",
				actTime)
		}
	}
	return bulkAnswer{Matched: count(result.Matched), Done: count(result.Done), Gone: count(result.Gone), Began: began}, err
}
