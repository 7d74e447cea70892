package main

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/admin/messagejson"
	"github.com/leasemq/leasemq/internal/admin/summary"
)

func taskCommand(a *app) *cobra.Command {
	c := &cobra.Command{Use: "task", Short: "Show which tasks fail or are slow", Args: onlyCommands, RunE: needsSubcommand}
	c.AddCommand(taskList(a))
	return c
}

// taskLine is a task as JSON.
type taskLine struct {
	Group      string `json:"group"`
	Topic      string `json:"topic"`
	Task       string `json:"task"` // empty for the jobs without a tag, and with Other
	TaskBase64 []byte `json:"task_base64,omitempty"`
	Other      bool   `json:"other,omitempty"`
	Workers    int    `json:"workers"`

	Ready     int      `json:"ready"`
	Blocked   int      `json:"blocked"`
	Leased    int      `json:"leased"`
	Retrying  int      `json:"retrying"`
	Suspended int      `json:"suspended"`
	Dead      int      `json:"dead"`
	AtLeast   []string `json:"at_least,omitempty"` // the counts of jobs that may be too low

	Since     time.Time `json:"since"` // the start of the period that the following counts cover
	Done      uint64    `json:"done"`
	Failed    uint64    `json:"failed"`
	Expired   uint64    `json:"expired"`
	Lost      uint64    `json:"lost"`
	Postponed uint64    `json:"postponed"`
	Died      uint64    `json:"died"`

	Run     *taskTimes         `json:"run,omitempty"`     // of acked attempts
	Attempt *taskTimes         `json:"attempt,omitempty"` // of all attempts
	Wait    *taskTimes         `json:"wait,omitempty"`
	Notes   []summary.TaskNote `json:"notes,omitempty"`

	info *client.TaskInfo
}

type taskTimes struct {
	P50S float64 `json:"p50_s"`
	P99S float64 `json:"p99_s"`
}

func taskLineOf(x *client.TaskInfo, list *client.TaskList, schedules []client.ScheduleInfo) taskLine {
	times := func(t client.TaskTimes) *taskTimes {
		if t.Count == 0 {
			return nil
		}
		return &taskTimes{t.P50.Seconds(), t.P99.Seconds()}
	}
	jobs, hour := &x.Jobs, &x.LastHour
	line := taskLine{
		Group: x.Group, Topic: x.Topic, Other: x.Other, Workers: x.Workers, info: x,
		Ready: jobs.Ready, Blocked: jobs.Blocked, Leased: jobs.Leased, Retrying: jobs.Retrying, Suspended: jobs.Suspended, Dead: jobs.Dead,
		Since: list.Now.Add(-min(list.Now.Sub(list.Began), time.Hour)).UTC(),
		Done:  hour.Done, Failed: hour.Failed, Expired: hour.Expired, Lost: hour.Lost, Postponed: hour.Postponed, Died: hour.Died,
		Run: times(x.Run), Attempt: times(x.Attempt), Wait: times(x.Wait), Notes: summary.TaskNotes(x, list.Now, schedules),
	}
	line.Task, line.TaskBase64 = messagejson.Text(x.Name)
	at := &list.AtLeast
	for i, name := range []string{"ready", "blocked", "leased", "retrying", "suspended", "dead"} {
		if []bool{at.Ready, at.Retrying, at.Leased, at.Retrying, at.Retrying, at.Dead}[i] {
			line.AtLeast = append(line.AtLeast, name)
		}
	}
	return line
}

// taskOrders are the values of --sort. Each returns a number that is larger for a task that comes earlier.
var taskOrders = map[string]func(*taskLine) int64{
	"problems": func(x *taskLine) int64 { return int64(summary.Severity(x.Notes)) },
	"name":     func(*taskLine) int64 { return 0 },
	"ready":    func(x *taskLine) int64 { return int64(x.Ready) },
	"failed":   func(x *taskLine) int64 { return int64(x.Failed + x.Expired) },
	"slow":     func(x *taskLine) int64 { return int64(x.info.Attempt.P99) },
}

