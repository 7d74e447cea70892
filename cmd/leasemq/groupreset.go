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
)

var errPosition = fmt.Errorf("%s, %s, an offset like 4711 or offset:4711, or %w", earliest, latest, errMoment)

// position is a place in a topic, as a flag.
type position struct {
	typed string
	at    client.Position
	// For a group that begins. Earliest is a time long ago: a start of zero leaves it to the group's rules.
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
	case err == nil && (offset || n < uint64(firstUnixTime.Unix())): // else it is a time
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
}

func (a *app) groupReset() *cobra.Command {
	var f resetFlags
	c := &cobra.Command{
		Use: "reset NAME --to PLACE", Short: "Have a group go on elsewhere: get messages again, or pass some", Args: oneName("group"),
		Long: `Has a group go on elsewhere on the topics that it reads: with the first message, behind the newest, with the first that was stored at a time, or
at an offset. Times: ` + pastMomentHelp + `.

Consumers may be at work. What they hold is taken from them, their late acks are refused, and they go on at the new place. In an assigned group
the owners of the queues begin there, and what they commit of before is refused. Dead letters stay dead letters, and do not come again. --dry-run tells how many messages come again, and how many the group never gets. At a terminal it tells that and
asks; --yes answers, and scripts are not asked.`,
		PreRunE: func(c *cobra.Command, _ []string) error {
			if f.to.offset() && (f.options.Topic == "" || len(f.options.Queues) != 1) {
				return usageError{errors.New("--to an offset: it is one of a queue; name it by --topic and --queue")}
			}
			return nil
		},
	}
	c.RunE = a.connects(func(ctx context.Context, conn *client.Client, args []string) error {
		return a.resetGroup(ctx, conn, args[0], &f)
	})
	flags := c.Flags()
	flags.Var(&f.to, "to", "where the group goes on")
	flags.StringVar(&f.options.Topic, "topic", "", "only on this topic (default: all that the group reads)")
	flags.IntSliceVar(&f.options.Queues, "queue", nil, "only on this queue; can be there more than once (default: all)")
	flags.BoolVar(&f.options.DropDead, "drop-dead", false, "forget the dead letters, too")
	flags.BoolVar(&f.options.DryRun, "dry-run", false, "only say what would happen")
	flags.BoolVarP(&f.yes, "yes", "y", false, "do not ask")
	c.MarkFlagRequired("to")
	return c
}

// resetLine is what a reset does, in all and on each queue.
type resetLine struct {
	Group  string       `json:"group"`
	To     string       `json:"to"`
	DryRun bool         `json:"dry_run"`
	Again  uint64       `json:"again"`  // messages that the group has settled, passed or holds, and comes to again
	Passed uint64       `json:"passed"` // messages that it has not settled, and does not get
	Leased uint64       `json:"leased"` // leases that are void
	Dead   uint64       `json:"dead"`   // dead letters that are forgotten
	Queues []resetQueue `json:"queues"`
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
}

func resetLineOf(group string, f *resetFlags, list []client.ResetQueue) *resetLine {
	r := &resetLine{Group: group, To: f.to.at.String(), DryRun: f.options.DryRun, Queues: make([]resetQueue, 0, len(list))}
	for _, x := range list {
		r.Again += x.Again
		r.Passed += x.Passed
		r.Leased += x.Leased
		r.Dead += x.Dead
		r.Queues = append(r.Queues, resetQueue(x))
	}
	return r
}

// words is the sum in words.
func (r *resetLine) words() string {
	text := fmt.Sprintf("%s to %s: %s again, %s passed", r.Group, r.To, countedAs(r.Again, "message comes", "messages come"), countedAs(r.Passed, "is", "are"))
	if r.Leased > 0 {
		text += fmt.Sprintf(", %s taken from consumers", countedAs(r.Leased, "is", "are"))
	}
	if r.Dead > 0 {
		text += fmt.Sprintf(", %s forgotten", countedAs(r.Dead, "dead letter is", "dead letters are"))
	}
	return text
}

func (a *app) resetGroup(ctx context.Context, c *client.Client, group string, f *resetFlags) error {
	call := func(o client.ResetOptions) ([]client.ResetQueue, error) {
		ctx, cancel := context.WithTimeout(ctx, a.timeout)
		defer cancel()
		list, err := c.ResetGroup(ctx, group, f.to.at, o)
		if o.Topic == "" && errors.Is(err, client.ErrTopicNotFound) { // the list of its topics is empty for who may not see them
			if _, hidden := c.ShowGroup(ctx, group); errors.Is(hidden, client.ErrNotAllowed) {
				err = hidden
			}
		}
		return list, err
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
		fmt.Fprintf(w, "\nTOPIC\tQUEUE\tBEFORE\tNEXT\tAGAIN\tPASSED\tLEASED\n")
		for _, q := range r.Queues {
			fmt.Fprintf(w, "%s\t%d\t%d\t%d\t%d\t%d\t%d\n", q.Topic, q.Queue, q.Before, q.Next, q.Again, q.Passed, q.Leased)
		}
	}))
}
