package console

import (
	"cmp"
	"context"
	"errors"
	"math"
	"net/url"
	"slices"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/admin/jobsearch"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/protocol"
)

// This file lists messages as they stand in their queues: those of a topic, and those that a group gets next. The broker
// has no index of them, so a list shows a few of each queue, and reads all only for a filter or an order.

type storedRow struct {
	ID     string    `json:"id"`
	Topic  string    `json:"topic" filter:"no"`
	Queue  int       `json:"queue"`
	Offset count     `json:"offset"`
	Sent   time.Time `json:"sent"`
	Key    string    `json:"key"`
	Tag    string    `json:"tag"`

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
	queue    int
	from, to uint64
}

// topicScan reads ranges of a topic's queues, and counts the messages that are damaged.
type topicScan struct {
	broker      *client.Client
	topic       string
	ranges      []queueRange // what is left to read
	newestFirst bool
	unreadable  count
}

// readSome visits up to n further messages of one range.
func (s *topicScan) readSome(ctx context.Context, r *queueRange, n uint64, visit func(storedRow, *client.StoredMessage)) error {
	n = min(n, r.to-r.from)
	from := r.from
	if s.newestFirst {
		r.to -= n
		from = r.to
	} else {
		r.from += n
	}
	peek := func(ctx context.Context, offset uint64, size int) (*client.Peeked, error) {
		return s.broker.Peek(ctx, s.topic, r.queue, offset, size)
	}
	unreadable, err := jobsearch.Scan(ctx, peek, from, from+n, func(m *client.StoredMessage) bool {
		visit(storedRowOf(s.topic, r.queue, m), m)
		return true
	})
	s.unreadable += count(unreadable)
	return err
}

// isOver drops the ranges that have been read, and reports whether none is left.
func (s *topicScan) isOver() bool {
	s.ranges = slices.DeleteFunc(s.ranges, func(r queueRange) bool { return r.from >= r.to })
	return len(s.ranges) == 0
}

// sample returns shownOfQueue messages of each of the first maxLookedQueues queues that have any.
func (s *topicScan) sample(ctx context.Context) (rows []storedRow, err error) {
	for i := 0; i < min(len(s.ranges), maxLookedQueues) && err == nil; i++ {
		err = s.readSome(ctx, &s.ranges[i], shownOfQueue, func(row storedRow, _ *client.StoredMessage) { rows = append(rows, row) })
	}
	return rows, err
}

// choose is chooseJobs for all messages of the ranges. The queues take turns, in case there is no time for all.
func (s *topicScan) choose(ctx context.Context, q url.Values) (list[storedRow], error) {
	chosen, err := newListBuilder[storedRow](withOrder(q, "sent", s.newestFirst))
	if err != nil {
		return list[storedRow]{}, err
	}
	found, terms := newSearchBuilder[storedRow](withOrder(q, "sent", s.newestFirst), chosen.chosen.Fields)
	visit := func(row storedRow, m *client.StoredMessage) {
		if chosen.fits(&row) {
			chosen.add(row)
		} else if chosen.chosen.Found == 0 && terms != nil && found.fits(&row) && terms.Selects(m, row.Key) {
			found.add(row)
		}
	}
	for began, turn := time.Now(), 0; !s.isOver() && time.Since(began) <= lookTime; turn++ {
		if err := s.readSome(ctx, &s.ranges[turn%len(s.ranges)], protocol.MaxPeekMessages, visit); err != nil {
			return list[storedRow]{}, err
		}
	}
	if chosen.chosen.Found == 0 && terms != nil {
		chosen = found
	}
	chosen.chosen.Partial = !s.isOver()
	return chosen.list(), nil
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
	scan := topicScan{broker: broker, topic: topics[i].Name, newestFirst: true}
	for queue := range int(topics[i].Queues) {
		ends, err := broker.Peek(ctx, scan.topic, queue, math.MaxUint64, 1)
		if err != nil {
			return nil, err
		}
		if ends.Begin < ends.End {
			scan.ranges = append(scan.ranges, queueRange{queue, ends.Begin, ends.End})
		}
	}
	rows, searched, err := keyMatches(ctx, broker, q)
	var chosen list[storedRow]
	switch {
	case err != nil:
	case searched != nil:
		chosen, err = chooseJobs(ctx, broker, eachOf(rows), withOrder(q, "sent", true))
	case isPlain(q):
		if rows, err = scan.sample(ctx); err == nil {
			chosen, err = choose(rows, withOrder(q, "sent", true))
			chosen.More = !scan.isOver()
		}
	default:
		chosen, err = scan.choose(ctx, q)
	}
	if err != nil {
		return nil, err
	}
	delayed, err := admin.CountDelayed(ctx, broker, scan.topic)
	if err != nil {
		return nil, err
	}
	unique, err := uniqueRulesOf(ctx, broker, scan.topic)
	return map[string]any{
		"list": chosen, "searched": searched, "unreadable": scan.unreadable, "delayed": count(delayed), "unique": unique,
	}, err
}

