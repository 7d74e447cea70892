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
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/text/timetext"
)

// actionLine is the JSON form of an administrative action.
type actionLine struct {
	Time     time.Time `json:"time"`
	ForS     float64   `json:"for_s,omitempty"`
	Requests int       `json:"requests"`
	Action   string    `json:"action"`
	Result   string    `json:"result"` // "done", or the status with which it was refused
	Error    string    `json:"error,omitempty"`
	Topic    string    `json:"topic,omitempty"`
	Group    string    `json:"group,omitempty"`
	Session  string    `json:"session,omitempty"` // a string, because it may not fit a float64
	Consumer string    `json:"consumer,omitempty"`
	Messages uint64    `json:"messages,omitempty"`
	Names    []string  `json:"names,omitempty"`
	Details  string    `json:"details,omitempty"`
	User     string    `json:"user,omitempty"` // the logged-in user
	Client   string    `json:"client"`
	Address  string    `json:"address"`
}

func actionLineOf(x *admin.Action) actionLine {
	line := actionLine{
		Time: x.Time.UTC(), ForS: timetext.Seconds(x.For), Requests: x.Requests, Action: x.Name, Result: resultOf(x), Error: x.Error, Topic: x.Topic, Group: x.Group,
		Consumer: x.ConsumerID, Messages: x.Messages, Names: strings.Fields(x.Names), Details: x.Details, User: x.User, Client: x.ClientInfo, Address: x.Address,
	}
	if x.SessionID != 0 {
		line.Session = fmt.Sprint(x.SessionID)
	}
	return line
}

func resultOf(x *admin.Action) string {
	if x.Status == client.StatusOK {
		return "done"
	}
	return x.Status.String()
}

// actionSubject formats the ABOUT column: the request count, the consumer, the first three names and the details.
func actionSubject(x *admin.Action) string {
	var list []string
	if x.Requests > 1 {
		list = append(list, fmt.Sprintf("%d requests", x.Requests))
	}
	if x.ConsumerID != "" {
		list = append(list, escaped(x.ConsumerID))
	}
	if x.Names != "" {
		names := strings.Fields(x.Names)
		if len(names) > 3 {
			names = append(names[:3], "...")
		}
		list = append(list, escaped(strings.Join(names, " ")))
	}
	if x.Details != "" {
		list = append(list, escaped(x.Details))
	}
	return cmp.Or(strings.Join(list, ", "), "-")
}

// actorText formats the logged-in user, if there is one, and the client's description of itself.
func actorText(x *admin.Action) string {
	who := cmp.Or(escaped(x.ClientInfo), "-")
	if x.User != "" {
		who = "user " + escaped(x.User) + ", " + who
	}
	return who
}

func (a *app) actionsCommand() *cobra.Command {
	var f admin.ActionFilter
	c := &cobra.Command{
		Use:   "actions",
		Short: "List administrative actions and who performed them",
		Long: `Lists the administrative actions that the broker has recorded, newest first, including those that it
refused. The list covers released and extended leases, fenced sessions, changes to groups and
topics, retried and dropped dead letters, and cancelled, recalled and rescheduled messages. It does
not cover what consumers do with their own messages. Similar requests that arrive in quick
succession on one connection share a line.

  MESSAGES  number of messages that were changed or lost their lease
  BY        the logged-in user, the client's description of itself, and its address; only the
            user is authenticated
  ABOUT     the number of requests if there were several, the affected consumer, the message IDs
            or positions (queue/offset), and the options of the command

In a cluster, each node records only what it did as the leader, and the command lists the actions of
the current leader. The other nodes keep theirs in the directory actions/ of their data directories.`,
		Args: noArguments,
		PreRunE: func(c *cobra.Command, _ []string) error {
			if c.Flags().Changed("since") && f.Within == 0 {
				return usageError{errors.New("--since needs a value")}
			}
			return atLeastOne(c, "max", f.Max)
		},
		RunE: a.connects(func(ctx context.Context, c *client.Client, _ []string) error { return a.listActions(ctx, c, f) }),
	}
	flags := c.Flags()
	flags.StringVar(&f.Group, "group", "", "show only actions on this group")
	flags.StringVar(&f.Topic, "topic", "", "show only actions on this topic")
	flags.Func("since", "show only actions since this `TIME`: "+pastMomentHelp, func(s string) error {
		now := time.Now()
		since, err := parseTime(s, now)
		if f.Within = 0; err != nil || since.IsZero() {
			return err
		}
		if f.Within = now.Sub(since); f.Within < 0 {
			return errors.New("that is in the future")
		}
		return nil
	})
	flags.IntVar(&f.Max, "max", 0, "maximum number of actions to show (default: all)")
	return c
}

func (a *app) listActions(ctx context.Context, c *client.Client, f admin.ActionFilter) error {
	damaged := 0
	f.Damaged, f.AnswerWithin = func(entries int) { damaged += entries }, a.timeout
	toJSON := func(x *admin.Action) any { return actionLineOf(x) }
	n, err := printWhileListing(a, admin.Actions(ctx, c, f), 0, "WHEN\tACTION\tTOPIC\tGROUP\tMESSAGES\tRESULT\tBY\tABOUT", toJSON, actionRow)
	if err != nil {
		return err
	}
	if n == 0 {
		a.note("no actions")
	}
	if damaged > 0 {
		a.note("%s of the action log could not be read; this is normal after a crash",
			countedAs(damaged, "entry", "entries"))
	}
	return nil
}

func actionRow(x *admin.Action) string {
	return fmt.Sprintf("%s\t%s\t%s\t%s\t%d\t%s\t%s, %s\t%s", shownMoment(x.Time), escaped(x.Name), cmp.Or(escaped(x.Topic), "-"),
		cmp.Or(escaped(x.Group), "-"), x.Messages, resultOf(x), actorText(x), escaped(x.Address), actionSubject(x))
}
