package main

import (
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/plaintext"
	"github.com/leasemq/leasemq/internal/summary"
)

func (a *app) dlqCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "dlq",
		Short: "List, show, retry and drop dead letters",
		Long: `A message becomes a dead letter of a group when it has used up its attempts, or when a consumer
rejects it. The group does not receive the message again unless you retry it. Other groups are not
affected.`,
		Args: onlyCommands, RunE: needsSubcommand,
	}
	c.AddCommand(a.dlqList(deadJobs), a.dlqShow(), a.dlqHandle(retryDead), a.dlqHandle(dropDead))
	return c
}

// jobState holds what differs between the commands for dead letters, for retrying jobs and for open jobs.
type jobState struct {
	noun    string // for one job
	gone    string // what a job is that has left the state
	command string // that has the subcommand list
	list    summary.List
	// aged is the help of the age filters. Its placeholder is older for --older-than, and "less" for --newer-than.
	aged, older string
}

var deadJobs = &jobState{
	noun: "dead letter", gone: "no longer dead letters", command: "dlq", list: summary.DeadJobs,
	aged: "messages that have been dead for %s than this", older: "longer",
}

// matching says how many jobs of a group match a filter.
func (s *jobState) matching(n uint64, group string) string {
	if n == 1 {
		return fmt.Sprintf("1 %s of %s matches", s.noun, group)
	}
	return fmt.Sprintf("%s of %s match", counted(n, s.noun), group)
}

// deadFlags say which dead letters or retrying jobs are meant.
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

func (f *deadFlags) addFilters(c *cobra.Command, of *jobState) {
	flags, selects := c.Flags(), "select "+of.noun+"s "
	flags.StringVar(&f.topic, "topic", "", selects+"of this topic")
	flags.StringVar(&f.text, "error", "", selects+"whose last error contains this `TEXT`")
	flags.StringVar(&f.kind, "kind", "", selects+"with this `KIND` of error, as '"+of.command+" list' shows it")
	flags.StringVar(&f.key, "key", "", selects+"with this key")
	flags.StringVar(&f.id, "id", "", "select the message with this `ID`")
	durationVar(flags, &f.older, "older-than", 0, "select "+fmt.Sprintf(of.aged, of.older))
	durationVar(flags, &f.newer, "newer-than", 0, "select "+fmt.Sprintf(of.aged, "less"))
}

// check refuses filters without a value, as a script has them from a variable that it has not set: all would be meant.
func (f *deadFlags) check(c *cobra.Command) error {
	for _, name := range deadFilters {
		flag := c.Flags().Lookup(name)
		if !flag.Changed {
			continue
		}
		if value := flag.Value.String(); value == "" || value == "0s" {
			return usageError{fmt.Errorf("--%s needs a value", name)}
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
