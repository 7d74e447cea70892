package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/admin/summary"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/internal/text/timetext"
)

var errPosition = fmt.Errorf("%s, %s, an offset like 4711 or offset:4711, or %w", earliest, latest, errMoment)

// position is a flag that takes a position in a topic: earliest, latest, an offset or a time.
type position struct {
	typed string
	at    client.Position
	// start and time give the position as the start of a new group. "earliest" becomes a time long ago, because zero
	// values would leave the start to the group's rules.
	start client.Start
	time  time.Time
}

func (p *position) offset() bool { return strings.HasPrefix(p.at.String(), "offset") }

func (p *position) String() string { return p.typed }
func (p *position) Type() string   { return "earliest|latest|time|offset" }

func (p *position) Set(s string) error {
	p.start, p.time = client.StartEarliest, time.Time{}
	word, offset := strings.CutPrefix(s, "offset:")
	n, err := strconv.ParseUint(word, 10, 64)
	switch {
	case s == earliest:
		p.at, p.time = client.Earliest(), time.UnixMilli(1)
	case s == latest:
		p.at, p.start = client.Latest(), client.StartLatest
	case err == nil && (offset || n < uint64(timetext.FirstUnixTime.Unix())): // a larger bare number is a Unix time
		p.at = client.AtOffset(n)
	case offset:
		return errPosition
	default:
		t, err := parsePastMoment(s, time.Now())
		if err != nil {
			return errPosition
		}
		p.at, p.time = client.At(t), t
	}
	p.typed = s
	return nil
}

type resetFlags struct {
	to      position
	options client.ResetOptions
	yes     bool
	binds   string // options.Topic, if the group is not bound to it yet
}

func (a *app) groupReset() *cobra.Command {
	var f resetFlags
	c := &cobra.Command{
		Use: "reset NAME --to PLACE", Short: "Move a group's position to replay or skip messages",
		Args: oneName("group"),
		Long: `Moves a group's position in the topics that it reads. PLACE is earliest (the oldest message), latest
(after the newest message), an offset, or a time (the first message stored at or after it).

You can reset a group while its consumers run. Their leases are revoked, their late acks are
refused, and they continue at the new position. In an assigned group, the queue owners continue
there, and commits from before the reset are refused. Dead letters stay dead and are not delivered
again. Suspended jobs are kept too, except by --to latest, which ends them.

--dry-run prints how many messages would be delivered again and how many would be skipped. At a
terminal, the command prints the same and asks for confirmation. Messages that arrive while it asks
are not skipped, and the suspended jobs are then kept. --yes skips the question, and scripts are never
asked.

Times: ` + pastMomentHelp + ".",
		PreRunE: func(c *cobra.Command, _ []string) error {
			if f.to.offset() && (f.options.Topic == "" || len(f.options.Queues) != 1) {
				return usageError{errors.New("--to an offset applies to one queue: name it with --topic and --queue")}
			}
			return nil
		},
	}
	c.RunE = a.connects(func(ctx context.Context, conn *client.Client, args []string) error {
		return a.resetGroup(ctx, conn, args[0], &f)
	})
	flags := c.Flags()
	flags.Var(&f.to, "to", "new position of the group")
	flags.StringVar(&f.options.Topic, "topic", "",
		"reset only this topic, and bind the group to it if needed (default: all topics that the group reads)")
	flags.IntSliceVar(&f.options.Queues, "queue", nil, "reset only this queue; can be repeated (default: all queues)")
	flags.BoolVar(&f.options.DropDead, "drop-dead", false, "also drop the group's dead letters")
	flags.BoolVar(&f.options.DryRun, "dry-run", false, "print the effect without changing anything")
	flags.BoolVarP(&f.yes, "yes", "y", false, "do not ask for confirmation")
	c.MarkFlagRequired("to")
	return c
}

// resetLine is the effect of a reset, in total and per queue.
type resetLine struct {
	Group  string       `json:"group"`
	To     string       `json:"to"`
	DryRun bool         `json:"dry_run"`
	Binds  string       `json:"binds,omitempty"` // the topic that the reset binds the group to
	Again  uint64       `json:"again"`           // done, skipped or leased messages that are delivered again
	Passed uint64       `json:"passed"`          // messages that are not done and are skipped
	Leased uint64       `json:"leased"`          // leases that are revoked
	Dead   uint64       `json:"dead"`            // dead letters that are dropped
	Queues []resetQueue `json:"queues"`

	SuspendedKept  uint64 `json:"suspended_kept"`
	SuspendedEnded uint64 `json:"suspended_ended"` // part of Passed

	deleted string // see summary.DeletedMessages
}

