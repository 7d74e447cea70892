package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"
	"unicode/utf8"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/admin/summary"
	"github.com/leasemq/leasemq/internal/admin/top"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/internal/text/timetext"
	"github.com/leasemq/leasemq/protocol"
)

type groupRow struct {
	Name     string  `json:"name"`
	ID       uint32  `json:"id"`
	Sessions uint32  `json:"sessions"`
	Leased   uint64  `json:"leased"`
	Waiting  uint64  `json:"waiting"`
	FailedS  float64 `json:"failed_per_s,omitempty"` // failed attempts, averaged over the last minute
	*openWork
	groupMode
}

// groupMode says whether a group is paused and whether its queues are assigned.
type groupMode struct {
	Pause    pauseMs `json:"pause_ms,omitempty"`
	Assigned bool    `json:"assigned,omitempty"` // each queue belongs to one consumer
}

func (a *app) groupCommand() *cobra.Command {
	c := &cobra.Command{Use: "group", Short: "Create, change, show, list and delete consumer groups", Args: onlyCommands, RunE: needsSubcommand}
	c.AddCommand(
		a.groupChange("create", "created", "Create a group"),
		a.groupChange("update", "updated", "Change the given rules of a group and keep the others"),
		a.groupPause(), a.groupResume(), a.groupReset(), a.groupFilter(), a.groupUnsubscribe(),
		a.groupKey(), a.groupKeys(), a.groupSuspended(), a.groupList(), a.groupShow(), a.groupOffsets(), a.groupAdvise(), a.groupDelete(),
	)
	return c
}

// groupChange builds the commands "group create" and "group update", which take the same flags.
func (a *app) groupChange(verb, done, short string) *cobra.Command {
	c := &cobra.Command{Use: verb + " NAME", Short: short, Args: oneName("group")}
	c.Long = short + `.

A rule that you name overrides what workers declare, until 'leasemq group update --hand-back RULE'.
The values of --profile apply unless a worker states another.`
	var existing ifNotExists
	var handBack handBackFlag
	if verb == "create" {
		existing.addTo(c, "group")
	} else {
		c.Flags().Var(&handBack, "hand-back", "let workers decide these rules again, such as max-rate,ordered or all")
	}
	f := newRuleFlags(c.Flags())
	heartbeats, profile := newHeartbeatsFlag(c.Flags()), newProfileFlag(c.Flags())
	bindings := newBindFlags(c.Flags())
	c.RunE = func(c *cobra.Command, args []string) error {
		named := heartbeats.complete(f.rules())
		rules := profile.complete(named)
		if handBack.rules&rules.Names() != 0 {
			return usageError{errors.New("--hand-back names a rule that the command also sets")}
		}
		if err := named.CheckBudgetPeriods(); err != nil {
			return usageError{err}
		}
		if err := bindings.check(c.Flags(), args[0]); err != nil {
			return err
		}
		keepsRules := verb == "update" && rules == (protocol.GroupRules{})
		if keepsRules && len(bindings.topics) == 0 && handBack.rules == 0 {
			return usageError{errors.New("nothing to change: name a rule, as in --invisible 1m, or a --topic")}
		}
		return a.asks(func(ctx context.Context, conn *client.Client, args []string) error {
			if err := bindings.checkTopicsExist(ctx, conn); err != nil {
				return err
			}
			if !keepsRules {
				var before *protocol.ShowGroupAnswer
				if verb == "update" && rules != f.rules() {
					before, _ = showEnforced(ctx, conn, args[0]) // the update reports what is wrong
				}
				switch err := plumbing.PutRules(ctx, conn, verb == "create", args[0], named, rules); {
				case existing.accepts(err): // its topics are still bound, in case an earlier run was interrupted
					done = "exists"
				case err != nil:
					return err
				default:
					a.warnOfRules(ctx, conn, args[0], &rules, f, heartbeats.profile)
				}
				if before != nil {
					a.noteUnnamedRules(ctx, conn, before, f)
				}
			}
			if handBack.rules != 0 {
				if err := plumbing.HandBack(ctx, conn, protocol.HandBackRequest{Subject: protocol.SubjectRules, Group: args[0], Rules: handBack.rules}); err != nil {
					return err
				}
			}
			if err := a.bind(ctx, conn, args[0], bindings); err != nil {
				return err
			}
			return a.done(done, "group", args[0])
		})(c, args)
	}
	return c
}

