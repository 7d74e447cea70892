package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/admin/messagejson"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/internal/text/plaintext"
	"github.com/leasemq/leasemq/internal/text/timetext"
)

func (a *app) leaseCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "lease",
		Short: "List, release and extend leases",
		Args:  onlyCommands, RunE: needsSubcommand,
	}
	c.AddCommand(a.leaseList(), a.leaseRelease(), a.leaseExtend())
	return c
}

// leaseLine is a lease as JSON.
type leaseLine struct {
	Group         string  `json:"group,omitempty"` // only in lease list
	ID            string  `json:"id"`
	Topic         string  `json:"topic"`
	Queue         int     `json:"queue"`
	Offset        uint64  `json:"offset"`
	Token         string  `json:"token"` // a string, like Session: it may not fit a float64
	Key           string  `json:"key,omitempty"`
	KeyBase64     []byte  `json:"key_base64,omitempty"` // replaces Key if that is not UTF-8
	Tag           string  `json:"tag,omitempty"`
	TagBase64     []byte  `json:"tag_base64,omitempty"`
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
	Suspect       bool    `json:"suspect,omitempty"`
	LastEnd       string  `json:"last_end,omitempty"`
	LastError     string  `json:"last_error,omitempty"`
	messagejson.Progress
}

// shownProgress formats a progress report and its age for a table.
func shownProgress(note string, age time.Duration) string { return plaintext.Progress(note, age) }

func leaseLineOf(x *admin.Lease) leaseLine {
	line := leaseLine{
		ID: x.ID.String(), Topic: x.Topic, Queue: x.Queue, Offset: x.Offset, Token: fmt.Sprint(x.Token),
		Consumer: x.ConsumerID, Client: x.ClientInfo, Session: fmt.Sprint(x.SessionID), SinceS: timetext.Seconds(x.Held), LeftS: timetext.Seconds(x.Left),
		Renewals: x.Renewals, Attempt: x.Attempt, Failures: x.Failures, Expiries: x.Expiries, SessionLosses: x.SessionLosses, LastError: x.LastError,
		Suspect: x.Suspect,
	}
	if x.LastEnd != client.AttemptUnknown {
		line.LastEnd = string(x.LastEnd)
	}
	line.Key, line.KeyBase64 = messagejson.Text(x.Key)
	line.Tag, line.TagBase64 = messagejson.Text(x.Tag)
	line.Progress = messagejson.Progress{Note: x.Progress, AgeS: timetext.Seconds(x.ProgressAge)}
	return line
}

func (a *app) leaseList() *cobra.Command {
	var scope groupScope
	var q admin.LeaseQuery
	order := oneOf("place", string(admin.LeasesByRemaining), string(admin.LeasesByHeld), string(admin.LeasesByAttempt))
	c := &cobra.Command{
		Use:     "list [--group G]",
		Aliases: []string{"ls"},
		Short:   "List leased messages and their consumers",
		Long: `Lists leased messages, the consumer that holds each, and how the previous attempt ended. Without
--group, the command covers all groups.

  SINCE       how long the message has been leased
  LEFT        time until the lease ends, unless it is renewed
  PROGRESS    the handler's latest progress report (Delivery.Progress)
  LAST ERROR  starts with "suspect:" if the message has lost two or more sessions and therefore
              runs alone

--sort selects what comes first:

  place      the lowest queue and offset
  remaining  the lease that ends next
  held       the oldest lease
  attempt    the message with the most attempts`,
		Args: noArguments,
		PreRunE: func(c *cobra.Command, _ []string) error {
			for _, name := range []string{"consumer", "older-than"} {
				if f := c.Flags().Lookup(name); f.Changed && (f.Value.String() == "" || f.Value.String() == "0s") {
					return usageError{fmt.Errorf("--%s needs a value", name)}
				}
			}
			return atLeastOne(c, "max", q.Max)
		},
		RunE: a.connects(func(ctx context.Context, c *client.Client, _ []string) error {
			if q.AnswerWithin = a.timeout; order.value != "place" {
				q.Sort = admin.LeaseOrder(order.value)
			}
			return a.listLeases(ctx, c, scope, q)
		}),
	}
	flags := c.Flags()
	scope.addTo(c)
	flags.StringVar(&q.Topic, "topic", "", "show only leases of this topic")
	flags.StringVar(&q.ConsumerID, "consumer", "", "show only leases of the consumer with this `ID`")
	durationVar(flags, &q.HeldFor, "older-than", 0, "show only leases that are older than this")
	flags.Var(&order, "sort", "sort order")
	flags.IntVar(&q.Max, "max", 0, fmt.Sprintf("maximum number of leases to show (default: all, or %d with --sort)",
		admin.DefaultSortedLeases))
	return c
}

