package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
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

// jobAction describes a command that changes all jobs that match a filter.
type jobAction struct {
	of         *jobState
	verb, done string
	short      string
	long       string
	question   string // is asked at a terminal before anything is changed, unless it is empty
	call       summary.Change
	after      func(context.Context, *app, *client.Client, *handleFlags) // prints remarks after a success; may be nil
}

var (
	retryDead = jobAction{
		of: deadJobs, verb: "retry", done: "retried", call: (*client.Client).RetryDead, after: notePause,
		short: "Deliver dead letters to their group again",
		long: `Delivers dead letters again, to this group only. Each message keeps its position in its queue, and
its attempt counters restart at zero.

With --to, the command instead sends a copy of each message to a topic and drops the dead letter.
Every group that reads that topic receives the copy.

A job with steps continues after its saved steps. With --id and --from-step, it first forgets that
step, all later ones and the signals that they have read, and their unfinished children are
cancelled. The forgotten steps run again with new idempotency keys, so a charge can happen twice.
The command lists them, and asks for confirmation at a terminal.`,
	}
	dropDead = jobAction{
		of: deadJobs, verb: "drop", done: "dropped", call: (*client.Client).DropDead,
		question: "The group will never get them. Drop them",
		short:    "Discard dead letters permanently",
		long: `Discards dead letters, so that the group never receives them. At a terminal, the command asks for
confirmation. --yes skips the question, and scripts are never asked.`,
	}
)

const handleHelp = `

The command prints the number of matching %ss and then processes all of them. If it is
interrupted, run it again to process the rest.`

type handleFlags struct {
	deadFlags
	everything bool
	yes        bool
	fromStep   string
	options    client.DeadOptions
}

func (a *app) dlqHandle(action jobAction) *cobra.Command {
	var f handleFlags
	c := &cobra.Command{
		Use: action.verb + " --group G {FILTER | --everything}", Short: action.short,
		Long: action.long + fmt.Sprintf(handleHelp, action.of.noun), Args: noArguments,
		PreRunE: func(c *cobra.Command, _ []string) error {
			switch err := f.check(c); {
			case err != nil:
				return err
			case c.Flags().Changed("from-step"):
				return f.checkFromStep(c)
			case !f.narrowed && !f.everything:
				return usageError{fmt.Errorf("that would select all %ss of the group: "+
					"add a filter such as --error TEXT, or use --everything", action.of.noun)}
			case c.Flags().Changed("to") && f.options.To == "":
				return usageError{errors.New("--to needs a value")}
			}
			return f.checkRate(c)
		},
		RunE: a.connects(func(ctx context.Context, c *client.Client, _ []string) error {
			if f.fromStep != "" {
				return a.retryFromStep(ctx, c, &f)
			}
			return a.handleDead(ctx, c, action, &f)
		}),
	}
	flags := c.Flags()
	flags.StringVar(&f.group, "group", "", "group that has the "+action.of.noun+"s")
	c.MarkFlagRequired("group")
	f.addFilters(c, action.of)
	flags.BoolVar(&f.everything, "everything", false, "select all "+action.of.noun+"s of the group")
	f.addOptions(c, action)
	if action.verb == "retry" {
		flags.StringVar(&f.options.To, "to", "", "send copies to this `TOPIC`, which must exist")
		c.RegisterFlagCompletionFunc("to", a.completeNames(topicNames))
		flags.StringVar(&f.fromStep, "from-step", "", "forget the step with this `NAME` and all later ones; needs --id")
		flags.BoolVarP(&f.yes, "yes", "y", false, "do not ask for confirmation of --from-step")
	}
	return c
}

// addOptions adds the flags that say how an action proceeds.
func (f *handleFlags) addOptions(c *cobra.Command, action jobAction) {
	flags, jobs := c.Flags(), action.of.noun+"s"
	flags.BoolVar(&f.options.DryRun, "dry-run", false, "only print how many "+jobs+" match")
	flags.IntVar(&f.options.Rate, "rate", 0, "maximum `NUMBER` of "+jobs+" per second (default: no limit)")
	if action.question != "" {
		flags.BoolVarP(&f.yes, "yes", "y", false, "do not ask for confirmation")
	}
}