func (a *app) groupPause() *cobra.Command {
	var length time.Duration
	c := &cobra.Command{
		Use: "pause NAME", Short: "Pause deliveries to a group", Args: oneName("group"),
		Long: `Stops delivering messages to a group until 'leasemq group resume', or for the time given by --for.
Consumers finish their leased jobs and then wait. New messages accumulate in their order. The pause
survives a restart of the broker. A pause with --for never shortens another pause, and the right
consume suffices for up to 24 hours.`,
		PreRunE: func(c *cobra.Command, _ []string) error {
			if c.Flags().Changed("for") && length <= 0 {
				return usageError{errors.New(
					"--for 0: the duration must be positive; without --for the pause has no end")}
			}
			return nil
		},
		RunE: a.asks(func(ctx context.Context, c *client.Client, args []string) error {
			if err := admin.PauseGroup(ctx, c, args[0], length); err != nil {
				return err
			}
			if length > 0 {
				g, err := plumbing.ShowGroup(ctx, c, args[0])
				if err == nil && g.Rules.PauseMs > uint64(length.Milliseconds()) {
					a.note("leasemq: the group keeps its longer pause; to shorten that, resume the group first")
				}
			}
			return a.done("paused", "group", args[0])
		}),
	}
	durationVar(c.Flags(), &length, "for", 0, "resume automatically after this time (default: never)")
	return c
}

func (a *app) groupResume() *cobra.Command {
	return &cobra.Command{
		Use: "resume NAME", Short: "Resume deliveries to a paused group", Args: oneName("group"),
		RunE: a.asks(func(ctx context.Context, c *client.Client, args []string) error {
			if err := admin.ResumeGroup(ctx, c, args[0]); err != nil {
				return err
			}
			return a.done("resumed", "group", args[0])
		}),
	}
}

func (a *app) groupList() *cobra.Command {
	return &cobra.Command{
		Use:     "list",
		Aliases: []string{"ls"},
		Short:   "List the groups and their backlogs",
		Long: "Lists each group and its backlog, summed over all topics that it reads.\n" + backlogHelp +
			"\n\nFAILED/S is the number of failed attempts per second during the last minute, if there were any.",
		Args: noArguments,
		RunE: a.asks(func(ctx context.Context, c *client.Client, _ []string) error {
			groups, err := admin.ListGroups(ctx, c)
			if err != nil {
				return err
			}
			backlog, known, err := a.listBacklog(ctx, c, client.BacklogFilter{})
			if err != nil {
				return err
			}
			work, modes := summary.ByGroup(backlog), map[string]groupMode{}
			if known {
				if modes, err = a.groupModes(ctx, c, groups, backlog); err != nil {
					return err
				}
			}
			failed, err := c.FailedAttempts(ctx)
			if err != nil && !errors.Is(err, context.DeadlineExceeded) {
				return err
			}
			rows := make([]groupRow, 0, len(groups))
			for _, g := range groups {
				row := groupRow{Name: g.Name, ID: g.ID, Sessions: g.Sessions, Leased: g.Leased, Waiting: g.Waiting, groupMode: modes[g.Name]}
				row.FailedS = failed[g.Name].PerSecond()
				if known {
					row.openWork = new(openWork)
					if x := work[g.Name]; x != nil {
						*row.openWork = workOf(x)
					}
				}
				rows = append(rows, row)
			}
			return a.print(rows, groupTable(rows, known).write)
		}),
	}
}

// groupTable lists groups. known says whether the rows have their backlogs.
func groupTable(rows []groupRow, known bool) *table {
	backlog := []string{"REQUEUED"}
	if known {
		backlog = []string{"RETRYING", "READY", "OPEN", "DELAYED", "BLOCKED?", "SUSPENDED?", "DEAD?", "OLDEST?"}
	}
	t := newTable(slices.Concat([]string{"GROUP", "SESSIONS", "LEASED"}, backlog, []string{"FAILED/S?", "PAUSED UNTIL?", "QUEUES?"})...)
	for _, r := range rows {
		cells := []any{r.Name, r.Sessions, r.Leased, r.Waiting}
		if known {
			cells = []any{r.Name, r.Sessions, r.Leased, r.Retrying, r.ready(), r.open(), r.Delayed,
				unlessZero(r.ForKeys), unlessZero(r.Suspended), unlessZero(r.Dead), r.oldest()}
		}
		t.add(append(cells, optional{top.Rate(r.FailedS), r.FailedS > 0}, optional{r.Pause.until(), r.Pause != 0},
			optional{r.queues(), r.Assigned})...)
	}
	return t
}

// queues formats the QUEUES column.
func (g groupMode) queues() string {
	if g.Assigned {
		return "assigned"
	}
	return "shared"
}

