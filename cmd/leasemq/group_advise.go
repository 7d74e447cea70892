package main

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/admin/advice"
	"github.com/leasemq/leasemq/internal/system/plumbing"
)

// maxAllowance is the largest value of --network and --margin, which the advice adds to the duration of a job.
const maxAllowance = time.Minute

func (a *app) groupAdvise() *cobra.Command {
	o := advice.Defaults
	c := &cobra.Command{
		Use: "advise NAME", Short: "Recommend settings for a group from its measured times", Args: oneName("group"),
		Long: `Recommends a lease length, a renewal limit and a session timeout for a group, and explains each
recommendation. The advice is based on the times that the broker has measured since it started. The
command changes nothing; it prints the command that applies the advice.

Advice on the lease length needs 1,000 acked messages, or 100 if the jobs take minutes.`,
		PreRunE: func(c *cobra.Command, _ []string) error {
			for name, d := range map[string]time.Duration{"network": o.Network, "margin": o.Margin} {
				if d > maxAllowance { // catches 500m typed for 500ms
					return usageError{fmt.Errorf("--%s %v: at most %v", name, d, maxAllowance)}
				}
			}
			return nil
		},
		RunE: a.asks(func(ctx context.Context, c *client.Client, args []string) error {
			info, err := plumbing.ShowGroup(ctx, c, args[0])
			if err != nil {
				return err
			}
			if info.Rules.Assigned {
				return fmt.Errorf(
					"the queues of %s are assigned, so the group has no leases to advise on; leasemq group offsets "+
						"%s shows its progress",
					args[0], args[0])
			}
			m, err := admin.MeasureGroup(ctx, c, args[0])
			if err != nil {
				return err
			}
			if m.Work.Count == 0 {
				return fmt.Errorf(
					"group %s has acked no message since the broker started %v ago, so there are no measurements",
					args[0], m.Since.Round(time.Second))
			}
			for x, err := range c.Sessions(ctx, args[0]) {
				if err != nil {
					return err
				}
				o.Held = max(o.Held, x.Oldest)
			}
			x := advice.For(info, m, o)
			return a.print(x, func(w io.Writer) { showAdvice(w, x) })
		}),
	}
	durationVar(c.Flags(), &o.Network, "network", o.Network, "longest time that an ack may need to reach the broker")
	durationVar(c.Flags(), &o.Margin, "margin", o.Margin,
		"time that should remain of the lease after the slowest of 1,000 jobs")
	return c
}

func showAdvice(w io.Writer, x *advice.Advice) {
	for _, s := range x.Sentences() {
		fmt.Fprintln(w, s)
	}
	for _, c := range x.Changes {
		fmt.Fprintf(w, "\n--%s is %s and should be %s.\n%s\n", c.Flag, c.Is, c.ToBe, c.Why)
	}
	for _, n := range x.Notes {
		fmt.Fprintf(w, "\n%s\n", n.Text)
		if n.Command != "" {
			fmt.Fprintf(w, "  %s\n", n.Command)
		}
	}
	switch {
	case x.Command != "":
		fmt.Fprintf(w, "\nTo change the settings:\n  %s\n", x.Command)
	case x.Measured.Acks >= x.AcksNeeded:
		fmt.Fprintln(w, "\nThe current settings suit these times.")
	}
}
