package console

import (
	"cmp"
	"context"
	"errors"
	"math"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/admin/jobsearch"
	"github.com/leasemq/leasemq/internal/admin/summary"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/protocol"
)

type topicRow struct {
	Topic  string `json:"topic"`
	Queues int    `json:"queues"`
	Stored count  `json:"stored"`
	Sent   count  `json:"sent"`
	Limits string `json:"limits"` // the maximum age and size, or ""
	// Dropped counts the messages that the limits deleted before a group had finished them.
	Dropped count `json:"dropped"`
	// Unread is set if the topic has messages and no group is bound to it.
	Unread bool `json:"unread"`
	// Unique says until when a unique key is taken. It is empty if only time frees a key.
	Unique string `json:"unique"`
	// Priorities is set if the topic has priorities. Queues counts all three levels.
	Priorities bool `json:"priorities"`
}

func topics(ctx context.Context, broker *client.Client, q url.Values) (any, error) {
	topics, err := broker.ListTopics(ctx)
	if err != nil {
		return nil, err
	}
	limits, err := broker.TopicLimits(ctx)
	if err != nil {
		return nil, err
	}
	rules, err := plumbing.TopicRules(ctx, broker)
	if err != nil {
		return nil, err
	}
	backlog, err := broker.Backlog(ctx, client.BacklogFilter{})
	if err != nil {
		return nil, err
	}
	list, err := summary.Unread(ctx, broker, backlog)
	if err != nil {
		return nil, err
	}
	unread := map[string]bool{}
	for _, t := range list {
		unread[t.Topic] = true
	}
	rows := make([]topicRow, len(topics))
	for i, x := range topics {
		l := limits[x.ID]
		rows[i] = topicRow{
			Topic: x.Name, Queues: int(x.Queues), Stored: count(x.Messages), Sent: count(x.Sent),
			Limits: limitsText(l), Dropped: count(l.Dropped), Unread: unread[x.Name],
			Priorities: rules[x.ID].LevelQueues != 0,
		}
		if until := rules[x.ID].UniqueUntil; until != protocol.UniqueUntilWindow {
			rows[i].Unique = until.String()
			switch unique, err := plumbing.UniqueRules(ctx, broker, x.Name); {
			case err == nil && unique.Topic.ForMs != 0:
				rows[i].Unique += ", at most " + protocol.TextOfMs(uint64(x.UniqueKeyMs))
			case err != nil && !errors.Is(err, client.ErrTopicNotFound): // the topic may just have been deleted
				return nil, err
			}
		}
	}
	chosen, err := choose(rows, q)
	return map[string]any{"list": chosen}, err
}

func limitsText(l client.TopicLimits) string {
	var list []string
	if l.MaxAge > 0 {
		list = append(list, protocol.TextOfMs(uint64(l.MaxAge.Milliseconds())))
	}
	if l.MaxBytes > 0 {
		list = append(list, protocol.TextOfBytes(uint64(l.MaxBytes)))
	}
	return strings.Join(list, ", ")
}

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

// stored lists the newest messages of each queue of a topic, without consuming them. A filter by key also finds older
// messages.
func stored(ctx context.Context, broker *client.Client, q url.Values) (any, error) {
	topics, err := broker.ListTopics(ctx)
	if err != nil {
		return nil, err
	}
	i, found := slices.BinarySearchFunc(topics, q.Get("topic"), func(x client.TopicInfo, name string) int { return cmp.Compare(x.Name, name) })
	if !found {
		return nil, client.ErrTopicNotFound
	}
	queues := int(topics[i].Queues)
	var peeked peekedRows
	for queue := range min(queues, maxLookedQueues) {
		ends, err := broker.Peek(ctx, topics[i].Name, queue, math.MaxUint64, 1)
		if err != nil {
			return nil, err
		}
		if err := peeked.add(ctx, broker, topics[i].Name, queue, ends.End-min(ends.End, shownOfQueue)); err != nil {
			return nil, err
		}
	}
	rows, searched, err := addKeyMatches(ctx, broker, q, append([]storedRow{}, peeked.rows...))
	if err != nil {
		return nil, err
	}
	slices.SortStableFunc(rows, func(a, b storedRow) int { return b.Sent.Compare(a.Sent) })
	delayed, err := admin.CountDelayed(ctx, broker, topics[i].Name)
	if err != nil {
		return nil, err
	}
	unique, err := uniqueRulesOf(ctx, broker, topics[i].Name)
	if err != nil {
		return nil, err
	}
	chosen, err := chooseJobs(ctx, broker, rows, q)
	return map[string]any{
		"list": chosen, "queues": queues, "looked": min(queues, maxLookedQueues), "searched": searched, "unreadable": peeked.unreadable,
		"delayed": count(delayed), "unique": unique,
	}, err
}