func taskList(a *app) *cobra.Command {
	var scope groupScope
	var topic string
	order := oneOf("problems", "name", "ready", "failed", "slow")
	c := &cobra.Command{
		Use:     "list [--group G]",
		Aliases: []string{"ls"},
		Short:   "List the jobs, failures and run times of each task",
		Long: `Lists each task, which is the tag of a message. A line below a task says since when it fails, why its
jobs do not start, or how its schedule last ran. Without --group, the command covers the groups that
have recently run tasks, and those that have unfinished or dead jobs of tasks.

  READY to DEAD      current jobs; ">=" marks a count that stopped at 100,000 jobs of the group
  DONE to POSTPONED  attempts of the last hour; FAILED includes expired leases, and an attempt is
                     LOST if its worker dies
  P50, P99           time of all attempts, also failed ones, with up to 80 ms of prefetching
  WAIT               median time from being ready to the first delivery

The counts of attempts and the times start again after a restart or a change of leader.`,
		Args: noArguments,
		RunE: a.asks(func(ctx context.Context, c *client.Client, _ []string) error {
			waiting, err := readWaitingWork(ctx, a, c, scope, topic)
			if err != nil {
				return err
			}
			lines, began, err := readTasks(ctx, a, c, scope, topic, waiting.withJobs)
			if err != nil {
				return err
			}
			rank := taskOrders[order.value]
			slices.SortStableFunc(lines, func(x, y taskLine) int { return cmp.Compare(rank(&y), rank(&x)) })
			if err := a.print(lines, func(w io.Writer) { printTasks(w, scope, lines) }); err != nil {
				return err
			}
			waiting.note(a, lines)
			if len(lines) == 0 {
				a.note("found no tasks in %s; a task is the tag of a message", cmp.Or(string(scope), "any group"))
			} else if time.Since(began) < time.Hour {
				a.note("attempts are counted since %s, when the broker started or became the leader", shownMoment(began))
			}
			return nil
		}),
	}
	scope.addTo(c)
	c.Flags().StringVar(&topic, "topic", "", "show only the tasks of this topic")
	c.Flags().Var(&order, "sort", "what comes first")
	return c
}

// readTasks returns the tasks of the groups in a scope, and when the broker began to count. withJobs lists the groups
// that can have jobs of tasks although the broker has counted no attempt.
func readTasks(
	ctx context.Context, a *app, c *client.Client, scope groupScope, topic string, withJobs []string,
) (lines []taskLine, began time.Time, err error) {
	groups := []string{string(scope)}
	if scope.all() {
		all, err := c.Tasks(ctx, client.TaskQuery{Topic: topic})
		if err != nil {
			return nil, began, err
		}
		groups = []string{summary.DefaultTaskGroup} // it can have jobs although no worker has run since a restart
		for i := range all.Tasks {
			groups = append(groups, all.Tasks[i].Group)
		}
		withJobs = slices.DeleteFunc(withJobs, func(group string) bool { return slices.Contains(groups, group) })
		if n := len(withJobs) - maxIdleGroups; n > 0 {
			a.note("%s with jobs but no recent attempts are not listed; choose a --group", counted(n, "more group"))
		}
		groups = append(groups, withJobs[:min(len(withJobs), maxIdleGroups)]...)
		slices.Sort(groups)
	}
	schedules, err := c.Schedules(ctx, topic)
	if err != nil {
		return nil, began, err
	}
	lines = []taskLine{}
	for _, group := range slices.Compact(groups) {
		list, err := c.Tasks(ctx, client.TaskQuery{Group: group, Topic: topic, CountJobs: true})
		if scope.skips(err) {
			continue
		} else if err != nil {
			return nil, began, err
		}
		if scope.all() && slices.Contains(withJobs, group) && !slices.ContainsFunc(list.Tasks, hasTag) {
			continue
		}
		for i := range list.Tasks {
			lines = append(lines, taskLineOf(&list.Tasks[i], list, schedules))
		}
		if began.IsZero() {
			began = list.Began
		}
		if list.Omitted > 0 {
			a.note("%s of %s are not listed; choose a --topic", counted(list.Omitted, "more task"), group)
		}
	}
	return lines, began, nil
}

func hasTag(x client.TaskInfo) bool { return x.Name != "" }

