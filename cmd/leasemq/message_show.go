package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/admin/messagejson"
	"github.com/leasemq/leasemq/internal/admin/summary"
	"github.com/leasemq/leasemq/internal/text/plaintext"
)

func (a *app) messageShow() *cobra.Command {
	var topic, key string
	var queue int
	var offset uint64
	byKey := a.connects(func(ctx context.Context, c *client.Client, _ []string) error {
		found, err := a.findByUniqueKey(ctx, c, topic, key)
		for i := 0; err == nil && i < len(found); i++ {
			if i > 0 && !a.json() {
				fmt.Fprintln(a.stdout)
			}
			ctx, cancel := context.WithTimeout(ctx, a.timeout)
			err = a.showFound(ctx, c, found[i], nil)
			cancel()
		}
		return err
	})
	byIDOrPlace := a.asks(func(ctx context.Context, c *client.Client, args []string) error {
		show := func(m *client.MessageStatus, err error) error { return a.showFound(ctx, c, m, err) }
		if len(args) == 0 {
			return show(findAt(ctx, c, topic, queue, offset))
		}
		id, err := client.ParseMessageID(args[0])
		if err != nil {
			delayed, delayedErr := client.ParseDelayedID(args[0])
			if delayedErr != nil {
				return usageError{err}
			}
			return show(c.FindJob(ctx, client.JobRef{Delayed: delayed}))
		}
		m, err := c.FindJob(ctx, client.JobRef{ID: id})
		return show(m, summary.ExplainNotFound(ctx, c, id, err))
	})
	c := &cobra.Command{
		Use:   "show {ID | --topic T --unique-key K | --topic T --queue Q --offset N}",
		Short: "Show a message and its state in each group",
		Long: `Shows a message and its state in each group that reads its topic. It also shows the job's result,
how the latest attempts ended, and the traceback of the last failure. For a finished job, the broker
keeps these for up to 24 hours. A count that it does not know is "-", or null in JSON.

For a job with steps, it lists the steps, their values and the first children of each step, and says
what an open job waits for. A running step appears within about a second of its start. With -o json,
it has all children and the whole values, and the running steps are in running_steps.

A finished job is done, cancelled, dead, dropped or skipped. If the broker does not know which, the
state is "ended". docs/reference/state-names.md explains the states.

ID is the message ID that 'leasemq send' and 'leasemq pop' print. A delayed message also has a
delayed ID, which is faster to look up and changes when you reschedule the message. A lookup by
unique key works until the job has finished and --unique-for has passed. To find the ID of a
message by its key, use 'leasemq peek --key'.

--unique-key also takes the message id of a RocketMQ client. The command then reads the whole topic,
and shows every message with that id.

  SINCE  time since the message entered this state
  LEFT   time until the lease ends, until the next attempt, or until a sleep or time-out ends`,
		Args: func(c *cobra.Command, args []string) error {
			byPlace := c.Flags().Changed("queue") && c.Flags().Changed("offset")
			someOfPlace := c.Flags().Changed("queue") || c.Flags().Changed("offset")
			byTopic := topic != "" && (key != "" && !someOfPlace || key == "" && byPlace)
			if named := topic != "" || key != "" || someOfPlace; len(args) > 1 || named == (len(args) > 0) || named && !byTopic {
				return usageError{errors.New("a message is found by its ID, by --topic and --unique-key, or by --topic, --queue and --offset")}
			}
			return nil
		},
		RunE: func(c *cobra.Command, args []string) error {
			if key != "" {
				return byKey(c, args)
			}
			return byIDOrPlace(c, args)
		},
	}
	c.Flags().StringVar(&topic, "topic", "",
		"topic of the message; use it with --unique-key, or with --queue and --offset")
	c.Flags().IntVar(&queue, "queue", 0, "queue of the message; use it with --offset")
	c.Flags().Uint64Var(&offset, "offset", 0, "offset of the message in its queue, as logs and 'leasemq peek' show it")
	c.Flags().StringVar(&key, "unique-key", "", "unique key with which the message was sent")
	return c
}

// findAt returns the status of the message at an offset of a queue.
func findAt(ctx context.Context, c *client.Client, topic string, queue int, offset uint64) (*client.MessageStatus, error) {
	found, err := c.Peek(ctx, topic, queue, offset, 1)
	if err != nil {
		return nil, err
	}
	if len(found.Messages) == 0 || found.Messages[0].Offset != offset {
		return nil, fmt.Errorf(
			"%w: queue %d of %s has no message at offset %d; its offsets start at %d and end before %d",
			client.ErrMessageNotFound, queue, topic, offset, found.Begin, found.End)
	}
	return c.FindJob(ctx, client.JobRef{ID: found.Messages[0].ID})
}

