package console

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"maps"
	"net/url"
	"slices"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/internal/system/plumbing"
)

// This file lists the ready and the blocked jobs of a group. The broker lists those that the group's cursors have
// passed, such as retried dead letters. The messages from a cursor on are ready too, and are read from their queues.

// passedJobs reads the ready or the blocked jobs that a group's cursors have passed, and notes what it leaves out.
type passedJobs struct {
	broker                 *client.Client
	group, topic, orderKey string // an empty topic or order key selects all
	blocked                bool

	unreadable  count // damaged messages
	leaderIsOld bool  // the cluster's leader runs version 0.12, which cannot list these jobs
}

// all is a messageSource.
func (p *passedJobs) all(ctx context.Context) iter.Seq2[*client.StoredMessage, error] {
	return func(yield func(*client.StoredMessage, error) bool) {
		for m, err := range clienthook.Of(p.broker).WaitingMessages(ctx, p.group, p.topic, p.blocked, p.orderKey) {
			switch {
			case errors.Is(err, client.ErrUnsupported):
				p.leaderIsOld = true
				return
			case err == nil && m.Err() != nil:
				p.unreadable++
			case !yield(m, err):
				return
			}
		}
	}
}

// firstRows returns up to pageRows messages of a source. more reports that it may have further ones.
func firstRows(ctx context.Context, source messageSource) (rows []storedRow, more bool, err error) {
	partial, err := readSources(ctx, func(m *client.StoredMessage) bool {
		if more = len(rows) == pageRows; !more {
			rows = append(rows, storedRowOf(m))
		}
		return !more
	}, source)
	return rows, more || partial, err
}

// blockedJobs lists the blocked jobs of a group, or those of the order key in the parameter "key".
func blockedJobs(ctx context.Context, broker *client.Client, group string, q url.Values) (map[string]any, error) {
	backlog, err := broker.Backlog(ctx, client.BacklogFilter{Group: group})
	if err != nil {
		return nil, err
	}
	var topics []string
	for i := range backlog {
		if backlog[i].ForKeys > 0 {
			topics = append(topics, backlog[i].Topic)
		}
	}
	hidden, err := hiddenTopics(ctx, broker, topics)
	if err != nil {
		return nil, err
	}
	passed := passedJobs{broker: broker, group: group, orderKey: q.Get("key"), blocked: true}
	chosen, err := chooseBlocked(ctx, passed.all, q)
	return map[string]any{
		"list": chosen, "hidden": hidden, "unreadable": passed.unreadable, "leader_is_old": passed.leaderIsOld,
	}, err
}

func chooseBlocked(ctx context.Context, passed messageSource, q url.Values) (list[storedRow], error) {
	if !isPlain(q) {
		return chooseStored(ctx, withOrder(q, "sent", false), passed)
	}
	rows, more, err := firstRows(ctx, passed)
	if err != nil {
		return list[storedRow]{}, err
	}
	chosen, err := choose(rows, withOrder(nil, "sent", false))
	chosen.More = more
	return chosen, err
}

// ready lists the ready jobs of a group, in all of its topics or in one.
func ready(ctx context.Context, broker *client.Client, group string, q url.Values) (map[string]any, error) {
	backlog, err := broker.Backlog(ctx, client.BacklogFilter{Group: group})
	if err != nil {
		return nil, err
	}
	topic, n, total, filtered := q.Get("topic"), map[string]count{}, count(0), false
	for i := range backlog {
		x := &backlog[i]
		if n[x.Topic] = count(x.Ready); topic == "" || topic == x.Topic {
			total, filtered = total+count(x.Ready), filtered || x.Filtered
		}
	}
	_, topics := choices(n, topic)
	info, err := plumbing.ShowGroup(ctx, broker, group)
	if err != nil {
		return nil, err
	}
	var keys []client.Key
	if info.Rules.Fair {
		if keys, err = broker.Keys(ctx, group); err != nil {
			return nil, err
		}
	}
	hidden, err := hiddenTopics(ctx, broker, slices.Sorted(maps.Keys(n)))
	if err != nil {
		return nil, err
	}
	scan := topicScan{broker: broker}
	for _, c := range info.Cursors {
		if c.Next < c.End && (c.Topic == topic || topic == "" && !slices.Contains(hidden, c.Topic)) {
			scan.ranges = append(scan.ranges, queueRange{c.Topic, int(c.Queue), c.Next, c.End})
		}
	}
	passed := passedJobs{broker: broker, group: group, topic: topic}
	chosen, err := chooseReady(ctx, passed.all, &scan, q)
	if err != nil {
		return nil, err
	}
	numChosen := len(chosen.Rows)
	chosen.Rows, err = readyOf(ctx, broker, group, chosen.Rows)
	chosen.Found -= numChosen - len(chosen.Rows)
	if chosen.More && !filtered && int(total) > chosen.Found {
		chosen.Found, chosen.More = int(total), false
	}
	return map[string]any{
		"topic": topic, "topics": topics, "ready": total, "filtered": filtered, "hidden": hidden, "list": chosen,
		"keys": largestBacklogs(info, keys), "unreadable": scan.unreadable + passed.unreadable,
		"leader_is_old": passed.leaderIsOld,
	}, err
}

// hiddenTopics returns those of the topics that the user may not look at. It reuses the slice.
func hiddenTopics(ctx context.Context, broker *client.Client, topics []string) ([]string, error) {
	listed, err := broker.ListTopics(ctx)
	return slices.DeleteFunc(topics, func(name string) bool {
		_, found := slices.BinarySearchFunc(listed, name, func(x client.TopicInfo, name string) int {
			return cmp.Compare(x.Name, name)
		})
		return found
	}), err
}

func chooseReady(ctx context.Context, passed messageSource, scan *topicScan, q url.Values) (list[storedRow], error) {
	if !isPlain(q) {
		return chooseStored(ctx, withOrder(q, "sent", false), passed, scan.all)
	}
	rows, more, err := firstRows(ctx, passed)
	if err != nil {
		return list[storedRow]{}, err
	}
	unreached, err := scan.sample(ctx, uint64(max(shownOfQueue, pageRows/max(len(scan.ranges), 1))))
	if err != nil {
		return list[storedRow]{}, err
	}
	rows = append(rows, unreached...)
	slices.SortStableFunc(rows, func(a, b storedRow) int { return cmp.Or(a.rank()-b.rank(), a.Sent.Compare(b.Sent)) })
	chosen, err := choose(rows, nil)
	chosen.More = more || !scan.isOver()
	return chosen, err
}

// readyOf returns the rows that the group can receive. It omits cancelled messages, those that the tag filter skips,
// and the second row of a message that a cursor has passed while the list was read.
func readyOf(ctx context.Context, broker *client.Client, group string, rows []storedRow) ([]storedRow, error) {
	ready := []storedRow{}
	isReady := func(g client.JobStatus) bool { return g.Group == group && g.State == client.JobWaiting && g.Left == 0 }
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
		if slices.ContainsFunc(m.Groups, isReady) && !slices.Contains(ready, row) {
			ready = append(ready, row)
		}
	}
	return ready, nil
}
