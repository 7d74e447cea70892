package main

import (
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/plaintext"
)

func (a *app) dlqCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "dlq",
		Short: "List, show, retry and drop dead letters: messages that a group has given up",
		Long: `A message that a group has tried too often, or whose consumer has rejected it, is a dead letter of that group: the group does not
get it any more, until it is retried. Other groups notice nothing.`,
		Args: onlyCommands, RunE: needsSubcommand,
	}
	c.AddCommand(a.dlqList(), a.dlqShow(), a.dlqHandle(retryDead), a.dlqHandle(dropDead))
	return c
}

// deadFlags say which dead letters are meant.
type deadFlags struct {
	group        string
	topic        string
	text         string
	kind         string
	key          string
	id           string
	older, newer time.Duration

	narrowed bool // one of the filters is there
}

// deadFilters are the flags that leave dead letters out.
var deadFilters = []string{"topic", "error", "kind", "key", "id", "older-than", "newer-than"}

func (f *deadFlags) add(c *cobra.Command) {
	flags := c.Flags()
	flags.StringVar(&f.group, "group", "", "group whose dead letters are meant")
	c.MarkFlagRequired("group")
	flags.StringVar(&f.topic, "topic", "", "only those of this topic")
	flags.StringVar(&f.text, "error", "", "only those with this `TEXT` in their last error")
	flags.StringVar(&f.kind, "kind", "", "only those with this `KIND` of error, as list shows it")
	flags.StringVar(&f.key, "key", "", "only those with this key")
	flags.StringVar(&f.id, "id", "", "only the message with this `ID`")
	durationVar(flags, &f.older, "older-than", 0, "only those that have been dead for longer")
	durationVar(flags, &f.newer, "newer-than", 0, "only those that have been dead for less time")
}

// check refuses filters without a value, as a script has them from a variable that it has not set: all would be meant.
func (f *deadFlags) check(c *cobra.Command) error {
	for _, name := range deadFilters {
		flag := c.Flags().Lookup(name)
		if !flag.Changed {
			continue
		}
		if value := flag.Value.String(); value == "" || value == "0s" {
			return usageError{fmt.Errorf("--%s is there without a value", name)}
		}
		f.narrowed = true
	}
	return nil
}

// query is what the flags say. Answers may take as long as --timeout says, each of them.
func (a *app) deadQuery(f *deadFlags) (q client.DeadQuery, err error) {
	q = client.DeadQuery{Topic: f.topic, Error: f.text, Kind: client.ErrorKind(f.kind), Key: f.key, AnswerWithin: a.timeout}
	now := time.Now()
	if f.older > 0 {
		q.DiedBefore = now.Add(-f.older)
	}
	if f.newer > 0 {
		q.DiedAfter = now.Add(-f.newer)
	}
	if f.id != "" {
		q.ID, err = parseMessageName(f.id)
	}
	return q, err
}

// parseMessageName reads the id of a message, or the name that it had while it was delayed.
func parseMessageName(s string) (client.MessageID, error) {
	id, err := client.ParseMessageID(s)
	if err == nil {
		return id, nil
	}
	if delayed, delayedErr := client.ParseDelayedID(s); delayedErr == nil {
		return delayed.ID, nil
	}
	return id, usageError{err}
}

// escaped is a text of users for a line at a terminal: what would move the cursor or change colours is shown as \x1b.
func escaped(s string) string { return plaintext.Escape(s) }

// shownMoment is a moment as a table has it.
func shownMoment(t time.Time) string {
	if t.IsZero() {
		return "-"
	}
	return t.Format(time.DateTime)
}

var errAllMeant = errors.New("that means all dead letters of the group: name a filter, as in --error TEXT, or say --everything")