type resetQueue struct {
	Topic  string `json:"topic"`
	Queue  int    `json:"queue"`
	Before uint64 `json:"before"`
	Next   uint64 `json:"next"`
	Again  uint64 `json:"again"`
	Passed uint64 `json:"passed"`
	Leased uint64 `json:"leased"`
	Dead   uint64 `json:"dead"`

	SuspendedKept  uint64 `json:"suspended_kept"`
	SuspendedEnded uint64 `json:"suspended_ended"`

	DeletedBefore time.Time `json:"deleted_before,omitzero"`
}

func resetLineOf(group string, f *resetFlags, list []client.ResetQueue) *resetLine {
	r := &resetLine{Group: group, To: f.to.at.String(), DryRun: f.options.DryRun, Binds: f.binds}
	r.deleted = summary.DeletedMessages(list)
	r.Queues = make([]resetQueue, 0, len(list))
	for _, x := range list {
		r.Again += x.Again
		r.Passed += x.Passed
		r.Leased += x.Leased
		r.Dead += x.Dead
		r.SuspendedKept += x.SuspendedKept
		r.SuspendedEnded += x.SuspendedEnded
		r.Queues = append(r.Queues, resetQueue(x))
	}
	return r
}

// words summarizes the totals in a sentence.
func (r *resetLine) words() string {
	text := fmt.Sprintf("%s to %s: %s again, %s skipped",
		r.Group, r.To, countedAs(r.Again, "message comes", "messages come"), countedAs(r.Passed, "is", "are"))
	if r.SuspendedEnded > 0 {
		text += fmt.Sprintf(" (which ends %s)", counted(r.SuspendedEnded, "suspended job"))
	}
	if r.SuspendedKept > 0 {
		text += fmt.Sprintf(", %s kept", countedAs(r.SuspendedKept, "suspended job is", "suspended jobs are"))
	}
	if r.Leased > 0 {
		text += fmt.Sprintf(", %s taken from consumers", countedAs(r.Leased, "is", "are"))
	}
	if r.Dead > 0 {
		text += fmt.Sprintf(", %s dropped", countedAs(r.Dead, "dead letter is", "dead letters are"))
	}
	if r.Binds != "" {
		text += "; this binds the group to topic " + r.Binds
	}
	if r.deleted != "" {
		text += "; " + r.deleted
	}
	return text
}

func (a *app) resetGroup(ctx context.Context, c *client.Client, group string, f *resetFlags) error {
	var preview []client.ResetQueue // what the user has confirmed
	call := func(o client.ResetOptions) ([]client.ResetQueue, error) {
		// A confirmed reset may need a request for each queue, and must not stop halfway.
		ctx, cancel := context.WithTimeout(ctx, a.timeout*time.Duration(max(len(preview), 1)))
		defer cancel()
		if preview != nil {
			return summary.ResetAsPreviewed(ctx, c, group, f.to.at, o, preview)
		}
		list, err := c.ResetGroup(ctx, group, f.to.at, o)
		// A group that is hidden from the user seems to have no topics. Report the missing right instead.
		if o.Topic == "" && errors.Is(err, client.ErrTopicNotFound) {
			if _, hidden := plumbing.ShowGroup(ctx, c, group); errors.Is(hidden, client.ErrNotAllowed) {
				err = hidden
			}
		}
		return list, err
	}
	if topic := f.options.Topic; topic != "" {
		ctx, cancel := context.WithTimeout(ctx, a.timeout)
		rows, err := c.Backlog(ctx, client.BacklogFilter{Group: group, Topic: topic})
		cancel()
		if err == nil && len(rows) == 0 { // the reset itself reports errors
			f.binds = topic
		}
	}
	if !f.options.DryRun && !f.yes && isTerminal(a.stdin) && isTerminal(a.stderr) {
		o := f.options
		o.DryRun = true
		list, err := call(o)
		if err != nil {
			return err
		}
		if err := a.confirm(ctx, resetLineOf(group, f, list).words()+". Reset the group"); err != nil {
			return err
		}
		preview = list
	}
	list, err := call(f.options)
	if len(list) == 0 && err != nil {
		return err
	}
	r := resetLineOf(group, f, list)
	return errors.Join(err, a.print(r, func(w io.Writer) {
		fmt.Fprintln(w, r.words())
		if r.DryRun {
			fmt.Fprintln(w, "nothing was done: --dry-run")
		}
		fmt.Fprintf(w, "\nTOPIC\tQUEUE\tBEFORE\tNEXT\tAGAIN\tSKIPPED\tLEASED\n")
		for _, q := range r.Queues {
			fmt.Fprintf(w, "%s\t%d\t%d\t%d\t%d\t%d\t%d\n", q.Topic, q.Queue, q.Before, q.Next, q.Again, q.Passed, q.Leased)
		}
	}))
}