// leaseOrders compare leases of different groups, as the broker compares those of one.
var leaseOrders = map[admin.LeaseOrder]func(x, y *admin.Lease) int{
	admin.LeasesByRemaining: func(x, y *admin.Lease) int { return cmp.Compare(x.Left, y.Left) },
	admin.LeasesByHeld:      func(x, y *admin.Lease) int { return cmp.Compare(y.Held, x.Held) },
	admin.LeasesByAttempt:   func(x, y *admin.Lease) int { return cmp.Compare(y.Attempt, x.Attempt) },
}

type groupLeases = iter.Seq2[inGroup[admin.Lease], error]

// sortedLeases merges the sorted lists of several groups.
func sortedLeases(leases groupLeases, q admin.LeaseQuery) groupLeases {
	return func(yield func(inGroup[admin.Lease], error) bool) {
		var list []inGroup[admin.Lease]
		for x, err := range leases {
			if err != nil {
				yield(x, err)
				return
			}
			list = append(list, x)
		}
		slices.SortStableFunc(list, func(x, y inGroup[admin.Lease]) int { return leaseOrders[q.Sort](&x.row, &y.row) })
		for _, x := range list[:min(len(list), cmp.Or(q.Max, admin.DefaultSortedLeases))] {
			if !yield(x, nil) {
				return
			}
		}
	}
}

func (a *app) listLeases(ctx context.Context, c *client.Client, scope groupScope, q admin.LeaseQuery) error {
	groups, err := a.groupsIn(ctx, c, scope)
	if err != nil {
		return err
	}
	leases := rowsOfGroups(scope, groups, func(g string) iter.Seq2[*admin.Lease, error] { return admin.Leases(ctx, c, g, q) })
	if scope.all() && leaseOrders[q.Sort] != nil {
		leases = sortedLeases(leases, q)
	}
	toJSON := func(lease inGroup[admin.Lease]) any {
		line := leaseLineOf(&lease.row)
		line.Group = lease.group
		return line
	}
	toRow := func(lease inGroup[admin.Lease]) string { return scope.column(lease.group) + leaseRow(&lease.row) }
	const header = "ID\tTOPIC\tQUEUE\tOFFSET\tTAG\tKEY\tCONSUMER\tCLIENT\tSINCE\tLEFT\tRENEWALS\tATTEMPT\tPROGRESS\tLAST ERROR"
	n, err := printWhileListing(a, leases, q.Max, scope.column("GROUP")+header, toJSON, toRow)
	if err != nil {
		return err
	}
	var all uint64
	for _, group := range groups {
		count, err := plumbing.CountLeases(ctx, c, group, "")
		if err != nil && !scope.skips(err) {
			return err
		}
		all += count
	}
	a.note("%d of %s of %s", n, counted(max(all, uint64(n)), "lease"), scope.words())
	return nil
}

