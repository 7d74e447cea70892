package main

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/plaintext"
)

func (a *app) leaseCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "lease",
		Short: "See who holds which message, release it, or give its holder more time",
		Args:  onlyCommands, RunE: needsSubcommand,
	}
	c.AddCommand(a.leaseList(), a.leaseRelease(), a.leaseExtend())
	return c
}

// leaseLine is a lease as JSON.
type leaseLine struct {
	ID            string  `json:"id"`
	Topic         string  `json:"topic"`
	Queue         int     `json:"queue"`
	Offset        uint64  `json:"offset"`
	Token         string  `json:"token"` // as a string, like the session: it may not fit a double
	Key           string  `json:"key,omitempty"`
	KeyBase64     []byte  `json:"key_base64,omitempty"` // of a key that is no UTF-8
	Consumer      string  `json:"consumer"`
	Client        string  `json:"client"`
	Session       string  `json:"session"`
	SinceS        float64 `json:"since_s"`
	LeftS         float64 `json:"left_s"`
	Renewals      int     `json:"renewals"`
	Attempt       int     `json:"attempt"`
	Failures      int     `json:"failures"`
	Expiries      int     `json:"expiries"`
	SessionLosses int     `json:"session_losses"`
	LastEnd       string  `json:"last_end,omitempty"`
	LastError     string  `json:"last_error,omitempty"`
	progressLine
}

// progressLine is the newest note of who holds a message.
type progressLine struct {
	Progress  string  `json:"progress,omitempty"`
	ProgressS float64 `json:"progress_s,omitempty"` // since it was made
}

// shownProgress is a note of progress as a table has it.
func shownProgress(note string, age time.Duration) string { return plaintext.Progress(note, age) }

func leaseLineOf(x *client.Lease) leaseLine {
	line := leaseLine{
		ID: x.ID.String(), Topic: x.Topic, Queue: x.Queue, Offset: x.Offset, Token: fmt.Sprint(x.Token),
		Consumer: x.ConsumerID, Client: x.ClientInfo, Session: fmt.Sprint(x.SessionID), SinceS: x.Held.Seconds(), LeftS: x.Left.Seconds(),
		Renewals: x.Renewals, Attempt: x.Attempt, Failures: x.Failures, Expiries: x.Expiries, SessionLosses: x.SessionLosses, LastError: x.LastError,
	}
	if x.LastEnd != client.AttemptUnknown {
		line.LastEnd = string(x.LastEnd)
	}
	line.Key, line.KeyBase64 = shownText(x.Key)
	line.progressLine = progressLine{x.Progress, x.ProgressAge.Seconds()}
	return line
}

func (a *app) leaseList() *cobra.Command {
	var group string
	var q client.LeaseQuery
	order := oneOf("place", string(client.LeasesByRemaining), string(client.LeasesByHeld), string(client.LeasesByAttempt))
	c := &cobra.Command{
		Use:     "list --group G",
		Aliases: []string{"ls"},
		Short:   "List the messages that consumers of a group hold",
		Long: `Lists the messages that consumers of a group hold: who has them, since when, and how the attempt before has ended.

SINCE     for how long the consumer has had the message
LEFT      until its lease ends, unless it is renewed
PROGRESS  what its handler has said last of its work, with Delivery.Progress

--sort remaining begins with the lease that ends next, held with the one that is held for longest, attempt with the message that was
tried most often.`,
		Args: noArguments,
		PreRunE: func(c *cobra.Command, _ []string) error {
			for _, name := range []string{"consumer", "older-than"} {
				if f := c.Flags().Lookup(name); f.Changed && (f.Value.String() == "" || f.Value.String() == "0s") {
					return usageError{fmt.Errorf("--%s is there without a value", name)}
				}
			}
			return atLeastOne(c, "max", q.Max)
		},
		RunE: a.connects(func(ctx context.Context, c *client.Client, _ []string) error {
			if q.AnswerWithin = a.timeout; order.value != "place" {
				q.Sort = client.LeaseOrder(order.value)
			}
			return a.listLeases(ctx, c, group, q)
		}),
	}
	flags := c.Flags()
	flags.StringVar(&group, "group", "", "group whose leases are meant")
	c.MarkFlagRequired("group")
	flags.StringVar(&q.Topic, "topic", "", "only those of this topic")
	flags.StringVar(&q.ConsumerID, "consumer", "", "only those of the consumer with this `ID`")
	durationVar(flags, &q.HeldFor, "older-than", 0, "only those that have been held for longer")
	flags.Var(&order, "sort", "what comes first")
	flags.IntVar(&q.Max, "max", 0, fmt.Sprintf("leases at most (default: all, of a sorted list %d)", client.DefaultSortedLeases))
	return c
}

