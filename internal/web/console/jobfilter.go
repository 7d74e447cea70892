package console

import (
	"cmp"
	"context"
	"iter"
	"net/url"
	"slices"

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

// chooseJobs is chooseFrom for a list of jobs. It reads the list a second time if the filter is a search.
func chooseJobs[T listedJob](
	ctx context.Context, broker *client.Client, all iter.Seq2[T, error], q url.Values,
) (list[T], error) {
	chosen, err := chooseFrom(all, q)
	if err != nil || chosen.Found > 0 {
		return chosen, err
	}
	found, terms := newSearchBuilder[T](q, chosen.Fields)
	if terms == nil {
		return chosen, nil
	}
	chosen, err = found.read(all, func(row *T) bool {
		if !found.fits(row) {
			return false
		}
		topic, queue, offset, shown := (*row).locate()
		m := peekAt(ctx, broker, topic, queue, uint64(offset))
		return m != nil && terms.Selects(m, shown)
	})
	return chosen, cmp.Or(err, ctx.Err())
}

// newSearchBuilder reads a valid filter as a search. The builder has the terms about the given fields of a row, and terms
// has the others. terms is nil if the filter cannot or must not be a search.
func newSearchBuilder[T any](q url.Values, fields []string) (b *listBuilder[T], terms *jobsearch.Filter) {
	names := slices.Clone(fields)
	for _, name := range fields {
		if alias, ok := stateNames[name]; ok {
			names = append(names, alias)
		}
	}
	terms, rest := jobsearch.NewFilter(q.Get("q"), names)
	ofRows := orderOf(q)
	ofRows.Set("q", rest)
	b, err := newListBuilder[T](ofRows)
	if err != nil || q.Get("by") == byRow {
		return b, nil
	}
	b.chosen.By = bySearch
	return b, terms
}

// peekAt returns the message at an offset, or nil if it is gone, damaged or hidden from the user.
func peekAt(ctx context.Context, broker *client.Client, topic string, queue int, offset uint64) *client.StoredMessage {
	found, err := broker.Peek(ctx, topic, queue, offset, 1)
	if err != nil || len(found.Messages) != 1 || found.Messages[0].Err() != nil || found.Messages[0].Offset != offset {
		return nil
	}
	return found.Messages[0]
}
