package main

import (
	"context"
	"errors"
	"io"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/internal/bench/drill"
)

func (a *app) clusterCommand() *cobra.Command {
	o := drill.FailOverOptions{RoundsOptions: drill.RoundsOptions{Producers: 2, Consumers: 2}}
	var untimed bool
	c := &cobra.Command{
		Use:   "cluster",
		Short: "Repeatedly kill and freeze the leader of three nodes, with every kind of group running",
		Args:  cobra.NoArgs,
		RunE:  func(c *cobra.Command, _ []string) error { return a.cluster(c.Context(), o, untimed) },
	}
	flags := c.Flags()
	flags.IntVar(&o.Rounds, "kills", 50, "number of leaders to kill")
	flags.IntVar(&o.Freezes, "freezes", 20, "number of leaders to stop with SIGSTOP and resume")
	flags.Uint64Var(&o.Seed, "seed", 0, "seed of the random times; 0 picks one")
	flags.BoolVar(&o.Standby, "standby", false, standbyUsage)
	flags.BoolVar(&untimed, "untimed", false, "do not fail because a fail-over was slow, as it may be on a busy machine")
	return c
}

func (a *app) cluster(ctx context.Context, o drill.FailOverOptions, untimed bool) error {
	if o.Rounds < 0 || o.Freezes < 0 || o.Rounds+o.Freezes == 0 {
		return errors.New("--kills and --freezes must not be negative, or both 0")
	}
	broken := func(r *drill.FailOverReport) bool { return r.Broken() || r.Slow() && !untimed }
	return check(ctx, a, &o.RoundsOptions, clusterTable, broken, func() (drill.FailOverReport, error) {
		return drill.FailOver(ctx, o)
	})
}

func clusterTable(w io.Writer, r *drill.FailOverReport) {
	roundsTable(w, &r.RoundsReport)
	t := table{w}
	t.row("freezes", "%d", r.Freezes)
	t.zero("grants lost in a fail-over", r.WorkerLeases.AfterKill+r.KeeperLeases.AfterKill)
	t.row("jobs of all kinds of groups", "%d, of which %d ran through a kill or freeze", r.Jobs.Jobs, r.Jobs.RanThrough)
	t.zero("  interrupted", uint64(r.Jobs.Interrupted))
	t.zero("  lost", uint64(r.Jobs.Lost))
	t.zero("  acked twice, or redelivered after an ack", uint64(r.Jobs.AckedTwice))
	t.zero("  two holders", uint64(r.Jobs.TwoHolders))
	t.zero("  out of order", uint64(r.Jobs.OutOfOrder))
	t.row("ticks of a 1 s schedule", "%d, of which %d were missed", r.Ticks.Ticks, r.Ticks.Missed)
	t.zero("  sent twice", uint64(r.Ticks.Twice))
	t.zero("  lost", uint64(r.Ticks.Lost))
	t.zero("  missed while there was a leader", uint64(r.Ticks.Stalled))
	if r.OutageMaxMs >= float64(drill.FailOverBound.Milliseconds()) {
		t.row("slowest fail-over", "%.0f ms\tMUST BE BELOW %v", r.OutageMaxMs, drill.FailOverBound)
	}
}
