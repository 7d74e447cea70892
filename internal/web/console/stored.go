package console

import (
	"cmp"
	"context"
	"iter"
	"math"
	"net/url"
	"slices"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/admin/jobsearch"
	"github.com/leasemq/leasemq/protocol"
)

// This file lists messages as they stand in their queues. The broker has no index of them, so a list shows a few of each
// queue, and reads all only for a filter or an order.

type storedRow struct {
	ID     string    `json:"id"`
	Topic  string    `json:"topic" filter:"no"`
	Queue  int       `json:"queue"`
	Offset count     `json:"offset"`
	Sent   time.Time `json:"sent"`
	Key    string    `json:"key"`
	Tag    string    `json:"tag"`

	OrderKey string `json:"order_key" filter:"no"`
	Priority string `json:"priority"`
}

func (r storedRow) locate() (string, int, count, string) { return r.Topic, r.Queue, r.Offset, r.Key }

// rank orders messages from the high to the low priority.
func (r *storedRow) rank() int { return slices.Index([]string{"high", "normal", "low"}, r.Priority) }

const (
	maxLookedQueues = 64 // per topic
	shownOfQueue    = 10
)

// queueRange is the offsets [from, to) of a queue.
type queueRange struct {
	topic    string
	queue    int
	from, to uint64
}

// topicScan reads ranges of queues, and counts the messages that are damaged.
type topicScan struct {
	broker      *client.Client
	ranges      []queueRange // what is left to read
	newestFirst bool
	unreadable  count
}

// readSome visits up to n further messages of one range, until visit returns false.
func (s *topicScan) readSome(ctx context.Context, r *queueRange, n uint64, visit func(*client.StoredMessage) bool) error {
	n = min(n, r.to-r.from)
	from := r.from
	if s.newestFirst {
		r.to -= n
		from = r.to
	} else {
		r.from += n
	}
	peek := func(ctx context.Context, offset uint64, size int) (*client.Peeked, error) {
		return s.broker.Peek(ctx, r.topic, r.queue, offset, size)
	}
	unreadable, err := jobsearch.Scan(ctx, peek, from, from+n, visit)
	s.unreadable += count(unreadable)
	return err
}

// isOver drops the ranges that have been read, and reports whether none is left.
func (s *topicScan) isOver() bool {
	s.ranges = slices.DeleteFunc(s.ranges, func(r queueRange) bool { return r.from >= r.to })
	return len(s.ranges) == 0
}

// sample returns up to n messages of each of the first maxLookedQueues queues that have any.
func (s *topicScan) sample(ctx context.Context, n uint64) (rows []storedRow, err error) {
	for i := 0; i < min(len(s.ranges), maxLookedQueues) && err == nil; i++ {
		err = s.readSome(ctx, &s.ranges[i], n, func(m *client.StoredMessage) bool {
			rows = append(rows, storedRowOf(m))
			return true
		})
	}
	return rows, err
}

// messageSource lists messages. It must stop with an error when its context ends.
type messageSource func(context.Context) iter.Seq2[*client.StoredMessage, error]

// all lists the messages of the ranges. The queues take turns, in case there is no time for all.
func (s *topicScan) all(ctx context.Context) iter.Seq2[*client.StoredMessage, error] {
	return func(yield func(*client.StoredMessage, error) bool) {
		for turn, more := 0, true; more && !s.isOver(); turn++ {
			err := s.readSome(ctx, &s.ranges[turn%len(s.ranges)], protocol.MaxPeekMessages, func(m *client.StoredMessage) bool {
				more = yield(m, nil)
				return more
			})
			if err != nil && more {
				yield(nil, err)
				return
			}
		}
	}
}

// readSources visits the messages of all sources until visit returns false. partial reports that lookTime has passed.
func readSources(
	ctx context.Context, visit func(*client.StoredMessage) bool, sources ...messageSource,
) (partial bool, err error) {
	within, cancel := context.WithTimeout(ctx, lookTime)
	defer cancel()
	for _, source := range sources {
		for m, err := range source(within) {
			if err != nil && within.Err() != nil && ctx.Err() == nil {
				return true, nil
			}
			if err != nil || !visit(m) {
				return false, err
			}
		}
	}
	return false, nil
}

// chooseStored is chooseJobs for all messages of the sources.
func chooseStored(ctx context.Context, q url.Values, sources ...messageSource) (list[storedRow], error) {
	chosen, err := newListBuilder[storedRow](q)
	if err != nil {
		return list[storedRow]{}, err
	}
	found, terms := newSearchBuilder[storedRow](q, chosen.chosen.Fields)
	partial, err := readSources(ctx, func(m *client.StoredMessage) bool {
		if row := storedRowOf(m); chosen.fits(&row) {
			chosen.add(row)
		} else if chosen.chosen.Found == 0 && terms != nil && found.fits(&row) && terms.Selects(m, row.Key) {
			found.add(row)
		}
		return true
	}, sources...)
	if chosen.chosen.Found == 0 && terms != nil {
		chosen = found
	}
	chosen.chosen.Partial = partial
	return chosen.list(), err
}

// stored lists the messages of a topic, newest first, without consuming them.
func stored(ctx context.Context, broker *client.Client, q url.Values) (any, error) {
	topics, err := broker.ListTopics(ctx)
	if err != nil {
		return nil, err
	}
	i, found := slices.BinarySearchFunc(topics, q.Get("topic"), func(x client.TopicInfo, name string) int { return cmp.Compare(x.Name, name) })
	if !found {
		return nil, client.ErrTopicNotFound
	}
	topic, scan := topics[i].Name, topicScan{broker: broker, newestFirst: true}
	for queue := range int(topics[i].Queues) {
		ends, err := broker.Peek(ctx, topic, queue, math.MaxUint64, 1)
		if err != nil {
			return nil, err
		}
		if ends.Begin < ends.End {
			scan.ranges = append(scan.ranges, queueRange{topic, queue, ends.Begin, ends.End})
		}
	}
	rows, searched, err := keyMatches(ctx, broker, q)
	var chosen list[storedRow]
	switch {
	case err != nil:
	case searched != nil:
		chosen, err = chooseJobs(ctx, broker, eachOf(rows), withOrder(q, "sent", true))
	case isPlain(q):
		if rows, err = scan.sample(ctx, shownOfQueue); err == nil {
			chosen, err = choose(rows, withOrder(q, "sent", true))
			chosen.More = !scan.isOver()
		}
	default:
		chosen, err = chooseStored(ctx, withOrder(q, "sent", true), scan.all)
	}
	if err != nil {
		return nil, err
	}
	delayed, err := admin.CountDelayed(ctx, broker, topic)
	if err != nil {
		return nil, err
	}
	unique, err := uniqueRulesOf(ctx, broker, topic)
	return map[string]any{
		"list": chosen, "searched": searched, "unreadable": scan.unreadable, "delayed": count(delayed), "unique": unique,
	}, err
}

func storedRowOf(m *client.StoredMessage) storedRow {
	row := storedRow{ID: m.ID.String(), Topic: m.Topic, Queue: m.Queue, Offset: count(m.Offset), Sent: m.BornAt.UTC()}
	row.Priority = m.Priority().String()
	if m.Err() == nil {
		row.Key, row.Tag, row.OrderKey = m.Key(), m.Tag(), m.OrderKey()
	}
	return row
}
