package main

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/admin/jobsearch"
	"github.com/leasemq/leasemq/internal/admin/messagejson"
	"github.com/leasemq/leasemq/internal/admin/summary"
	"github.com/leasemq/leasemq/protocol"
)

func messageSearch(a *app) *cobra.Command {
	var q jobsearch.Query
	c := &cobra.Command{
		Use:   "search TERM...",
		Short: "Find jobs by their task, arguments or keys",
		Long: `Finds the messages that match all terms, and prints each with its state as soon as it is found. With
-o json, each is one line in the form of 'leasemq message show'.

  task:charge    the tag is charge, or ends in .charge
  order_id:17    a JSON body has this field and value, at any depth
  key:order-17   the key, the order key, or the unique key with or without its task's name
  order-17       such a key or task, or a whole word of the body in any case

There is no index, so the search reads the stored messages, newest first. Ctrl-C stops it, and
standard error says what it has not read. The exit code is 1 if nothing was found.`,
		Args: func(_ *cobra.Command, args []string) error {
			if strings.TrimSpace(strings.Join(args, "")) == "" {
				return usageError{errors.New("name what to search for, such as order_id:17")}
			}
			return nil
		},
		PreRunE: func(c *cobra.Command, _ []string) error { return atLeastOne(c, "max", q.Max) },
		RunE: a.connects(func(ctx context.Context, c *client.Client, args []string) error {
			if id, err := parseMessageName(args[0]); err == nil && len(args) == 1 && isStored(ctx, a, c, id, q.Topic) {
				return printMatch(ctx, a, c, client.DelayedID{ID: id})
			}
			q.Text, q.Keys = jobsearch.JoinTerms(args), []string{strings.Join(args, " ")}
			return searchMessages(ctx, a, c, q)
		}),
	}
	c.Flags().StringVar(&q.Topic, "topic", "", "search only this topic")
	c.Flags().IntVar(&q.Max, "max", 20, "stop after this many matches")
	return c
}

// isStored reports whether a message with the ID exists in a topic, or in any topic. If not, the ID may be part of a body.
func isStored(ctx context.Context, a *app, c *client.Client, id client.MessageID, topic string) bool {
	ctx, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	m, err := c.FindJob(ctx, client.JobRef{Delayed: client.DelayedID{ID: id}})
	return err == nil && (topic == "" || m.Topic == topic)
}

func searchMessages(ctx context.Context, a *app, c *client.Client, q jobsearch.Query) error {
	began, printed := time.Now(), 0
	q.Report = func(r *jobsearch.Result) error {
		for ; printed < len(r.Matches); printed++ {
			if err := printMatch(ctx, a, c, r.Matches[printed].ID); err != nil {
				return err
			}
		}
		return nil
	}
	q.AnswerWithin = a.timeout
	r, err := jobsearch.Search(ctx, c, q)
	if err != nil {
		return err
	}
	gaps := r.Gaps(time.Since(began).Round(100 * time.Millisecond))
	if len(gaps) > 0 {
		a.note("The search is incomplete. %s", strings.Join(gaps, " "))
	}
	if printed == 0 {
		return fmt.Errorf("no match among %s", counted(r.Read, "message"))
	}
	return nil
}

// printMatch prints a message on one line.
func printMatch(ctx context.Context, a *app, c *client.Client, id client.DelayedID) error {
	ctx, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	m, err := c.FindJob(ctx, client.JobRef{Delayed: id})
	if _, refused := errors.AsType[*client.StatusError](err); refused || errors.Is(err, client.ErrMessageNotFound) {
		a.note("the message %s matches, but its state is unknown: %v", id.ID, err)
		return nil
	} else if err != nil {
		return err
	}
	d, err := messagejson.ReadDetails(ctx, c, m)
	if err != nil {
		return err
	}
	if m.State == client.MessageDelayed {
		d.Stored, _ = c.PeekDelayed(ctx, m.Topic, m.Delayed) // it may have become due
	}
	if a.json() {
		return jsonTo(a.stdout, d.Status())
	}
	var states []string
	for i := range m.Groups {
		states = append(states, m.Groups[i].Group+": "+summary.StateOf(ctx, c, m, &m.Groups[i], d.Stored))
	}
	if len(states) == 0 && strings.HasPrefix(m.Topic, protocol.DeadLetterPrefix) {
		states = []string{"copy of a dead letter"}
	}
	tag, body := "", []byte(nil)
	if d.Stored != nil {
		tag = d.Stored.Tag()
		body, _ = d.Stored.Body() // the line is of use without it
	}
	_, err = fmt.Fprintf(a.stdout, "%s  %s  %s  %s  %s  %s\n", m.ID, shownMoment(m.BornAt), m.Topic, cmp.Or(escaped(tag), "-"),
		cmp.Or(strings.Join(states, ", "), string(m.State)), beginningOf(body))
	return err
}