func (f *handleFlags) checkRate(c *cobra.Command) error {
	if c.Flags().Changed("rate") && f.options.Rate < 1 {
		return usageError{errors.New("--rate: at least 1 per second; leave it out for no limit")}
	}
	return nil
}

// handledLine is the JSON result of a jobAction.
type handledLine struct {
	Matched uint64 `json:"matched"`
	Done    uint64 `json:"done"`
	Gone    uint64 `json:"gone"`   // left their state before they were processed
	Failed  uint64 `json:"failed"` // could not be sent to another topic
}

func (a *app) handleDead(ctx context.Context, c *client.Client, action jobAction, f *handleFlags) error {
	q, err := a.deadQuery(&f.deadFlags)
	if err != nil {
		return err
	}
	o, begun := f.options, false
	o.Everything = true // the command line has a condition or --everything
	o.Found = func(found client.DeadResult) (err error) {
		a.note("%s", action.of.matching(found.Matched, f.group))
		if action.question != "" && !f.yes && isTerminal(a.stdin) && isTerminal(a.stderr) {
			err = a.confirm(ctx, action.question)
		}
		begun = err == nil
		return err
	}
	o.Progress = a.actionProgress(action)
	r, err := action.call(c, ctx, f.group, q, o)
	if err == nil && r.Matched == 0 && !o.DryRun {
		err = a.checkBound(ctx, c, f.group, action.of)
	}
	if err != nil && !begun {
		return err
	}
	printErr := a.print(handledLine(r), func(w io.Writer) {
		if o.DryRun || r.Matched == 0 {
			fmt.Fprintln(w, action.of.matching(r.Matched, f.group))
			return
		}
		fmt.Fprintf(w, "%s %d of %s of %s", action.done, r.Done, counted(r.Matched, action.of.noun), f.group)
		if r.Gone > 0 {
			fmt.Fprintf(w, "; %d were %s", r.Gone, action.of.gone)
		}
		if r.Failed > 0 {
			fmt.Fprintf(w, "; %d could not be sent", r.Failed)
		}
		fmt.Fprintln(w)
	})
	if err == nil && action.after != nil {
		action.after(ctx, a, c, f)
	}
	missing := errors.Is(err, client.ErrGroupNotFound) || errors.Is(err, client.ErrTopicNotFound)
	if err != nil && !missing && r.Done+r.Gone+r.Failed < r.Matched {
		a.note("run the same command again to process the rest")
	} else if r.Failed > 0 {
		// Drop the error's type, so that a topic's refusal does not count as a usage error.
		err = errors.New(inWords(err))
	}
	return errors.Join(err, printErr)
}

// checkBound returns an error if a group is bound to no topic, and so cannot have jobs yet.
func (a *app) checkBound(ctx context.Context, c *client.Client, group string, of *jobState) error {
	ctx, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	topics, err := admin.Subscriptions(ctx, c, group)
	if err != nil || len(topics) > 0 {
		return err
	}
	return fmt.Errorf("the group %s reads no topic, or none that this user may look at, so it has no %ss",
		group, of.noun)
}

// progressInterval is how often a long-running command prints its progress.
const progressInterval = 10 * time.Second

// actionProgress returns a callback that prints the number of processed jobs every progressInterval. It returns nil if
// standard error is not a terminal.
func (a *app) actionProgress(action jobAction) func(client.DeadResult) {
	if !isTerminal(a.stderr) {
		return nil
	}
	told := time.Now()
	return func(r client.DeadResult) {
		if time.Since(told) >= progressInterval {
			told = time.Now()
			a.note("%s: %d of %d", action.done, r.Done, r.Matched)
		}
	}
}