type uniqueRuleRow struct {
	Tag    string `json:"tag"`
	Rule   string `json:"rule"`
	Source string `json:"source"`
}

// uniqueRulesOf lists the tags of a topic that have their own rule for unique keys.
func uniqueRulesOf(ctx context.Context, broker *client.Client, topic string) ([]uniqueRuleRow, error) {
	has, err := plumbing.UniqueRules(ctx, broker, topic)
	rows := make([]uniqueRuleRow, len(has.Rules))
	for i, x := range has.Rules {
		rows[i] = uniqueRuleRow{x.Tag, x.String(), plumbing.SourceOf(x.Declared)}
	}
	return rows, err
}

// peekedRows collects messages of several queues, and counts those that are damaged.
type peekedRows struct {
	rows       []storedRow
	unreadable count
}

// add adds up to shownOfQueue messages of a queue, starting at offset.
func (p *peekedRows) add(ctx context.Context, broker *client.Client, topic string, queue int, offset uint64) error {
	some, unreadable, err := jobsearch.PeekReadable(ctx, func(ctx context.Context, offset uint64, size int) (*client.Peeked, error) {
		return broker.Peek(ctx, topic, queue, offset, size)
	}, offset, shownOfQueue)
	if err != nil {
		return err
	}
	for _, m := range some.Messages {
		p.rows = append(p.rows, storedRowOf(topic, queue, m))
	}
	p.unreadable += count(unreadable)
	return nil
}

func storedRowOf(topic string, queue int, m *client.StoredMessage) storedRow {
	row := storedRow{ID: m.ID.String(), Topic: topic, Queue: queue, Offset: count(m.Offset), Sent: m.BornAt.UTC()}
	row.Priority = m.Priority().String()
	if m.Err() == nil {
		row.Key, row.Tag = m.Key(), m.Tag()
	}
	return row
}

// ready lists the messages of a topic that a group gets next: the first undelivered ones of each queue.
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
	peeked, queues, waiting := peekedRows{}, 0, count(0)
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
			if waiting += count(c.Waiting); c.Next == c.End {
				continue
			}
			if queues++; queues > maxLookedQueues {
				continue
			}
			if err := peeked.add(ctx, broker, topic, int(c.Queue), c.Next); err != nil {
				return nil, err
			}
		}
	}
	rows := peeked.rows
	slices.SortStableFunc(rows, func(a, b storedRow) int { return cmp.Or(a.rank()-b.rank(), a.Sent.Compare(b.Sent)) })
	rows, err = waitingOf(ctx, broker, group, rows[:min(len(rows), pageRows)])
	if err != nil {
		return nil, err
	}
	chosen, err := chooseJobs(ctx, broker, rows, q)
	return map[string]any{
		"topic": topic, "topics": topics, "ready": n[topic], "later": waiting - min(waiting, suspended[topic]), "list": chosen, "keys": keys,
		"unreadable": peeked.unreadable,
	}, err
}

// waitingOf returns the rows that the group will still receive. It omits cancelled messages and those that the tag
// filter skips.
func waitingOf(ctx context.Context, broker *client.Client, group string, rows []storedRow) (waiting []storedRow, err error) {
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