// groupModes returns the mode of each group by name. It takes the modes from backlog, and asks the broker about the
// groups that read no topic.
func (a *app) groupModes(ctx context.Context, c *client.Client, groups []admin.GroupSummary, backlog []client.Backlog) (map[string]groupMode, error) {
	modes := map[string]groupMode{}
	for i := range backlog {
		modes[backlog[i].Group] = groupMode{pauseOf(backlog[i].Paused, backlog[i].PauseLeft), backlog[i].Assigned}
	}
	for _, g := range groups {
		if _, told := modes[g.Name]; told {
			continue
		}
		mode, err := fetchGroupMode(ctx, c, g.Name)
		switch {
		case errors.Is(err, client.ErrGroupNotFound): // deleted a moment ago
		case errors.Is(err, context.DeadlineExceeded):
			a.note("some groups may be paused or assigned: the broker did not report it within %v (--timeout)",
				a.timeout)
			return modes, nil
		case err != nil:
			return nil, err
		}
		modes[g.Name] = mode
	}
	return modes, nil
}

func (a *app) groupDelete() *cobra.Command {
	c := &cobra.Command{
		Use:     "delete NAME",
		Aliases: deleteAliases,
		Short:   "Delete a group and its positions",
		Long: `Deletes a group and its positions. The group must have no consumers. If you create it again, it
receives all stored messages again. A topic that loses its last group keeps its messages for the next
one, unless the deleted group had finished them all.

` + askHelp,
		Args: oneName("group"),
	}
	c.RunE = a.withConfirmation(c, "group", lostOfGroup, func(ctx context.Context, c *client.Client, name string) error {
		if err := admin.DeleteGroup(ctx, c, name); err != nil {
			return err
		}
		return a.done("deleted", "group", name)
	})
	a.addIfExists(c, "group", client.ErrGroupNotFound)
	return c
}

// bindFlags are the flags with which group create and group update bind a group to topics.
type bindFlags struct {
	topics, tags []string
}

func newBindFlags(flags *pflag.FlagSet) *bindFlags {
	f := new(bindFlags)
	flags.StringSliceVar(&f.topics, "topic", nil,
		"bind the group to this topic now, so that its messages are kept for this group before its first pop; can be repeated")
	flags.StringSliceVar(&f.tags, "tag", nil, "with --topic: deliver only messages with one of these tags")
	return f
}

// check returns a usage error for flags that no broker would accept.
func (f *bindFlags) check(flags *pflag.FlagSet, group string) error {
	switch {
	case len(f.topics) == 0 && flags.Changed("topic"):
		return usageError{errors.New("--topic is empty")}
	case len(f.topics) == 0 && flags.Changed("tag"):
		return usageError{errors.New("--tag needs --topic: a tag filter applies to a topic")}
	}
	if err := checkTags(f.tags); err != nil {
		return usageError{err}
	}
	for _, topic := range f.topics {
		if err := (&protocol.SubscribeRequest{Group: group, Topic: topic, Tags: f.tags}).Validate(); err != nil {
			return usageError{err}
		}
	}
	return nil
}

// checkTopicsExist runs before the group is changed, so that a mistyped topic leaves nothing half done.
func (f *bindFlags) checkTopicsExist(ctx context.Context, c *client.Client) error {
	for _, topic := range f.topics {
		if _, err := c.Backlog(ctx, client.BacklogFilter{Topic: topic}); err != nil {
			return err
		}
	}
	return nil
}

// bind binds the group to the topics of the flags.
func (a *app) bind(ctx context.Context, c *client.Client, group string, f *bindFlags) error {
	for _, topic := range slices.Compact(slices.Sorted(slices.Values(f.topics))) {
		created, err := c.Subscribe(ctx, group, topic, client.SubscribeOptions{Tags: f.tags})
		switch {
		case err != nil:
			return fmt.Errorf("group %s exists, but binding it to topic %s failed: %w", group, topic, err)
		case created:
			a.note("bound group %s to topic %s", group, topic)
		default:
			a.note("group %s is already bound to topic %s", group, topic)
		}
	}
	return nil
}

// suspendedLine is a suspended job as JSON.
type suspendedLine struct {
	ID          string    `json:"id"`
	Topic       string    `json:"topic"`
	Tag         string    `json:"tag,omitempty"`
	SuspendedAt time.Time `json:"suspended_at"`
	Step        string    `json:"step"`
	Kind        string    `json:"kind"`
	LeftS       float64   `json:"left_s,omitempty"`
	Signal      string    `json:"signal,omitempty"`
	Several     bool      `json:"waits_for_several,omitempty"`
	Body        string    `json:"body,omitempty"`
	BodyBase64  []byte    `json:"body_base64,omitempty"`

	arguments string // for the table
}

