package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/admin/manifest"
	"github.com/leasemq/leasemq/internal/admin/messagejson"
	"github.com/leasemq/leasemq/internal/admin/shardlist"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/internal/text/plaintext"
	"github.com/leasemq/leasemq/internal/text/timetable"
	"github.com/leasemq/leasemq/protocol"
)

func scheduleCommand(a *app) *cobra.Command {
	c := &cobra.Command{
		Use:   "schedule",
		Short: "Send messages by a cron expression or at an interval",
		Args:  onlyCommands, RunE: needsSubcommand,
	}
	c.AddCommand(schedulePut(a), scheduleList(a), schedulePause(a), scheduleResume(a), scheduleRun(a), scheduleReset(a),
		scheduleDelete(a))
	for _, command := range c.Commands() {
		addShardsFlag(command)
	}
	return c
}

func schedulePut(a *app) *cobra.Command {
	var s client.Schedule
	var file string
	var send sendFlags
	var handBack bool
	c := &cobra.Command{
		Use:   "put NAME --topic T (--cron EXPR [--zone Z] | --every D) [TEXT...]",
		Short: "Create a schedule, or replace the one with this name",
		Long: `Makes the broker send a message to a topic at each tick. The body is TEXT or the content of --file,
and the whole message can have at most 4 KiB. A tick sends one message, even across crashes and
changes of leader. After downtime, only the newest missed tick is sent.

A cron expression has five fields: minute, hour, day of month, month and day of week. The shorthands
@hourly, @daily, @weekly, @monthly and @yearly also work. A fixed local time runs once on the days
when the clocks change. An interval counts from 1970, so --every 1h ticks on the hour.

The command replaces all settings of an existing schedule, and prints those that change. New times
count from now, and a paused schedule stays paused. The command creates a missing topic with 8 queues.

The schedule overrides the one that workers declare for a task with this name on this topic, until
'leasemq schedule put NAME --hand-back'.`,
		Example: `  leasemq schedule put nightly --topic reports --cron '30 2 * * *' --zone Europe/Berlin daily
  leasemq schedule put poll --topic imports --every 10m --skip-if-open`,
		Args: func(c *cobra.Command, args []string) error { return oneName("schedule")(c, args[:min(len(args), 1)]) },
		PreRunE: func(c *cobra.Command, args []string) (err error) {
			s.Name, s.Message.Properties = args[0], send.properties
			if handBack {
				return checkHandBack(c, args)
			}
			if c.Flags().Changed("every") && s.Every == 0 {
				return usageError{errors.New("--every 0 is below the minimum of 1 second")}
			}
			if s.Message.Body, err = scheduleBody(a.stdin, file, args[1:]); err == nil {
				err = checkSchedule(&s)
			}
			if err != nil {
				return usageError{err}
			}
			s.Cron, s.Zone = timetable.Normalize(s.Cron, s.Zone) // the form in which the broker lists it
			return nil
		},
		RunE: a.asksEachShard(func(ctx context.Context, c *client.Client, _ []string) error {
			if !handBack {
				return a.putSchedule(ctx, c, s)
			}
			if err := plumbing.HandBack(ctx, c, protocol.HandBackRequest{Subject: protocol.SubjectSchedule, Name: s.Name}); err != nil {
				return err
			}
			return a.done("updated", "schedule", s.Name)
		}),
	}
	flags, m := c.Flags(), &s.Message
	flags.StringVar(&m.Topic, "topic", "", "topic to send to")
	flags.StringVar(&s.Cron, "cron", "", "cron `EXPRESSION` in quotes, such as '30 2 * * mon-fri'")
	flags.StringVar(&s.Zone, "zone", "", "time `ZONE` of --cron, such as Europe/Berlin (default: UTC)")
	durationVar(flags, &s.Every, "every", 0, "interval between ticks, in whole seconds")
	flags.BoolVar(&s.SkipIfOpen, "skip-if-open", false,
		"skip a tick while the previous job is leased or can still start")
	flags.StringVar(&file, "file", "", "file whose content is the body; - reads standard input")
	flags.StringVar(&m.Tag, "tag", "", "tag of the messages")
	flags.StringVar(&m.Key, "key", "", "key of the messages; it selects the queue")
	flags.StringVar(&m.OrderKey, "order-key", "", "order key of the messages")
	flags.Var((*priorityFlag)(&m.Priority), "priority",
		"priority of the messages; high and low need a topic with --priorities")
	flags.Func("property", "add the property `NAME=VALUE` to the messages; can be repeated", send.addProperty)
	durationVar(flags, &m.StartWithin, "start-within", 0,
		"`TIME` after its tick within which a job must start; otherwise it becomes a dead letter")
	durationVar(flags, &m.Invisible, "invisible", 0, "lease `TIME` of the messages (default: the group's)")
	flags.BoolVar(&handBack, "hand-back", false, "let the workers of the task decide the schedule again, or delete it")
	c.MarkFlagsOneRequired("topic", "hand-back")
	return c
}

