package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/admin/summary"
	"github.com/leasemq/leasemq/internal/admin/top"
)

const (
	minRefreshInterval = 100 * time.Millisecond
	// rateTime is the longest time between the two samples from which printTop computes its rates.
	rateTime = time.Second
)

func (a *app) topCommand() *cobra.Command {
	var group string
	var every time.Duration
	var once, named bool // named: --addr was given, so suggested commands must include it
	c := &cobra.Command{
		Use:   "top",
		Short: "Watch rates, backlogs, leases and dead letters in the terminal",
		Long: `Shows the backlog of each group and refreshes it continuously. Press Enter on a group to see its
leases, consumers and dead letters, and ? to list the keys. The command changes nothing.

  READY     messages that a consumer can pop now
  LEASED    messages that consumers hold
  RETRYING  messages that wait for their next attempt
  BLOCKED   messages that wait for their order key; shown if there are any
  DEAD      dead letters
  OLDEST    age of the oldest ready message
  IN/S      messages sent per second to the topics that the group reads
  DONE/S    messages done per second
  FAILED/S  attempts per second that failed, expired or lost their consumer; shown once there were some
  CONS      number of connected consumers, or "paused" or "stalled"

A line above the table names the unread topics: they have messages, but no group and no limit.
The line HELD UP names what keeps ready or blocked jobs from starting, such as suspects or a rate.
In a cluster, another line names the leader and the nodes that have a problem.

With --once or -o json, or if the output is not a terminal, the command prints the table once and
exits.`,
		Args: noArguments,
		PreRunE: func(c *cobra.Command, _ []string) error {
			named = c.Flags().Changed("addr")
			if every < minRefreshInterval {
				return usageError{fmt.Errorf("--every %v: at least %v is needed", every, minRefreshInterval)}
			}
			return nil
		},
		RunE: a.connects(func(ctx context.Context, c *client.Client, _ []string) error {
			o := top.Options{
				Addr: string(a.addr), Group: group, Every: every, Timeout: a.timeout,
				Ask:   func(ctx context.Context, q top.Question) (*top.Look, error) { return top.Ask(ctx, c, q) },
				Reach: a.reach,
			}
			if named {
				o.Flags = "--addr " + o.Addr
			}
			watched := isTerminal(a.stdin) && isTerminal(a.stdout) && a.env.Get("TERM") != "dumb"
			if once || a.json() || !watched {
				return a.printTop(ctx, o)
			}
			first, err := firstLook(ctx, o, top.Leases)
			if err != nil {
				return err
			}
			return a.whileRead(func(ctx context.Context, _ []string) error { return top.Run(ctx, o, first, a.stdin, a.stdout) })(ctx, nil)
		}),
	}
	flags := c.Flags()
	flags.StringVar(&group, "group", "", "start with this group open")
	durationVar(flags, &every, "every", 2*time.Second, "refresh interval; it grows if the broker answers slowly")
	flags.BoolVar(&once, "once", false, "print the table once and exit")
	return c
}

// reach checks that the broker is reachable, by opening and closing a connection.
func (a *app) reach(ctx context.Context) error {
	secured, err := a.tls()
	if err != nil {
		return err
	}
	c, err := client.Dial(ctx, string(a.addr), withoutNotes(a.clientOptions(secured, a.clientInfo())))
	if err == nil {
		err = c.Close()
	}
	return err
}

func firstLook(ctx context.Context, o top.Options, list top.List) (*top.Look, error) {
	ctx, cancel := context.WithTimeout(ctx, o.Timeout)
	defer cancel()
	look, err := o.Ask(ctx, top.Question{Group: o.Group, List: list, Order: admin.LeasesByHeld})
	if errors.Is(err, context.DeadlineExceeded) {
		err = fmt.Errorf("the broker did not answer within %v (--timeout): %w", o.Timeout, err)
	}
	return look, err
}

// printTop prints the table once. It takes two samples, to compute the rates.
func (a *app) printTop(ctx context.Context, o top.Options) error {
	var work top.Work
	for i := range 2 {
		if i > 0 {
			select {
			case <-time.After(min(o.Every, rateTime)):
			case <-ctx.Done():
				return ctx.Err()
			}
		}
		look, err := firstLook(ctx, o, top.Everything)
		if err != nil {
			return err
		}
		work.Take(look)
	}
	if a.json() {
		return jsonTo(a.stdout, topLineOf(&work))
	}
	return top.Print(a.stdout, &work)
}

// topLine is the JSON output of "top". Rates are per second. They are null if the broker restarted between the two
// samples.
type topLine struct {
	At         time.Time      `json:"at"`
	SentS      *float64       `json:"sent_per_s"`
	DeliveredS *float64       `json:"delivered_per_s"`
	DoneS      *float64       `json:"done_per_s"`
	FailedS    *float64       `json:"failed_per_s"`    // failed attempts
	DeadS      *float64       `json:"dead_per_s"`      // new dead letters
	DiskLeft   uint64         `json:"disk_left_bytes"` // before sends are refused
	Groups     []topGroupLine `json:"groups"`
	Leases     []leaseLine    `json:"leases,omitempty"` // only with --group, like the next two fields
	Consumers  []sessionLine  `json:"consumers,omitempty"`
	Failures   []kindLine     `json:"failures,omitempty"`

	Unread []summary.UnreadTopic `json:"unread_topics,omitempty"`
}

type topGroupLine struct {
	Name     string `json:"name"`
	Sessions int    `json:"sessions"`
	Stalled  int    `json:"stalled,omitempty"` // the number of stalled sessions
	Leased   uint64 `json:"leased"`
	Waiting  uint64 `json:"waiting"`
	openWork
	Pause   pauseMs  `json:"pause_ms,omitempty"`
	InS     *float64 `json:"in_per_s"`
	DoneS   *float64 `json:"done_per_s"`
	FailedS *float64 `json:"failed_per_s"` // failed attempts
	Topics  []string `json:"topics"`

	HeldUpBy []string `json:"held_up_by,omitempty"`
}

func topLineOf(w *top.Work) *topLine {
	line := &topLine{
		At: w.Look.At.UTC(), SentS: w.Sent.Known(), DeliveredS: w.Delivered.Known(), DoneS: w.Done.Known(), FailedS: w.Failed.Known(),
		DiskLeft: w.Look.Stats["disk_left"], Groups: make([]topGroupLine, len(w.Groups)),
		DeadS: w.Died.Known(), Unread: w.Look.Unread,
	}
	for i, g := range w.Groups {
		line.Groups[i] = topGroupLine{
			Name: g.Group, Sessions: g.Consumers, Stalled: g.Stalled, Leased: g.Leased, Waiting: g.Waiting, openWork: workOf(&g.Backlog),
			Pause: pauseOf(g.Paused, g.PauseLeft), InS: g.In.Known(), DoneS: g.Done.Known(), Topics: append([]string{}, g.Topics...),
			FailedS: g.Failed.Known(), HeldUpBy: summary.Causes(summary.Holdups(&g.Backlog)),
		}
	}
	for _, x := range w.Look.Leases {
		line.Leases = append(line.Leases, leaseLineOf(x))
	}
	for _, x := range w.Look.Sessions {
		line.Consumers = append(line.Consumers, sessionLineOf(x))
	}
	for _, x := range w.Look.Failures {
		line.Failures = append(line.Failures, kindLineOf(x))
	}
	return line
}