func printTasks(w io.Writer, scope groupScope, lines []taskLine) {
	if len(lines) == 0 {
		return
	}
	// The notes are added after the table is aligned, because a line without cells would end its columns.
	var aligned bytes.Buffer
	t := newTable("GROUP?", "TOPIC?", "TASK", "READY", "BLOCKED?", "LEASED", "RETRYING", "SUSPENDED?", "DEAD",
		"DONE", "FAILED", "LOST", "POSTPONED", "P50", "P99", "WAIT")
	for i := range lines {
		x := &lines[i]
		jobs := func(state string, n int) string {
			if slices.Contains(x.AtLeast, state) {
				return fmt.Sprint(">=", n)
			}
			return fmt.Sprint(n)
		}
		run, wait := x.info.Attempt, x.info.Wait
		t.add(optional{x.Group, scope.all()}, optional{x.Topic, x.Topic != x.Group}, escaped(summary.TaskName(x.info)),
			jobs("ready", x.Ready), optional{jobs("blocked", x.Blocked), x.Blocked > 0}, jobs("leased", x.Leased),
			jobs("retrying", x.Retrying), optional{jobs("suspended", x.Suspended), x.Suspended > 0}, jobs("dead", x.Dead),
			x.Done, x.Failed+x.Expired, x.Lost, x.Postponed,
			taskTime(run, run.P50), taskTime(run, run.P99), taskTime(wait, wait.P50))
	}
	columns := tabwriter.NewWriter(&aligned, 0, 0, 2, ' ', 0)
	t.write(columns)
	columns.Flush()
	for i, row := range slices.Collect(strings.Lines(aligned.String())) {
		if io.WriteString(w, row); i == 0 {
			continue
		}
		for _, note := range lines[i-1].Notes {
			fmt.Fprintf(w, "  %s\n", noteText(note))
		}
	}
}

func noteText(n summary.TaskNote) string {
	text := n.Label
	if !n.At.IsZero() {
		text += " " + shownMoment(n.At.Local())
	}
	if n.Text != "" {
		text += ": " + escaped(n.Text)
	}
	return text
}

// taskTime formats one of the durations that t describes.
func taskTime(t client.TaskTimes, d time.Duration) string {
	switch {
	case t.Count == 0:
		return "-"
	case d < time.Millisecond:
		return "<1ms"
	case d < time.Second:
		return d.String()
	}
	return shownTime(d)
}

// maxIdleGroups limits the groups without attempts whose jobs "task list" has the broker count.
const maxIdleGroups = 20

// waitingWork holds the reasons that keep all tasks of a group or a topic from starting.
type waitingWork struct {
	holdups  map[string][]summary.Holdup // by group
	withJobs []string                    // the groups that have unfinished or dead jobs
	unread   string                      // a topic of tasks that has messages but no group, or empty
}

func readWaitingWork(ctx context.Context, a *app, c *client.Client, scope groupScope, topic string) (*waitingWork, error) {
	backlog, _, err := a.listBacklog(ctx, c, client.BacklogFilter{Group: string(scope), Topic: topic})
	if err != nil {
		return nil, err
	}
	groups, err := admin.ListGroups(ctx, c)
	if err != nil {
		return nil, err
	}
	w, work := &waitingWork{holdups: map[string][]summary.Holdup{}}, summary.ByGroup(backlog)
	for _, g := range groups {
		if summary.HasJobsToCount(work[g.Name]) {
			w.withJobs = append(w.withJobs, g.Name)
		}
		if holdups := summary.Holdups(work[g.Name]); len(holdups) > 0 && !work[g.Name].Assigned {
			w.holdups[g.Name] = holdups
		}
	}
	for i := range backlog {
		if x := &backlog[i]; x.Topic == cmp.Or(topic, summary.DefaultTaskGroup) && x.Group == "" && x.HiddenGroups == 0 && x.Sent > 0 {
			w.unread = x.Topic
		}
	}
	return w, nil
}

// note says what holds up the groups that have lines.
func (w *waitingWork) note(a *app, lines []taskLine) {
	for _, group := range slices.Sorted(maps.Keys(w.holdups)) {
		if slices.ContainsFunc(lines, func(x taskLine) bool { return x.Group == group }) {
			for _, h := range w.holdups[group] {
				a.note("the group %s is held up by %s: %s", group, h.Name, h.Text)
			}
		}
	}
	if w.unread != "" {
		a.note("no group reads the topic %s, so its jobs are not listed; start a worker", w.unread)
	}
}
