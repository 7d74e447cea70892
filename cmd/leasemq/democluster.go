package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/leasemq/leasemq/bench"
)

func (a *app) runClusterAct(ctx context.Context) error {
	return a.play(func(dir string, say func(string)) (show func() error, err error) {
		program, err := os.Executable()
		if err != nil {
			return nil, err
		}
		report, err := bench.FailOver(ctx, bench.FailOverOptions{
			RoundsOptions: bench.RoundsOptions{Program: program, Dir: dir, Rounds: 1, Seed: 1, Producers: 2, Consumers: 2, Say: say},
			Traffic:       3 * time.Second,
		})
		return func() error {
			return a.showAct(report, failOverBroken(&report), func(w io.Writer) { failOverTable(w, &report) })
		}, err
	})
}

func failOverIsSlow(r *bench.FailOverReport) bool {
	return r.OutageMaxMs >= float64(bench.FailOverBound.Milliseconds())
}

// failOverBroken reports whether the act has failed. A worker must stop its jobs in a long outage, so interrupted jobs
// count only if the fail-over was quick.
func failOverBroken(r *bench.FailOverReport) bool {
	return r.Broken() || r.Jobs.Interrupted > 0 && !failOverIsSlow(r)
}

func failOverTable(w io.Writer, r *bench.FailOverReport) {
	check := func(name string, value any, good bool) {
		mark := "ok"
		if !good {
			mark = "MUST NOT BE"
		}
		fmt.Fprintf(w, "%s\t%v\t%s\n", name, value, mark)
	}
	lost := r.Workers.Lost + r.Keepers.Lost + uint64(r.Jobs.Lost)
	twice := r.Workers.AfterAck + r.Keepers.AfterAck + uint64(r.Jobs.AckedTwice)
	fmt.Fprintf(w, "\nconfirmed sends\t%d\n", r.Workers.Acknowledged)
	outage := fmt.Sprintf("%.0f ms", r.OutageMaxMs)
	if failOverIsSlow(r) {
		fmt.Fprintf(w, "first answer after the kill\t%s\t%s\n", outage, markSlow)
	} else {
		check("first answer after the kill", outage, true)
	}
	check("running jobs that went on", fmt.Sprintf("%d of %d", r.Jobs.RanThrough, r.Jobs.RanThrough+r.Jobs.Interrupted),
		r.Jobs.Interrupted == 0 || failOverIsSlow(r))
	check("lost", lost, lost == 0)
	check("acked twice", twice, twice == 0)
	check("jobs with two holders", r.Jobs.TwoHolders, r.Jobs.TwoHolders == 0)
	if r.Broken() {
		check("all checks of leases, dead letters and logs", "see -o json", false)
	}
}