// The message ids of RocketMQ clients are not unique, so the gateway appends "#" and a digest to make a unique key. The
// broker indexes only whole keys, and a search by id has to read the topic.

func isRocketMQID(s string) bool {
	_, err := hex.DecodeString(s)
	return len(s) == 34 && err == nil
}

// findByUniqueKey returns the message with a unique key, or else the messages with that RocketMQ id.
func (a *app) findByUniqueKey(ctx context.Context, c *client.Client,
	topic, key string) ([]*client.MessageStatus, error) {
	m, err := callWithin(ctx, a.timeout, func(ctx context.Context) (*client.MessageStatus, error) {
		return c.FindJob(ctx, client.JobRef{Topic: topic, UniqueKey: key})
	})
	if errors.Is(err, client.ErrMessageNotFound) && isRocketMQID(key) {
		return a.findByRocketMQID(ctx, c, topic, key)
	}
	return []*client.MessageStatus{m}, err
}

// findByRocketMQID applies --timeout to each request, because the whole search can take much longer.
func (a *app) findByRocketMQID(ctx context.Context, c *client.Client,
	topic, id string) ([]*client.MessageStatus, error) {
	s := &keySearch{peekFlags: &peekFlags{topic: topic, max: protocol.MaxPeekMessages}, app: a, client: c}
	s.match = func(m *client.StoredMessage) bool { return strings.HasPrefix(m.UniqueKey(), id+"#") }
	ids, err := s.searchEverywhere(ctx)
	if err != nil {
		return nil, err
	}
	if len(ids) == 0 {
		return nil, client.ErrMessageNotFound
	}
	found := make([]*client.MessageStatus, len(ids))
	for i := 0; err == nil && i < len(ids); i++ {
		found[i], err = callWithin(ctx, a.timeout, func(ctx context.Context) (*client.MessageStatus, error) {
			return c.FindJob(ctx, client.JobRef{Delayed: ids[i]})
		})
	}
	return found, err
}

// searchEverywhere returns the matches among the topic's delayed messages and in its queues. The latter have no handle.
// It reads the queues last, so that it does not miss a message that becomes ready meanwhile.
func (s *keySearch) searchEverywhere(ctx context.Context) (ids []client.DelayedID, err error) {
	for delayed, err := range s.app.listDelayed(ctx, s.client, s.topic, delayedMatch{}) {
		if err != nil {
			return nil, err
		}
		m, err := callWithin(ctx, s.app.timeout, func(ctx context.Context) (*client.StoredMessage, error) {
			return s.client.PeekDelayed(ctx, s.topic, delayed.ID)
		})
		if err == nil && s.match(m) {
			ids = append(ids, delayed.ID)
		} else if err != nil && !errors.Is(err, client.ErrNotPending) {
			return nil, err
		}
	}
	topics, err := callWithin(ctx, s.app.timeout, s.client.ListTopics)
	if err != nil {
		return nil, err
	}
	for _, t := range topics {
		for queue := 0; t.Name == s.topic && queue < int(t.Queues); queue++ {
			matches, err := s.searchQueue(ctx, queue)
			if err != nil {
				return nil, err
			}
			for _, m := range matches {
				if !slices.ContainsFunc(ids, func(id client.DelayedID) bool { return id.ID == m.ID }) {
					ids = append(ids, client.DelayedID{ID: m.ID})
				}
			}
		}
	}
	return ids, nil
}

// cancelByUniqueKey cancels the message with a unique key, or else the only message with that RocketMQ id.
func (a *app) cancelByUniqueKey(ctx context.Context, c *client.Client, topic, key, group string) error {
	jobs, err := callWithin(ctx, a.timeout, func(ctx context.Context) ([]client.CancelledJob, error) {
		return c.CancelJob(ctx, client.JobRef{Topic: topic, UniqueKey: key, Group: group})
	})
	if !errors.Is(err, client.ErrMessageNotFound) || !isRocketMQID(key) {
		return a.showCancelled(jobs, err)
	}
	found, err := a.findByRocketMQID(ctx, c, topic, key)
	if err != nil {
		return err
	}
	if len(found) > 1 {
		return fmt.Errorf("nothing was cancelled: %d messages have this id; to choose one, run: "+
			"leasemq message show --topic %s --unique-key %s", len(found), topic, key)
	}
	return a.showCancelled(callWithin(ctx, a.timeout, func(ctx context.Context) ([]client.CancelledJob, error) {
		delayed := client.DelayedID{Handle: found[0].Delayed.Handle, ID: found[0].ID}
		return c.CancelJob(ctx, client.JobRef{Delayed: delayed, Group: group})
	}))
}

// callWithin calls f with a timeout.
func callWithin[T any](ctx context.Context, timeout time.Duration, f func(context.Context) (T, error)) (T, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return f(ctx)
}