func (a *app) listLeases(ctx context.Context, c *client.Client, group string, q client.LeaseQuery) error {
	out := bufio.NewWriter(a.stdout)
	table := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	n := 0
	for x, err := range c.Leases(ctx, group, q) {
		if err != nil {
			table.Flush()
			out.Flush()
			return err
		}
		if a.json() {
			io.WriteString(out, []string{"[", ","}[min(n, 1)])
			err = jsonTo(out, leaseLineOf(x))
		} else {
			if n == 0 {
				fmt.Fprintln(table, "ID\tTOPIC\tQUEUE\tOFFSET\tKEY\tCONSUMER\tCLIENT\tSINCE\tLEFT\tRENEWALS\tATTEMPT\tPROGRESS\tLAST ERROR")
			}
			last := "-"
			if x.LastEnd != client.AttemptUnknown {
				last = errorOf(x.LastError, x.LastEnd)
			}
			_, err = fmt.Fprintf(table, "%s\t%s\t%d\t%d\t%s\t%s\t%s\t%s\t%s\t%d\t%d\t%s\t%s\n", x.ID, x.Topic, x.Queue, x.Offset, cmp.Or(escaped(x.Key), "-"),
				escaped(x.ConsumerID), cmp.Or(escaped(x.ClientInfo), "-"), shownTime(x.Held), shownTime(x.Left), x.Renewals, x.Attempt,
				shownProgress(x.Progress, x.ProgressAge), last)
		}
		if n++; err == nil && n%mostRows == 0 {
			err = table.Flush()
		}
		if err != nil {
			return err
		}
	}
	if a.json() {
		io.WriteString(out, []string{"[]\n", "]\n"}[min(n, 1)])
	}
	table.Flush()
	if err := out.Flush(); err != nil {
		return err
	}
	all, err := c.CountLeases(ctx, group, "")
	if err == nil {
		a.note("%d of %s of %s", n, counted(max(all, uint64(n)), "lease"), group)
	}
	return err
}

// heldFlags say which lease of a message is meant.
type heldFlags struct {
	group string
	token uint64
}

func (f *heldFlags) add(c *cobra.Command) {
	c.Flags().StringVar(&f.group, "group", "", "group whose leases are meant")
	c.MarkFlagRequired("group")
	c.Flags().Uint64Var(&f.token, "token", 0, "only the lease with this fencing `TOKEN`, as list -o json shows it (default: whichever the message has)")
}

func (a *app) leaseRelease() *cobra.Command {
	var f heldFlags
	c := &cobra.Command{
		Use:   "release --group G ID...",
		Short: "Take messages from the consumers that hold them, and give them to others",
		Long: `Ends leases: other consumers of the group get the messages at once. Who held them is told to stop, and a late ack is refused. The
attempt counts, and not as a failure. The exit code is 1 if a message was held by nobody.`,
		Args: cobra.MinimumNArgs(1),
		RunE: a.asks(func(ctx context.Context, c *client.Client, args []string) error {
			return a.changeLeases(args, "released", func(id client.MessageID) (*client.ChangedLease, error) {
				return c.ReleaseLease(ctx, f.group, id, f.token)
			})
		}),
	}
	f.add(c)
	return c
}

