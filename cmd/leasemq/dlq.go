package main

import (
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/admin/summary"
	"github.com/leasemq/leasemq/internal/text/plaintext"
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
	noun    string // the word for one job in this state
	gone    string // describes jobs that have left the state
	command string // the parent of the "list" subcommand
	list    summary.List
	// aged is the help of the age filters. Its %s is filled with older for --older-than, and with "less" for
	// --newer-than.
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

// deadFlags are the flags that select dead letters or retrying jobs.
type deadFlags struct {
	group        string
	topic        string
	text         string
	kind         string
	key          string
	tag          string
	id           string
	older, newer time.Duration

	narrowed bool // at least one filter was given; set by check
}

// deadFilters are the names of the flags that narrow the selection.
var deadFilters = []string{"topic", "error", "kind", "key", "tag", "id", "older-than", "newer-than"}

func (f *deadFlags) addFilters(c *cobra.Command, of *jobState) {
	flags, selects := c.Flags(), "select "+of.noun+"s "
	flags.StringVar(&f.topic, "topic", "", selects+"of this topic")
	flags.StringVar(&f.text, "error", "", selects+"whose last error contains this `TEXT`")
	flags.StringVar(&f.kind, "kind", "", selects+"with this `KIND` of error, as '"+of.command+" list' shows it")
	flags.StringVar(&f.key, "key", "", selects+"with this key")
	flags.StringVar(&f.tag, "tag", "", selects+"with this `TAG`, such as the name of a task")
	flags.StringVar(&f.id, "id", "", "select the message with this `ID`")
	durationVar(flags, &f.older, "older-than", 0, "select "+fmt.Sprintf(of.aged, of.older))
	durationVar(flags, &f.newer, "newer-than", 0, "select "+fmt.Sprintf(of.aged, "less"))
}

// check sets f.narrowed and rejects empty filters. An unset variable in a script would otherwise select every job.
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

// deadQuery converts the flags to a query. --timeout applies to each answer separately.
func (a *app) deadQuery(f *deadFlags) (q client.DeadQuery, err error) {
	q = client.DeadQuery{
		Topic: f.topic, Error: f.text, Kind: client.ErrorKind(f.kind), Key: f.key, Tag: f.tag, AnswerWithin: a.timeout,
	}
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

// parseMessageName parses a message ID or a delayed ID, and returns the message ID.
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

// escaped makes user-supplied text safe for one line of a terminal, by escaping control characters as in \x1b.
func escaped(s string) string { return plaintext.Escape(s) }

// shownMoment formats a time for a table. The zero time is "-".
func shownMoment(t time.Time) string {
	if t.IsZero() {
		return "-"
	}
	return t.Format(time.DateTime)
}