// checkHandBack refuses the settings of a schedule beside --hand-back.
func checkHandBack(c *cobra.Command, args []string) error {
	alone := len(args) == 1
	c.LocalFlags().VisitAll(func(f *pflag.Flag) { alone = alone && (!f.Changed || f.Name == "hand-back" || f.Name == "shards") })
	if !alone {
		return usageError{errors.New("--hand-back takes only the name of the schedule")}
	}
	return nil
}

func (a *app) putSchedule(ctx context.Context, c *client.Client, s client.Schedule) error {
	before, missing := findSchedule(ctx, c, s.Name), a.topicIfNew(ctx, c, s.Message.Topic, s.Message.Priority)
	r, err := c.PutSchedule(ctx, s, client.PutScheduleOptions{Create: true})
	if a.noteFirstUse(missing, err); err != nil {
		return err
	}
	result := struct {
		Done     string                 `json:"done"`
		Schedule string                 `json:"schedule"`
		Next     time.Time              `json:"next,omitzero"`
		Paused   bool                   `json:"paused,omitempty"`
		Fields   []manifest.FieldChange `json:"fields,omitempty"`
	}{Done: "unchanged", Schedule: s.Name, Next: r.Next, Paused: r.Next.IsZero()}
	if r.Created {
		result.Done = "created"
	} else if r.Changed {
		if result.Done = "updated"; before != nil {
			result.Fields = manifest.ScheduleChanges(before.Schedule, s)
		}
	}
	a.noteScheduleShard(ctx, c, &s)
	return a.print(result, func(w io.Writer) {
		next := nextTickText(r.Next, s.Zone)
		if result.Paused {
			next = "it stays paused until 'leasemq schedule resume " + s.Name + "'"
		}
		fmt.Fprintf(w, "schedule %s %s; %s\n", s.Name, result.Done, next)
		printFieldChanges(w, result.Fields)
	})
}

func nextTickText(tick time.Time, zone string) string {
	return "the next tick is at " + tickText(tick, zone) + ", in " + untilTick(tick)
}

// scheduleBody returns the words joined by spaces, or the content of a file. It reads at most one byte over the limit.
func scheduleBody(stdin io.Reader, file string, words []string) ([]byte, error) {
	switch {
	case file == "":
		return []byte(strings.Join(words, " ")), nil
	case len(words) > 0:
		return nil, errors.New("pass either a text or --file, not both")
	case file != "-":
		f, err := os.Open(file)
		if err != nil {
			return nil, err
		}
		defer f.Close()
		stdin = f
	}
	return io.ReadAll(io.LimitReader(stdin, protocol.MaxScheduleMessageBytes+1))
}

func checkSchedule(s *client.Schedule) error {
	switch {
	case s.Message.Topic == "":
		return errors.New("--topic is required")
	case s.Cron == "" && s.Every == 0:
		return errors.New("--cron or --every is required")
	}
	if refused, ok := errors.AsType[*client.StatusError](s.Validate()); ok {
		return errors.New(refused.Message)
	}
	_, err := timetable.New(s.Cron, s.Zone, uint64(s.Every.Milliseconds()))
	if err != nil && len(s.Message.Body) > 0 && !strings.ContainsAny(s.Cron, " @") {
		return fmt.Errorf("%w. Put the expression in quotes", err)
	}
	return err
}

