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

// passedJobs returns the source of the ready or blocked jobs that the cursors have passed. It leaves out damaged
// messages, and counts them in unreadable.
func passedJobs(broker *client.Client, group, topic string, blocked bool, orderKey string, unreadable *count) messageSource {
	return func(ctx context.Context) iter.Seq2[*client.StoredMessage, error] {
		return func(yield func(*client.StoredMessage, error) bool) {
			for m, err := range clienthook.Of(broker).WaitingMessages(ctx, group, topic, blocked, orderKey) {
				switch {
				case !blocked && errors.Is(err, client.ErrUnsupported): // the cluster's leader is not upgraded yet
					return
				case err == nil && m.Err() != nil:
					*unreadable++
				case !yield(m, err):
					return
				}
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
	var unreadable count
	source := passedJobs(broker, group, "", true, q.Get("key"), &unreadable)
	if !isPlain(q) {
		chosen, err := chooseStored(ctx, withOrder(q, "sent", false), source)
		return map[string]any{"list": chosen, "unreadable": unreadable}, err
	}
	rows, more, err := firstRows(ctx, source)
	if err != nil {
		return nil, err
	}
	chosen, err := choose(rows, withOrder(nil, "sent", false))
	chosen.More = more
	return map[string]any{"list": chosen, "unreadable": unreadable}, err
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
	chosen, err := chooseReady(ctx, passedJobs(broker, group, topic, false, "", &scan.unreadable), &scan, q)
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
		"keys": largestBacklogs(info, keys), "unreadable": scan.unreadable,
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
