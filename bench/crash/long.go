package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/internal/bench/drill"
)

func (a *app) longCommand() *cobra.Command {
	o := drill.LongOptions{}
	c := &cobra.Command{
		Use:   "long",
		Short: "Run a long mixed load, and check that memory, files and tables do not grow",
		Long: `Sends plain, delayed and keyed messages, and recalls some. Workers fail, abandon and renew leases,
and ack late. Dead letters are retried and dropped. Consumers, topics and groups come and go,
connections are cut, and the broker is killed. The limits and the retention are small, so all of the
broker's state is replaced many times.

No message may be lost, or be delivered again after its ack or without a cause. At the end, memory,
files, disk space and tables must be within the report's bounds of their size after a sixth of the
run. This command needs up to 600 bytes of memory per message, or 3 GB for an hour.`,
		Args: cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error { return a.long(c.Context(), o) },
	}
	flags := c.Flags()
	flags.DurationVar(&o.Duration, "for", time.Hour, "length of the run")
	flags.IntVar(&o.Rate, "rate", 1500, "messages per second")
	flags.Uint64Var(&o.Seed, "seed", 0, "seed of the random times; 0 picks one")
	flags.IntVar(&o.Producers, "producers", 3, "number of connections that send")
	flags.IntVar(&o.Consumers, "consumers", 3, "number of connections that pop and ack, in addition to the short-lived ones")
	return c
}

func (a *app) long(ctx context.Context, o drill.LongOptions) error {
	if o.Duration < 20*time.Second || o.Rate < 1 || o.Producers < 1 || o.Consumers < 1 {
		return errors.New("--for must be at least 20s, and --rate, --producers and --consumers at least 1")
	}
	return check(ctx, a, &o.RoundsOptions, longTable, (*drill.LongReport).Broken, func() (drill.LongReport, error) {
		return drill.Long(ctx, o)
	})
}

func longTable(w io.Writer, r *drill.LongReport) {
	roundsTable(w, &r.RoundsReport)
	t := table{w}
	t.row("connections cut, consumers that died", "%d, %d", r.Cuts, r.Died)
	t.row("topics and groups created and deleted", "%d of each", r.Visits)
	t.row("failures, delayed, recalled", "%d, %d, %d", r.Failures, r.Delayed, r.Recalled)
	t.row("unique keys recognised", "%d", r.KeysKnown)
	t.zero("unique keys not recognised within their window", r.KeysMissed)
	t.zero("delayed messages delivered early", r.Early)
	t.zero("  at most early by (µs)", uint64(r.EarlyMostUs))
	t.row("", "")
	t.row("metric", "after a sixth of the run\tat the end\tmaximum\tbound")
	for i := range r.Figures {
		f := &r.Figures[i]
		mark := "ok"
		if f.Broken() {
			mark = "MUST NOT EXCEED THE BOUND"
		}
		t.row(f.Name, "%s\t%s\t%s\t%s\t%s (%s)", size(f.Name, f.First), size(f.Name, f.Last), size(f.Name, f.Most), size(f.Name, f.Bound), mark, f.Why)
	}
}

// size formats the value of a metric, in MiB if its name says that it is a size.
func size(name string, v float64) string {
	if strings.HasSuffix(name, "_bytes") || strings.HasSuffix(name, "_memory") {
		return fmt.Sprintf("%.1f MiB", v/(1<<20))
	}
	if v < 10 {
		return fmt.Sprintf("%.1f", v)
	}
	return fmt.Sprintf("%.0f", v)
}