// tickText formats a tick in the time zone of its schedule.
func tickText(tick time.Time, zone string) string {
	if tick.IsZero() {
		return "-"
	}
	if location, err := time.LoadLocation(zone); err == nil {
		tick = tick.In(location)
	}
	return tick.Format(time.RFC3339)
}

func untilTick(tick time.Time) string {
	if tick.IsZero() {
		return "-"
	}
	return (max(time.Until(tick), 0) + time.Second - 1).Truncate(time.Second).String()
}

// scheduleRow is one schedule as "schedule list" prints it.
type scheduleRow struct {
	Name          string          `json:"name"`
	Topic         string          `json:"topic"`
	Shard         string          `json:"shard,omitempty"`
	Cron          string          `json:"cron,omitempty"`
	Zone          string          `json:"zone,omitempty"`
	EveryMs       int64           `json:"every_ms,omitempty"`
	SkipIfOpen    bool            `json:"skip_if_open"`
	Paused        bool            `json:"paused"`
	Next          time.Time       `json:"next,omitzero"`
	Last          time.Time       `json:"last,omitzero"`
	Sent          uint64          `json:"sent"`
	Skipped       uint64          `json:"skipped"`
	Missed        uint64          `json:"missed"`
	Problem       string          `json:"problem,omitempty"`
	LastRun       string          `json:"last_run,omitempty"`
	Undeclared    bool            `json:"undeclared,omitempty"`
	Source        string          `json:"source"`
	StartWithinMs int64           `json:"start_within_ms,omitempty"`
	InvisibleMs   int64           `json:"invisible_ms,omitempty"`
	Priority      client.Priority `json:"priority,omitempty"`
	messagejson.Content
}

func newScheduleRow(s *client.ScheduleInfo) scheduleRow {
	m := &s.Message
	r := scheduleRow{
		Name: s.Name, Topic: m.Topic, Cron: s.Cron, EveryMs: s.Every.Milliseconds(), SkipIfOpen: s.SkipIfOpen,
		Next: s.Next, Last: s.Last, Sent: s.Sent, Skipped: s.Skipped, Missed: s.Missed, Problem: s.Problem,
		Paused: s.Paused, LastRun: s.LastRun, Undeclared: s.Undeclared, Source: plumbing.SourceOf(s.Declared),
		StartWithinMs: m.StartWithin.Milliseconds(), InvisibleMs: m.Invisible.Milliseconds(), Priority: m.Priority,
	}
	if s.Cron != "" {
		r.Zone = cmp.Or(s.Zone, "UTC")
	}
	r.Key, r.KeyBase64 = messagejson.Text(m.Key)
	r.Tag, r.TagBase64 = messagejson.Text(m.Tag)
	r.OrderKey, r.OrderKeyBase64 = messagejson.Text(m.OrderKey)
	for _, p := range m.Properties {
		r.AddProperty(p)
	}
	if s.BodyErr() == nil {
		r.SetBody(m.Body)
	}
	return r
}

func (r *scheduleRow) when() string {
	text := escaped(timetable.Display(r.Cron)) + " (" + escaped(r.Zone) + ")"
	if r.Cron == "" {
		text = "every " + protocol.TextOfMs(uint64(r.EveryMs))
	}
	if r.SkipIfOpen {
		text += ", skip if open"
	}
	return text
}