func (a *app) showFound(ctx context.Context, c *client.Client, m *client.MessageStatus, err error) error {
	if err != nil {
		return err
	}
	d, err := messagejson.ReadDetails(ctx, c, m)
	if err != nil {
		return err
	}
	steps := a.readSteps(ctx, c, m)
	return a.print(withSteps(d.Status(), steps), func(w io.Writer) {
		foundTable(w, m, d.Stored, d.HiddenGroups, func(g *client.JobStatus) string {
			return summary.StateOf(ctx, c, m, g, d.Stored)
		})
		if d.Unreadable != "" {
			fmt.Fprintf(w, "\nThe content cannot be read: %s\n", escaped(d.Unreadable))
		}
		for i, h := range d.Histories {
			if job := &d.Views[i]; job.HoldupCause != "" || slices.Contains(shownHoldups, job.Holdup) {
				fmt.Fprintf(w, "\nIt does not start in %s, because %s\n", job.Group, escaped(job.HoldupText()))
			}
			showSteps(w, m, &m.Groups[i], &steps[i])
			showLastRun(w, m.Groups[i].Group, &d.Views[i])
			showResult(w, m.Groups[i].Group, &d.Views[i])
			if h != nil && len(h.Attempts)+len(h.Checkpoint) > 0 {
				fmt.Fprintf(w, "\nattempts of %s", m.Groups[i].Group)
				if n := summary.FailuresBeforeRetry(&m.Groups[i], h); n > 0 {
					fmt.Fprintf(w, ", including %s before the job was retried", counted(n, "failure"))
				}
				fmt.Fprintln(w)
				attemptTable(w, h)
			}
		}
	})
}

func foundTable(
	w io.Writer, m *client.MessageStatus, stored *client.StoredMessage, hiddenGroups int,
	stateOf func(*client.JobStatus) string,
) {
	fmt.Fprintf(w, "message\t%s\ntopic\t%s, queue %d", m.ID, m.Topic, m.Queue)
	if m.State == client.MessageQueued {
		fmt.Fprintf(w, ", offset %d", m.Offset)
	}
	fmt.Fprintf(w, "\nstored\t%s\n", m.BornAt.Format(time.DateTime))
	switch m.State { // a message in its queue has a state in each group instead
	case client.MessageDelayed:
		fmt.Fprintf(w, "state\tdelayed until %s\ndelayed id\t%s\n", m.Due.Format(time.DateTime), m.Delayed)
	case client.MessageTakenBack:
		fmt.Fprintln(w, "state\trecalled, replaced or purged")
	}
	if stored != nil {
		showKeys(w, stored)
		if parent := summary.ParentOf(stored); parent != "" {
			fmt.Fprintf(w, "parent\t%s\n", parent)
		}
		for _, p := range stored.Properties() {
			fmt.Fprintf(w, "property\t%s=%s\n", escaped(p.Name), escaped(p.Value))
		}
		if body, err := stored.Body(); err == nil {
			fmt.Fprintf(w, "body\t%s\n", beginningOf(body))
		}
	}
	if m.State != client.MessageQueued {
		return
	}
	if hiddenGroups > 0 {
		fmt.Fprintf(w, "hidden\t%s\n", hiddenGroupsText(hiddenGroups))
	} else if len(m.Groups) == 0 {
		fmt.Fprintln(w, "groups\tnone has read the topic")
	}
	if len(m.Groups) == 0 {
		return
	}
	t := newTable("GROUP", "STATE", "ATTEMPT", "FAILURES", "SINCE", "LEFT", "CONSUMER", "PAUSED UNTIL?", "PROGRESS?")
	for _, g := range m.Groups {
		attempt, failures := fmt.Sprint(g.Attempt), fmt.Sprint(g.Failures)
		if g.CountsUnknown {
			attempt, failures = "-", "-"
		}
		t.add(g.Group, stateOf(&g), attempt, failures, shownTime(g.Since), shownTime(g.Left), cmp.Or(escaped(g.ConsumerID), "-"),
			optional{pauseOf(g.Paused, g.PauseLeft).until(), g.Paused}, optional{shownProgress(g.Progress, g.ProgressAge), g.ProgressAge > 0})
	}
	fmt.Fprintln(w)
	t.write(w)
}

// shownTime formats a duration for a table.
func shownTime(d time.Duration) string { return plaintext.Length(d) }