// addBody adds the body of a job to its line, unless the message is gone, damaged or hidden from the user.
func (a *app) addBody(ctx context.Context, c *client.Client, job *client.SuspendedJob, line *suspendedLine) error {
	if job.Step == "" { // the user may not look at the topic
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	found, err := c.Peek(ctx, job.Topic, job.Queue, job.Offset, 1)
	if err != nil || len(found.Messages) == 0 || found.Messages[0].Offset != job.Offset {
		return ctx.Err()
	}
	switch body, _ := found.Messages[0].Body(); {
	case !a.json():
		line.arguments = beginningOf(body)
	case utf8.Valid(body):
		line.Body = string(body)
	default:
		line.BodyBase64 = body
	}
	return nil
}

// selectAwaitedStep reports whether a job waits in the step with a name, and then makes job describe that step. An empty
// name matches every job.
func (a *app) selectAwaitedStep(
	ctx context.Context, c *client.Client, group string, job *client.SuspendedJob, name string,
) (bool, error) {
	if matches := name == "" || job.Step == name; matches || !job.WaitsForSeveral || job.Step == "" {
		return matches, nil
	}
	ctx, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	stored, err := c.ListSteps(ctx, client.StepsOptions{
		Group: group, Topic: job.Topic, Queue: job.Queue, Offset: job.Offset, Name: name, MaxValueBytes: 1,
	})
	for _, s := range stored.Steps {
		if summary.IsAwaited(&s) {
			job.Step, job.Kind, job.Left, job.Signal = s.Name, s.Kind, s.Left, ""
			if s.Kind == client.StepWait {
				job.Signal = s.SignalName()
			}
			return true, nil
		}
	}
	return false, err
}

func (a *app) groupSuspended() *cobra.Command {
	var q client.SuspendedQuery
	var step string
	var most int
	c := &cobra.Command{
		Use:   "suspended GROUP",
		Short: "List the jobs that sleep, or wait for a signal or for their children",
		Long: `Lists the suspended jobs of a group, and the latest step that each of them waits for. 'leasemq message
show' lists all steps of a job, and 'leasemq message signal' sends a signal.

  LEFT       time until the sleep or the time-out ends
  ARGUMENTS  the beginning of the job's body`,
		Args: func(_ *cobra.Command, args []string) error {
			if len(args) != 1 || most < 0 {
				return usageError{errors.New("give the name of one group, and a --max of 0 or more")}
			}
			return nil
		},
		RunE: a.connects(func(ctx context.Context, c *client.Client, args []string) error {
			var jobs []*client.SuspendedJob
			lines := []suspendedLine{}
			q.AnswerWithin = a.timeout
			for x, err := range c.SuspendedJobs(ctx, args[0], q) {
				if err != nil {
					return err
				}
				if matches, err := a.selectAwaitedStep(ctx, c, args[0], x, step); err != nil {
					return err
				} else if !matches {
					continue
				}
				if most > 0 && len(jobs) == most {
					defer a.note("there are more than %d; --max 0 lists all", most)
					break
				}
				line := suspendedLine{
					ID: x.ID.String(), Topic: x.Topic, Tag: x.Tag, SuspendedAt: x.SuspendedAt.UTC(), Step: x.Step,
					Kind: x.Kind.String(), LeftS: timetext.Seconds(x.Left), Signal: x.Signal, Several: x.WaitsForSeveral,
				}
				if err := a.addBody(ctx, c, x, &line); err != nil {
					return err
				}
				jobs, lines = append(jobs, x), append(lines, line)
			}
			return a.print(lines, func(w io.Writer) {
				if len(jobs) == 0 {
					a.note("%s has no such suspended jobs", args[0])
					return
				}
				fmt.Fprintln(w, "ID\tSUSPENDED\tTOPIC\tTAG\tLEFT\tWAITS FOR\tARGUMENTS")
				for i, x := range jobs {
					fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\t%s\n", x.ID, shownMoment(x.SuspendedAt), x.Topic, cmp.Or(escaped(x.Tag), "-"),
						shownTime(x.Left), summary.SuspendedFor(x), cmp.Or(lines[i].arguments, "-"))
				}
			})
		}),
	}
	c.Flags().StringVar(&q.Topic, "topic", "", "list only jobs of this topic")
	c.Flags().StringVar(&q.Tag, "tag", "", "list only jobs with this tag, such as the name of a task")
	c.Flags().StringVar(&step, "step", "", "list only jobs that wait in the step with this name")
	c.Flags().IntVar(&most, "max", 1000, "list at most this many jobs; 0 lists all")
	return c
}