func leaseRow(x *admin.Lease) string {
	last := "-"
	if x.LastEnd != client.AttemptUnknown {
		last = errorOf(x.LastError, x.LastEnd)
	}
	if x.Suspect {
		last = "suspect: " + last
	}
	return fmt.Sprintf("%s\t%s\t%d\t%d\t%s\t%s\t%s\t%s\t%s\t%s\t%d\t%d\t%s\t%s", x.ID, x.Topic, x.Queue, x.Offset,
		cmp.Or(escaped(x.Tag), "-"), cmp.Or(escaped(x.Key), "-"),
		escaped(x.ConsumerID), cmp.Or(escaped(x.ClientInfo), "-"), shownTime(x.Held), shownTime(x.Left), x.Renewals, x.Attempt,
		shownProgress(x.Progress, x.ProgressAge), last)
}

// leaseFlags are the flags that select which lease of a message a command changes.
type leaseFlags struct {
	group string
	token uint64
}

func (f *leaseFlags) add(c *cobra.Command) {
	c.Flags().StringVar(&f.group, "group", "", "group that holds the leases")
	c.MarkFlagRequired("group")
	c.Flags().Uint64Var(&f.token, "token", 0,
		"act only on the lease with this fencing `TOKEN`, as 'lease list -o json' shows it (default: the "+
			"current lease)")
}

func (a *app) leaseRelease() *cobra.Command {
	var f leaseFlags
	c := &cobra.Command{
		Use:   "release --group G ID...",
		Short: "End leases, so that the messages are delivered again",
		Long: `Ends leases, so that the messages are ready again at once. The previous holder is told to stop, and
its late ack is refused, but it may get a message again. The attempt is counted, but not as a failure.

The exit code is 1 if any of the messages was not leased.`,
		Args: cobra.MinimumNArgs(1),
		RunE: a.asks(func(ctx context.Context, c *client.Client, args []string) error {
			return a.changeLeases(args, "released", func(id client.MessageID) (*admin.ChangedLease, error) {
				return admin.ReleaseLease(ctx, c, f.group, id, f.token)
			})
		}),
	}
	f.add(c)
	return c
}

func (a *app) leaseExtend() *cobra.Command {
	var f leaseFlags
	var by time.Duration
	var beyond bool
	c := &cobra.Command{
		Use:   "extend --group G --by 10m ID...",
		Short: "Extend leases, so that their consumers have more time",
		Long: `Extends leases and notifies their holders. The extension does not use up a holder's renewals. The
group's --max-invisible and --max-total limit the extension, unless you pass --beyond-rules.`,
		Args: cobra.MinimumNArgs(1),
		RunE: a.asks(func(ctx context.Context, c *client.Client, args []string) error {
			return a.changeLeases(args, "extended", func(id client.MessageID) (*admin.ChangedLease, error) {
				x, err := admin.ExtendLease(ctx, c, f.group, id, f.token, by, beyond)
				if errors.Is(err, client.ErrRenewLimit) {
					err = fmt.Errorf("%w; --beyond-rules extends it anyway", err)
				}
				return x, err
			})
		}),
	}
	f.add(c)
	durationVar(c.Flags(), &by, "by", 0, "time to add to each lease, up to 6h")
	c.MarkFlagRequired("by")
	c.Flags().BoolVar(&beyond, "beyond-rules", false, "extend even beyond the limits in the group's rules")
	return c
}

// changedLine is the JSON result of releasing or extending one lease.
type changedLine struct {
	ID       string  `json:"id"`
	Done     string  `json:"done"` // released, extended, not released or not extended
	Consumer string  `json:"consumer,omitempty"`
	Session  string  `json:"session,omitempty"`
	SinceS   float64 `json:"since_s,omitempty"`
	LeftS    float64 `json:"left_s,omitempty"`
	Error    string  `json:"error,omitempty"`
}

// changeLeases calls change for each message ID in args and prints the results. It continues after a message that is
// missing, not leased or at its renewal limit, and stops at any other error.
func (a *app) changeLeases(args []string, done string, change func(client.MessageID) (*admin.ChangedLease, error)) error {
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
			row.Consumer, row.Session, row.SinceS, row.LeftS = x.ConsumerID, fmt.Sprint(x.SessionID), timetext.Seconds(x.Held), timetext.Seconds(x.Left)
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