// storedLine is a stored message as "pop" and "peek" print it.
type storedLine struct {
	Topic  string    `json:"topic"`
	Queue  int       `json:"queue"`
	Offset uint64    `json:"offset"`
	ID     string    `json:"id"`
	BornAt time.Time `json:"born_at"`

	Attempt       int    `json:"attempt,omitempty"`
	Token         string `json:"token,omitempty"` // a string, because it may not fit a float64
	Failures      int    `json:"failures,omitempty"`
	Expiries      int    `json:"expiries,omitempty"`
	SessionLosses int    `json:"session_losses,omitempty"`

	messagejson.Content
}

// showMessage returns the JSON form of m with the given body.
func showMessage(m *client.StoredMessage, body []byte) storedLine {
	line := storedLine{Topic: m.Topic, Queue: m.Queue, Offset: m.Offset, ID: m.ID.String(), BornAt: m.BornAt.UTC()}
	line.SetAttributes(m)
	line.SetBody(body)
	return line
}

// shownBody is the maximum number of bytes of a body that a table shows.
const shownBody = 200

// beginningOf formats a body for a table. It truncates a long body and adds its size, and shows only the size of a
// binary body.
func beginningOf(body []byte) string {
	text, rest := string(body[:min(len(body), shownBody)]), len(body) > shownBody
	for rest && len(text) > 0 && !utf8.RuneStart(body[len(text)]) { // do not cut a character in two
		text = text[:len(text)-1]
	}
	switch {
	case !utf8.Valid(body):
		return fmt.Sprintf("(%d bytes of binary data; -o json prints them)", len(body))
	case rest:
		return fmt.Sprintf("%s ... (%d bytes; -o json has all)", escaped(text), len(body))
	}
	return escaped(text)
}

// showKeys writes a row for each key of a message that is set, and for its tag.
func showKeys(w io.Writer, m *client.StoredMessage) {
	for _, f := range [][2]string{{"key", m.Key()}, {"tag", m.Tag()}, {"order key", m.OrderKey()}, {"unique key", m.UniqueKey()}} {
		if f[1] != "" {
			fmt.Fprintf(w, "%s\t%s\n", f[0], escaped(f[1]))
		}
	}
}

// showDelivery is like showMessage, but adds the lease's token and attempt counters.
func showDelivery(d *client.Delivery, body []byte) storedLine {
	line := showMessage(&d.StoredMessage, body)
	line.Attempt, line.Token = d.Attempt, fmt.Sprint(d.Token)
	line.Failures, line.Expiries, line.SessionLosses = d.Failures, d.Expiries, d.SessionLosses
	return line
}

// shownResultBytes is the maximum number of bytes of a result that "message show" prints as text.
const shownResultBytes = 4 << 10

// showLastRun prints what the broker knows of the time, the duration and the worker of a job that has ended.
func showLastRun(w io.Writer, group string, job *client.JobView) {
	if job.Ending == "" || job.EndedAt.IsZero() && job.Ran == 0 && job.ConsumerID == "" {
		return
	}
	fmt.Fprintf(w, "\nend in %s\n", group)
	if !job.EndedAt.IsZero() {
		fmt.Fprintf(w, "ended\t%s\n", job.EndedAt.Format(time.DateTime))
	}
	if job.Ran > 0 {
		fmt.Fprintf(w, "ran\t%s\n", ranFor(job.Ran))
	}
	if job.ConsumerID != "" {
		fmt.Fprintf(w, "consumer\t%s\n", escaped(job.ConsumerID))
	}
}

// showResult prints the result of a job in a group, or why it is not available. It prints nothing if there is none.
func showResult(w io.Writer, group string, job *client.JobView) {
	if !job.HasResult && job.ResultLost == "" {
		return
	}
	fmt.Fprintf(w, "\nresult of %s", group)
	if job.State != "" && job.Ending == "" {
		fmt.Fprint(w, ", from before the group's reset")
	}
	fmt.Fprintln(w)
	switch n := len(job.Result); {
	case !job.HasResult:
		fmt.Fprintf(w, "(not available: %s)\n", escaped(job.ResultLost))
	case n == 0:
		fmt.Fprintln(w, "(empty)")
	case !utf8.Valid(job.Result):
		fmt.Fprintln(w, beginningOf(job.Result))
	case n > shownResultBytes:
		showIndented(w, strings.ToValidUTF8(string(job.Result[:shownResultBytes]), ""))
		fmt.Fprintf(w, "... (%d bytes; -o json has all)\n", n)
	default:
		showIndented(w, string(job.Result))
	}
}