func (a *app) leaseExtend() *cobra.Command {
	var f heldFlags
	var by time.Duration
	var beyond bool
	c := &cobra.Command{
		Use:   "extend --group G --by 10m ID...",
		Short: "Give the consumers that hold messages more time",
		Long: `Has leases end later. Their holders are told, and keep the renewals that they have. The rules of the group limit it: its longest lease
from now on, and its longest time in all. --beyond-rules extends a lease all the same.`,
		Args: cobra.MinimumNArgs(1),
		RunE: a.asks(func(ctx context.Context, c *client.Client, args []string) error {
			return a.changeLeases(args, "extended", func(id client.MessageID) (*client.ChangedLease, error) {
				x, err := c.ExtendLease(ctx, f.group, id, f.token, by, beyond)
				if errors.Is(err, client.ErrRenewLimit) {
					err = fmt.Errorf("%w; --beyond-rules extends it all the same", err)
				}
				return x, err
			})
		}),
	}
	f.add(c)
	durationVar(c.Flags(), &by, "by", 0, "how much later they end, up to 6h")
	c.MarkFlagRequired("by")
	c.Flags().BoolVar(&beyond, "beyond-rules", false, "also beyond what the rules of the group allow")
	return c
}

// changedLine is what became of one lease, as JSON.
type changedLine struct {
	ID       string  `json:"id"`
	Done     string  `json:"done"` // released, extended, not leased, failed
	Consumer string  `json:"consumer,omitempty"`
	Session  string  `json:"session,omitempty"`
	SinceS   float64 `json:"since_s,omitempty"`
	LeftS    float64 `json:"left_s,omitempty"`
	Error    string  `json:"error,omitempty"`
}

// changeLeases changes the lease of each message, and prints what became of it.
func (a *app) changeLeases(args []string, done string, change func(client.MessageID) (*client.ChangedLease, error)) error {
	ids := make([]client.MessageID, len(args))
	for i, arg := range args {
		var err error
		if ids[i], err = parseMessageName(arg); err != nil {
			return err
		}
	}
	rows, said := make([]changedLine, 0, len(ids)), make([]string, 0, len(ids))
	missed, failure := 0, error(nil)
	for _, id := range ids {
		x, err := change(id)
		row := changedLine{ID: id.String(), Done: done}
		switch {
		case err == nil:
			row.Consumer, row.Session, row.SinceS, row.LeftS = x.ConsumerID, fmt.Sprint(x.SessionID), x.Held.Seconds(), x.Left.Seconds()
			text := fmt.Sprintf("%s; %s had it for %s", done, escaped(x.ConsumerID), shownTime(x.Held))
			if x.Left > 0 {
				text = fmt.Sprintf("%s; %s has it for another %s", done, escaped(x.ConsumerID), shownTime(x.Left))
			}
			said = append(said, text)
		case errors.Is(err, client.ErrNotLeased), errors.Is(err, client.ErrMessageNotFound), errors.Is(err, client.ErrRenewLimit):
			row.Done, row.Error = "not "+done, inWords(err)
			said = append(said, row.Done+": "+row.Error)
			missed++
		default:
			failure = err
		}
		if failure != nil {
			break
		}
		rows = append(rows, row)
	}
	if failure != nil && len(rows) == 0 {
		return failure
	}
	err := a.print(rows, func(w io.Writer) {
		for i, r := range rows {
			fmt.Fprintf(w, "%s\t%s\n", r.ID, said[i])
		}
	})
	switch {
	case err != nil || failure != nil:
		return errors.Join(err, failure)
	case missed > 0:
		return fmt.Errorf("%d of %s not %s", missed, countedAs(len(rows), "lease was", "leases were"), done)
	}
	return nil
}