func storedRowOf(topic string, queue int, m *client.StoredMessage) storedRow {
	row := storedRow{ID: m.ID.String(), Topic: topic, Queue: queue, Offset: count(m.Offset), Sent: m.BornAt.UTC()}
	row.Priority = m.Priority().String()
	if m.Err() == nil {
		row.Key, row.Tag = m.Key(), m.Tag()
	}
	return row
}

// ready lists the messages of a topic that a group gets next: the undelivered ones of each queue.
func ready(ctx context.Context, broker *client.Client, group string, q url.Values) (map[string]any, error) {
	backlog, err := broker.Backlog(ctx, client.BacklogFilter{Group: group})
	if err != nil {
		return nil, err
	}
	n, suspended := map[string]count{}, map[string]count{}
	for i := range backlog {
		n[backlog[i].Topic], suspended[backlog[i].Topic] = count(backlog[i].Ready), count(backlog[i].Suspended)
	}
	topic, topics := choices(n, q.Get("topic"))
	scan, waiting := topicScan{broker: broker, topic: topic}, count(0)
	var keys []backlogRow
	if topic != "" {
		info, err := plumbing.ShowGroup(ctx, broker, group)
		if err != nil {
			return nil, err
		}
		if keys, err = largestBacklogs(ctx, broker, info); err != nil {
			return nil, err
		}
		for _, c := range info.Cursors {
			if c.Topic != topic {
				continue
			}
			if waiting += count(c.Waiting); c.Next < c.End {
				scan.ranges = append(scan.ranges, queueRange{int(c.Queue), c.Next, c.End})
			}
		}
	}
	chosen, err := chooseReady(ctx, &scan, q)
	if err != nil {
		return nil, err
	}
	numChosen := len(chosen.Rows)
	chosen.Rows, err = waitingOf(ctx, broker, group, chosen.Rows)
	chosen.Found -= numChosen - len(chosen.Rows)
	return map[string]any{
		"topic": topic, "topics": topics, "ready": n[topic], "later": waiting - min(waiting, suspended[topic]), "list": chosen, "keys": keys,
		"unreadable": scan.unreadable,
	}, err
}

func chooseReady(ctx context.Context, scan *topicScan, q url.Values) (list[storedRow], error) {
	if !isPlain(q) {
		return scan.choose(ctx, q)
	}
	rows, err := scan.sample(ctx)
	if err != nil {
		return list[storedRow]{}, err
	}
	slices.SortStableFunc(rows, func(a, b storedRow) int { return cmp.Or(a.rank()-b.rank(), a.Sent.Compare(b.Sent)) })
	chosen, err := choose(rows, nil)
	chosen.More = !scan.isOver()
	return chosen, err
}

// waitingOf returns the rows that the group will still receive. It omits cancelled messages and those that the tag
// filter skips.
func waitingOf(ctx context.Context, broker *client.Client, group string, rows []storedRow) ([]storedRow, error) {
	waiting := []storedRow{}
	for _, row := range rows {
		id, err := client.ParseMessageID(row.ID)
		if err != nil {
			return nil, err
		}
		m, err := broker.FindJob(ctx, client.JobRef{ID: id})
		if errors.Is(err, client.ErrMessageNotFound) {
			continue
		}
		if err != nil {
			return nil, err
		}
		if slices.ContainsFunc(m.Groups, func(g client.JobStatus) bool { return g.Group == group && g.State == client.JobWaiting }) {
			waiting = append(waiting, row)
		}
	}
	return waiting, nil
}