func scheduleList(a *app) *cobra.Command {
	var topic string
	c := &cobra.Command{
		Use:     "list",
		Aliases: []string{"ls"},
		Short:   "List the schedules and their next ticks",
		Long: `Lists the schedules. Times are in each schedule's zone. -o json adds the messages.

  LAST TICK  the newest tick that sent a message
  SENT       ticks that sent a message
  SKIPPED    ticks that --skip-if-open skipped
  MISSED     ticks that were not sent because a later one was already due, as after downtime
  LAST RUN   the state of the job of the last tick
  SOURCE     whether workers declare the schedule, or an operator has put it

Standard error says why a schedule is not sending on time, and if no worker declares it any more. With --shards, each
schedule appears as the shard on which it ticks has it.`,
		Args: noArguments,
	}
	single := a.asks(func(ctx context.Context, c *client.Client, _ []string) error {
		list, err := c.Schedules(ctx, topic)
		if err != nil {
			return err
		}
		rows := make([]scheduleRow, len(list))
		for i := range list {
			rows[i] = newScheduleRow(&list[i])
		}
		return a.printSchedules(rows)
	})
	c.RunE = a.withShards(single, func(_ context.Context, shards *shardlist.Survey, _ []string) error {
		rows := []scheduleRow{}
		for _, s := range shards.Schedules() {
			if row := newScheduleRow(s.ScheduleInfo); topic == "" || row.Topic == topic {
				row.Shard = s.Shard
				rows = append(rows, row)
			}
		}
		return a.printSchedules(rows)
	})
	c.Flags().StringVar(&topic, "topic", "", "list only the schedules of this topic")
	return c
}

func (a *app) printSchedules(rows []scheduleRow) error {
	for _, r := range rows {
		if r.Problem != "" {
			a.note("leasemq: schedule %s: %s", r.Name, r.Problem)
		}
		if r.Undeclared {
			a.note("leasemq: no worker declares the schedule %s; if it is left over, run: leasemq schedule delete %[1]s", r.Name)
		}
	}
	return a.print(rows, func(w io.Writer) {
		endLine := func(shard string) {
			if a.hasAllShards {
				fmt.Fprint(w, "\t", shard)
			}
			fmt.Fprintln(w)
		}
		fmt.Fprint(w, "SCHEDULE\tTOPIC\tWHEN\tNEXT TICK\tIN\tLAST TICK\tSENT\tSKIPPED\tMISSED\tLAST RUN\tSOURCE")
		endLine("SHARD")
		for _, r := range rows {
			next := tickText(r.Next, r.Zone)
			if r.Paused {
				next = "paused"
			}
			fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\t%d\t%d\t%d\t%s\t%s", r.Name, r.Topic, r.when(),
				next, untilTick(r.Next), tickText(r.Last, r.Zone), r.Sent, r.Skipped, r.Missed, cmp.Or(r.LastRun, "-"), r.Source)
			endLine(r.Shard)
		}
	})
}

func scheduleDelete(a *app) *cobra.Command {
	c := &cobra.Command{
		Use:               "delete NAME",
		Aliases:           deleteAliases,
		Short:             "Delete a schedule and keep the messages that it has sent",
		Args:              oneName("schedule"),
		RunE:              a.withShards(a.asks(a.deleteSchedule), a.deleteScheduleOnShards),
		ValidArgsFunction: a.completeName(scheduleNames),
	}
	a.addIfExists(c, "schedule", client.ErrScheduleNotFound)
	return c
}

func (a *app) deleteSchedule(ctx context.Context, c *client.Client, args []string) error {
	if err := c.DeleteSchedule(ctx, args[0]); err != nil {
		return err
	}
	if s := findSchedule(ctx, c, args[0]); s != nil && s.Declared {
		a.note("leasemq: running workers declare the schedule, so it exists again; leasemq schedule pause %s stops its ticks", s.Name)
	}
	return a.done("deleted", "schedule", args[0])
}

// deleteScheduleOnShards fails for a missing schedule only if no shard has it.
func (a *app) deleteScheduleOnShards(ctx context.Context, shards *shardlist.Survey, args []string) error {
	if _, err := shards.ShardOfSchedule(args[0]); err != nil {
		return err
	}
	return a.onEachShard(a.withinTimeout(func(ctx context.Context, c *client.Client, args []string) error {
		if err := a.deleteSchedule(ctx, c, args); !errors.Is(err, client.ErrScheduleNotFound) {
			return err
		}
		return a.done("not found", "schedule", args[0])
	}))(ctx, shards, args)
}