// The table of "message show" has this many children of each step, and this many bytes of each value.
const (
	shownChildren  = 10
	shownStepValue = 100
)

// stepValueBytes returns the client.StepsOptions.MaxValueBytes that the output needs.
func (a *app) stepValueBytes() int {
	if a.json() {
		return 0
	}
	return shownStepValue
}

// readSteps returns the steps of a message for each of its groups.
func (a *app) readSteps(ctx context.Context, c *client.Client, m *client.MessageStatus) []summary.Steps {
	steps := make([]summary.Steps, len(m.Groups))
	for i := range m.Groups {
		steps[i] = summary.StepsOf(ctx, c, m, &m.Groups[i], a.stepValueBytes())
	}
	return steps
}

// statusWithSteps is the JSON of "message show".
type statusWithSteps struct {
	messagejson.Status
	Steps      []messagejson.Step `json:"steps,omitempty"`
	Running    []messagejson.Step `json:"running_steps,omitempty"`
	StepsError string             `json:"steps_error,omitempty"` // why steps may be missing
}

func withSteps(status messagejson.Status, steps []summary.Steps) statusWithSteps {
	x := statusWithSteps{Status: status}
	for i := range steps {
		x.Running = append(x.Running, messagejson.RunningSteps(status.Groups[i].Group, &steps[i])...)
		if x.Steps = append(x.Steps, messagejson.Steps(status.Groups[i].Group, &steps[i])...); steps[i].Err != nil {
			x.StepsError = steps[i].Err.Error()
		}
	}
	return x
}

func showSteps(w io.Writer, m *client.MessageStatus, job *client.JobStatus, steps *summary.Steps) {
	if steps.Err != nil {
		fmt.Fprintf(w, "\nThe steps of %s cannot be read: %s\n", job.Group, escaped(steps.Err.Error()))
	}
	if len(steps.List) == 0 {
		return
	}
	fmt.Fprintf(w, "\nsteps of %s\n", job.Group)
	showStepTable(w, steps.List)
	standing := steps.Standing(job.State)
	if len(standing) == 0 {
		return
	}
	fmt.Fprintf(w, "\n%s\n", strings.Join(standing, "\n"))
	awaited := steps.Awaited()
	if slices.ContainsFunc(awaited, func(s *client.Step) bool { return s.Kind == client.StepSleep }) {
		fmt.Fprintf(w, "To end its sleeps now, run: leasemq message wake --group %s %s\n", job.Group, m.ID)
	}
	if i := slices.IndexFunc(awaited, func(s *client.Step) bool { return s.Kind == client.StepWait }); i >= 0 {
		flags := "--group " + job.Group
		if awaited[i].Key != "" {
			flags += " --key KEY"
		}
		fmt.Fprintf(w, "To send a signal, run: leasemq message signal %s %s NAME JSON\n", flags, m.ID)
	}
}

func showStepTable(w io.Writer, list []summary.Step) {
	fmt.Fprintln(w, "NAME\tKIND\tSTATE\tBEGAN\tDURATION\tLEFT\tJOB\tVALUE")
	for i := range list {
		s := &list[i]
		showStep(w, s.Name, &s.Step, s.CountChildren())
		for k := range s.Children[:min(len(s.Children), shownChildren)] {
			showStep(w, "  "+cmp.Or(s.Children[k].Key, s.Name), &s.Children[k], "")
		}
		if more := len(s.Children) - shownChildren; more > 0 {
			fmt.Fprintf(w, "  ...\t\t\t\t\t\t\t%d more; -o json has all\n", more)
		}
	}
}

func showStep(w io.Writer, name string, s *client.Step, value string) {
	if s.Kind == client.StepSignal && s.Key != "" {
		name += " (" + s.Key + ")"
	}
	id := "-"
	if s.ID != (client.MessageID{}) {
		id = s.ID.String()
	}
	if value == "" {
		if value = escaped(summary.StepValueText(s)); len(s.Value) < s.ValueBytes {
			value += fmt.Sprintf(" ... (%d bytes)", s.ValueBytes)
		}
	}
	state := summary.StepStateName(s)
	if tries := summary.TriesOf(s); tries != "" {
		state += " (" + tries + ")"
	}
	fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\n", cmp.Or(escaped(name), "?"), s.Kind, state,
		shownMoment(summary.StepBegan(s)), shownTime(summary.StepTook(s)), shownTime(s.Left), id, cmp.Or(value, "-"))
}

// shownHoldups are those that "message show" explains. It leaves the others to the commands about groups.
var shownHoldups = []client.JobHoldup{client.HoldupPostponed, client.HoldupBusy, client.HoldupMemory}
