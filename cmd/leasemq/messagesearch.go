package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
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
	m, err := c.FindDelayed(ctx, client.DelayedID{ID: id})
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
	m, err := c.FindDelayed(ctx, id)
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