func scheduleNames(ctx context.Context, c *client.Client) (names []string, err error) {
	list, err := c.Schedules(ctx, "")
	for i := range list {
		names = append(names, list[i].Name)
	}
	return names, err
}

// lostWithTopic is like lostOfTopic, but also names the schedules that are deleted with the topic.
func lostWithTopic(ctx context.Context, c *client.Client, topic string) (string, error) {
	text, err := lostOfTopic(ctx, c, topic)
	if names := schedulesOfTopic(ctx, c, topic); len(names) > 0 {
		text = strings.TrimSpace(fmt.Sprintf("%s This also deletes %s.", text, schedulesText(names)))
	}
	return text, err
}

// schedulesOfTopic returns no names if the schedules cannot be listed.
func schedulesOfTopic(ctx context.Context, c *client.Client, topic string) (names []string) {
	list, _ := c.Schedules(ctx, topic)
	for i := range list {
		names = append(names, list[i].Name)
	}
	return names
}

func schedulesText(names []string) string {
	return counted(len(names), "schedule") + ": " + plaintext.SomeNames(names)
}

// changeSchedule makes a change to a schedule, and reports whether the schedule was different before.
type changeSchedule func(context.Context, *client.Client, string) (changed bool, err error)

func schedulePause(a *app) *cobra.Command {
	return &cobra.Command{
		Use:   "pause NAME",
		Short: "Stop the ticks of a schedule until it is resumed",
		Long: `Stops the ticks of a schedule until 'leasemq schedule resume'. The pause survives restarts,
'schedule put' and 'apply'. Messages that the schedule has already sent are still delivered.`,
		Args: oneName("schedule"), ValidArgsFunction: a.completeName(scheduleNames),
		RunE: a.asksEachShard(func(ctx context.Context, c *client.Client, args []string) error {
			return a.changeSchedule(ctx, c, args[0], admin.PauseSchedule, "paused", "was already paused")
		}),
	}
}

func scheduleResume(a *app) *cobra.Command {
	return &cobra.Command{
		Use:   "resume NAME",
		Short: "End the pause of a schedule",
		Long: `Ends the pause of a schedule. The ticks that fell into the pause are not sent; to make up for one,
use 'leasemq schedule run'.`,
		Args: oneName("schedule"), ValidArgsFunction: a.completeName(scheduleNames),
		RunE: a.asksEachShard(func(ctx context.Context, c *client.Client, args []string) error {
			return a.changeSchedule(ctx, c, args[0], admin.ResumeSchedule, "resumed", "was not paused")
		}),
	}
}

func scheduleRun(a *app) *cobra.Command {
	run := func(ctx context.Context, c *client.Client, name, shard string) error {
		ctx, cancel := context.WithTimeout(ctx, a.timeout)
		defer cancel()
		id, err := admin.RunSchedule(ctx, c, name)
		if err != nil {
			return err
		}
		result := struct {
			Done     string           `json:"done"`
			ID       client.MessageID `json:"id"`
			Schedule string           `json:"schedule"`
			Shard    string           `json:"shard,omitempty"`
		}{"sent", id, name, shard}
		where := ""
		if shard != "" {
			where = " on shard " + shard
		}
		return a.print(result, func(w io.Writer) { fmt.Fprintf(w, "schedule %s sent message %s%s\n", name, id, where) })
	}
	single := a.connects(func(ctx context.Context, c *client.Client, args []string) error { return run(ctx, c, args[0], "") })
	return &cobra.Command{
		Use:   "run NAME",
		Short: "Send the message of a schedule now",
		Long: `Sends the message of a schedule now, even if the schedule is paused or its previous job is open.
The message has the current time as its tick. The schedule's ticks and counts do not change, and
--skip-if-open ignores this job. With --shards, only the shard on which the schedule ticks sends it.`,
		Args: oneName("schedule"), ValidArgsFunction: a.completeName(scheduleNames),
		RunE: a.withShards(single, func(ctx context.Context, shards *shardlist.Survey, args []string) error {
			shard, err := shards.ShardOfSchedule(args[0])
			if err != nil {
				return err
			}
			return run(ctx, shards.Client(shard), args[0], shard)
		}),
	}
}

