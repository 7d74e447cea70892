package console

import (
	"context"
	"net/url"
	"reflect"
	"slices"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/admin/jobsearch"
)

// A filter of jobs first applies to what their rows show. Only if it selects nothing is it read as a search, which also
// looks at the messages. A word of an error therefore never selects further jobs that have it in their payloads.
//
// The parameter "by" fixes the reading. A page passes it with each action, because the jobs that it shows may be gone
// by then, and the action must not turn to other ones.
const (
	byRow    = "row"
	bySearch = "search"
)

// listedJob is a row that stands for a message in a queue.
type listedJob interface {
	// locate returns where the message is, and the row's text that the words of a search may match.
	locate() (topic string, queue int, offset count, shown string)
}

// chooseJobs is choose for a list of jobs.
func chooseJobs[T listedJob](ctx context.Context, broker *client.Client, rows []T, q url.Values) (list[T], error) {
	chosen, err := choose(rows, q)
	if err != nil || chosen.Found > 0 {
		return chosen, err
	}
	return searchJobs(ctx, broker, rows, q)
}

// searchJobs is chooseJobs for a filter that has selected no row. It reads messages for at most lookTime.
func searchJobs[T listedJob](ctx context.Context, broker *client.Client, rows []T, q url.Values) (list[T], error) {
	none, _ := choose([]T{}, nil)
	fields := slices.Clone(none.Fields)
	for _, name := range none.Fields {
		if alias, ok := stateNames[name]; ok {
			fields = append(fields, alias)
		}
	}
	terms, rest := jobsearch.NewFilter(q.Get("q"), fields)
	f, err := readFilter(rest, reflect.TypeFor[T]())
	if terms == nil || err != nil || q.Get("by") == byRow {
		return none, err
	}
	var found []T
	began, partial := time.Now(), false
	for _, row := range rows {
		if partial = time.Since(began) > lookTime; partial {
			break
		}
		if !f.fits(reflect.ValueOf(row)) {
			continue
		}
		topic, queue, offset, shown := row.locate()
		if m := peekAt(ctx, broker, topic, queue, uint64(offset)); m != nil && terms.Selects(m, shown) {
			found = append(found, row)
		}
	}
	chosen, _ := choose(found, url.Values{"sort": q["sort"], "down": q["down"]})
	chosen.By, chosen.Partial = bySearch, partial
	return chosen, ctx.Err()
}

// peekAt returns the message at an offset, or nil if it is gone, damaged or hidden from the user.
func peekAt(ctx context.Context, broker *client.Client, topic string, queue int, offset uint64) *client.StoredMessage {
	found, err := broker.Peek(ctx, topic, queue, offset, 1)
	if err != nil || len(found.Messages) != 1 || found.Messages[0].Err() != nil || found.Messages[0].Offset != offset {
		return nil
	}
	return found.Messages[0]
}
