package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"slices"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/internal/bench/versions"
)

// workerPackage is compiled against each version's client.
const workerPackage = "bench/handovers/worker"

type version = versions.Version

type options struct {
	candidate, previous, cells string
	mix, list, keepLogs        bool
	parallel                   int
}

func main() {
	if spec := os.Getenv(trialEnv); spec != "" {
		serveTrial(spec)
		return
	}
	var o options
	c := &cobra.Command{
		Use:           "handovers",
		Short:         "Measure how jobs move between workers, and compare that with the manual and the previous release",
		Args:          cobra.NoArgs,
		SilenceErrors: true,
		SilenceUsage:  true,
		RunE:          func(c *cobra.Command, _ []string) error { return run(c.Context(), o) },
	}
	flags := c.Flags()
	flags.StringVar(&o.candidate, "candidate", "", "`COMMIT` to judge (default: the checkout)")
	flags.StringVar(&o.previous, "previous", versions.PreviousRelease, "`COMMIT` of the release to compare with, 0.12 or later")
	flags.StringVar(&o.cells, "cells", "", "run only the cells whose name, EVENT/WORKER/PATH, matches this `REGEXP`")
	flags.BoolVar(&o.list, "list", false, "print the names of the cells instead of running them")
	flags.BoolVar(&o.mix, "mix", false, "run each version's workers with the other's broker; neither may be worse than the previous release")
	flags.BoolVar(&o.keepLogs, "keep-logs", false, "keep the logs of the trials even if all cells pass")
	flags.IntVar(&o.parallel, "parallel", 12, "number of trials that run side by side, besides those with large heaps")
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := c.ExecuteContext(ctx); err != nil {
		fmt.Fprintln(os.Stderr, "handovers:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, o options) error {
	began := time.Now()
	pattern, err := regexp.Compile(o.cells)
	if err != nil {
		return fmt.Errorf("--cells: %w", err)
	}
	cells := slices.DeleteFunc(allCells(), func(c cell) bool { return !pattern.MatchString(c.String()) })
	switch {
	case len(cells) == 0:
		return fmt.Errorf("--cells %q matches no cell; --list prints their names", o.cells)
	case o.parallel < 1:
		return errors.New("--parallel must be at least 1")
	case o.list:
		for _, c := range cells {
			fmt.Println(c)
		}
		return nil
	}
	if err := checkMachine(ctx); err != nil {
		fmt.Println("SKIPPED: the table of hand-overs:", err)
		return nil
	}
	dir, err := os.MkdirTemp("", "leasemq-handovers-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	r, err := prepare(ctx, o, dir)
	if err != nil {
		return err
	}
	verdicts := r.runCells(ctx, cells, o.parallel)
	failed := 0
	if ctx.Err() == nil {
		failed = r.report(os.Stdout, cells, verdicts)
		fmt.Printf("%d of %d cells passed in %v.\n", len(cells)-failed, len(cells), time.Since(began).Round(time.Second))
	}
	if failed == 0 && !o.keepLogs {
		return errors.Join(ctx.Err(), os.RemoveAll(r.logDir))
	}
	fmt.Fprintln(os.Stderr, "The logs of the trials are in", r.logDir)
	if failed > 0 {
		return fmt.Errorf("%s failed", count(failed, "cell", "cells"))
	}
	return ctx.Err()
}

// checkMachine returns what this machine lacks.
func checkMachine(ctx context.Context) error {
	for _, program := range []string{"git", "haproxy", "ip", "nft", "nsenter", "python3", "strace", "unshare"} {
		if _, err := exec.LookPath(program); err != nil {
			return err
		}
	}
	probe := exec.CommandContext(ctx, "true")
	probe.SysProcAttr = newNamespaces()
	if err := probe.Run(); err != nil {
		return fmt.Errorf("cannot create namespaces: %w", err)
	}
	return nil
}

// prepare builds both versions in dir.
func prepare(ctx context.Context, o options, dir string) (*runner, error) {
	builder, err := versions.NewBuilder(ctx)
	if err != nil {
		return nil, err
	}
	r := &runner{dir: dir, python: builder.Python, judge: judge{differences: namedDifferences, isMixed: o.mix}}
	if r.judge.release, err = versions.Output(ctx, "git", "-C", builder.Root, "rev-parse", "--verify", o.previous+"^{commit}"); err != nil {
		return nil, fmt.Errorf("--previous: %w", err)
	}
	candidate, err := builder.Build(ctx, o.candidate, filepath.Join(dir, "candidate"), workerPackage)
	if err != nil {
		return nil, err
	}
	previous, err := builder.Build(ctx, o.previous, filepath.Join(dir, "previous"), workerPackage)
	if err != nil {
		return nil, err
	}
	r.pairings = []pairing{{candidate, candidate}, {previous, previous}}
	if o.mix {
		r.pairings = []pairing{{candidate, previous}, {previous, candidate}, {previous, previous}}
	}
	r.logDir, err = os.MkdirTemp("", "leasemq-handovers-logs-")
	return r, err
}