func scheduleReset(a *app) *cobra.Command {
	var all bool
	reset := func(ctx context.Context, c *client.Client, args []string) error {
		if all {
			return a.resetSchedules(ctx, c)
		}
		ctx, cancel := context.WithTimeout(ctx, a.timeout)
		defer cancel()
		return a.changeSchedule(ctx, c, args[0], admin.ResetSchedule, "reset", "is not ahead of the clock")
	}
	c := &cobra.Command{
		Use:   "reset (NAME | --all)",
		Short: "Let schedules continue from now after the broker's clock was ahead",
		Long: `A schedule never repeats a tick by itself. If the broker's clock was ahead and has been corrected,
the schedule therefore sends nothing until the clock has caught up. This command lets it continue from
now. Ticks that were sent too early are sent again when their time comes.

A schedule that is not ahead of the clock stays as it is, and a paused one stays paused.`,
		Args: func(c *cobra.Command, args []string) error {
			if all && len(args) > 0 {
				return errors.New("pass either a name or --all, not both")
			} else if all {
				return nil
			}
			return oneName("schedule")(c, args)
		},
		ValidArgsFunction: a.completeName(scheduleNames),
		RunE:              a.withShards(a.connects(reset), a.onEachShard(reset)),
	}
	c.Flags().BoolVar(&all, "all", false, "reset every schedule that is ahead of the clock")
	return c
}

// changeSchedule makes a change, and prints done or unchanged with the schedule's next tick.
func (a *app) changeSchedule(
	ctx context.Context, c *client.Client, name string, change changeSchedule, done, unchanged string,
) error {
	changed, err := change(ctx, c, name)
	if err != nil {
		return err
	}
	result, text := map[string]any{"done": done, "schedule": name}, done
	if !changed {
		result["done"], text = "unchanged", unchanged
	}
	if s := findSchedule(ctx, c, name); s != nil {
		if !s.Next.IsZero() {
			result["next"], text = s.Next, text+"; "+nextTickText(s.Next, s.Zone)
		}
		if !a.noteScheduleShard(ctx, c, &s.Schedule) && s.Problem != "" {
			a.note("leasemq: schedule %s: %s", name, s.Problem)
		}
	}
	return a.print(result, func(w io.Writer) { fmt.Fprintf(w, "schedule %s %s\n", name, text) })
}

// findSchedule returns nil if the schedule does not exist, or if the schedules cannot be listed.
func findSchedule(ctx context.Context, c *client.Client, name string) *client.ScheduleInfo {
	list, _ := c.Schedules(ctx, "")
	if i := slices.IndexFunc(list, func(s client.ScheduleInfo) bool { return s.Name == name }); i >= 0 {
		return &list[i]
	}
	return nil
}

// resetSchedules resets the schedules that may be ahead of the clock. Each request has its own timeout.
func (a *app) resetSchedules(ctx context.Context, c *client.Client) error {
	listing, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	list, err := c.Schedules(listing, "")
	if err != nil {
		return err
	}
	reset := []string{}
	for _, s := range list {
		if s.Problem == "" && !s.Paused { // the list does not say whether a paused schedule is ahead
			continue
		}
		one, cancel := context.WithTimeout(ctx, a.timeout)
		changed, err := admin.ResetSchedule(one, c, s.Name)
		cancel()
		switch {
		case errors.Is(err, client.ErrNotAllowed):
			a.note("leasemq: schedule %s is skipped: %s", s.Name, inWords(err))
		case err != nil && !errors.Is(err, client.ErrScheduleNotFound):
			return fmt.Errorf("stopped at schedule %s, after %d were reset: %w", s.Name, len(reset), err)
		case changed:
			reset = append(reset, s.Name)
		}
	}
	return a.print(map[string]any{"done": "reset", "schedules": reset}, func(w io.Writer) {
		for _, name := range reset {
			fmt.Fprintf(w, "schedule %s reset\n", name)
		}
		if len(reset) == 0 {
			fmt.Fprintln(w, "no schedule was reset")
		}
	})
}
