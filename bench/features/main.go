// Command features times each feature through each interface, for a candidate and for the previous release.
//
// A row is one feature, one interface and one size. A trial runs a row once, with the broker and the clients of one
// version, and checks that every job was done once. The command prints a Markdown table of medians, and exits with 1 if
// a trial has failed.
//
//	go run ./bench/features                                           # the checkout beside the previous release
//	go run ./bench/features --rows '^ordered.*/go/' --rounds 5 --control # some rows; --list prints their names
//	go run ./bench/features --bodies json --flush-delay 2ms --network-delay 1ms --nodes 3 # as in a cloud; needs root
//
// It needs Linux, git, and Python with the dependencies of leasemq[tasks].
package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"slices"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/internal/bench/rig"
	"github.com/leasemq/leasemq/internal/bench/slow"
	"github.com/leasemq/leasemq/internal/bench/versions"
)

// trialPackage has the rows. It is compiled against each version's client.
const trialPackage = "bench/features/trial"

// minBodyBytes leaves room for a job's number in the smallest event.
const minBodyBytes = 32

type options struct {
	candidate, previous, rows string
	rounds                    int
	scale                     float64
	limit                     time.Duration
	control, list, noPlain    bool
	bodies                    string
	bodyBytes, nodes          int
	slow                      slow.Setting
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := newCommand().ExecuteContext(ctx); err != nil {
		fmt.Fprintln(os.Stderr, "features:", err)
		os.Exit(1)
	}
}

func newCommand() *cobra.Command {
	var o options
	c := &cobra.Command{
		Use:           "features",
		Short:         "Time each feature through each interface, beside the plain path and the previous release",
		Args:          cobra.NoArgs,
		SilenceErrors: true,
		SilenceUsage:  true,
		RunE:          func(c *cobra.Command, _ []string) error { return run(c.Context(), o, c.OutOrStdout(), c.ErrOrStderr()) },
	}
	flags := c.Flags()
	flags.StringVar(&o.candidate, "candidate", "", "`COMMIT` to measure (default: the checkout)")
	flags.StringVar(&o.previous, "previous", versions.PreviousRelease, "`COMMIT` to compare with, 0.12 or later; empty for none")
	flags.StringVar(&o.rows, "rows", "", "run only the rows whose name, FEATURE/INTERFACE/SIZE, matches this `REGEXP`, and their plain paths")
	flags.BoolVar(&o.list, "list", false, "print the names of the rows instead of running them")
	flags.IntVar(&o.rounds, "rounds", 1, "number of rounds, in which the versions alternate")
	flags.BoolVar(&o.control, "control", false, "run the candidate twice in each round, to show the noise")
	flags.Float64Var(&o.scale, "scale", 1, "multiply the number of jobs of each row by this `FACTOR`")
	flags.DurationVar(&o.limit, "limit", 15*time.Second, "end a measurement after this time, and print bounds for it")
	flags.BoolVar(&o.noPlain, "no-plain", false, "leave out the plain paths that --rows does not match")
	flags.StringVar(&o.bodies, "bodies", "random", "`KIND` of bodies, unless a row has its own: random, or json for events that vary")
	flags.IntVar(&o.bodyBytes, "body-bytes", 200, "mean size of a body, unless a row has its own")
	flags.IntVar(&o.nodes, "nodes", 1, "1 for a single broker, or 3 for a cluster")
	var slowFlags flag.FlagSet
	o.slow.AddFlags(&slowFlags)
	flags.AddGoFlagSet(&slowFlags)
	return c
}

func (o options) check() error {
	switch {
	case o.rounds < 1 || o.scale <= 0 || o.limit <= 0:
		return errors.New("--rounds, --scale and --limit must be positive")
	case o.bodies != "random" && o.bodies != "json":
		return fmt.Errorf("--bodies must be random or json, not %q", o.bodies)
	case o.bodyBytes < minBodyBytes:
		return fmt.Errorf("--body-bytes must be at least %d", minBodyBytes)
	case o.nodes != 1 && o.nodes != 3:
		return errors.New("--nodes must be 1 or 3")
	}
	return o.slow.Check()
}

func run(ctx context.Context, o options, out, progress io.Writer) (err error) {
	began := time.Now()
	pattern, err := regexp.Compile(o.rows)
	if err != nil {
		return fmt.Errorf("--rows: %w", err)
	}
	if err := o.check(); err != nil {
		return err
	}
	r := runner{options: o, progress: progress}
	if r.builder, err = versions.NewBuilder(ctx); err != nil {
		return err
	}
	if r.dir, err = os.MkdirTemp("", "leasemq-features-"); err != nil {
		return err
	}
	defer os.RemoveAll(r.dir)
	if o.slow.NeedsMachine() && !o.list {
		if r.machine, err = slow.Open(o.slow, r.dir); err != nil {
			return err
		}
		defer func() { err = errors.Join(err, r.machine.Close()) }()
		fmt.Fprintln(out, r.machine.Measured)
	}
	if err := r.build(ctx, candidate, o.candidate); err != nil {
		return err
	}
	rows, err := r.selectRows(ctx, pattern)
	if err != nil {
		return err
	}
	if o.list {
		for _, row := range rows {
			fmt.Fprintln(out, row.Name)
		}
		return nil
	}
	if o.previous != "" {
		if err := r.build(ctx, previous, o.previous); err != nil {
			return err
		}
	}
	if slices.ContainsFunc(rows, func(r *row) bool { return r.NeedsRelease }) {
		if err := r.buildRelease(ctx); err != nil {
			return err
		}
	}
	if o.control {
		r.programs[control] = r.programs[candidate]
	}
	numFailed := r.runRounds(ctx, rows)
	printTable(out, rows, o.slow)
	fmt.Fprintf(out, "\nThe run took %v.\n", time.Since(began).Round(time.Second))
	if numFailed > 0 {
		return fmt.Errorf("failed trials: %d", numFailed)
	}
	return ctx.Err()
}

type runner struct {
	options
	builder  versions.Builder
	dir      string
	machine  *slow.Machine    // nil if the trials run directly on this one
	programs [numSides]string // each side's trial program; empty if the side does not run
	released string           // the trial program of the previous release, if a row needs it
	progress io.Writer
}

func (r *runner) build(ctx context.Context, s side, commit string) error {
	v, err := r.builder.Build(ctx, commit, filepath.Join(r.dir, s.String()), trialPackage, "./cmd/leasemq-gateway")
	r.programs[s] = filepath.Join(v.Dir, filepath.Base(trialPackage))
	return err
}

// buildRelease sets r.released. The previous side has that program, unless --previous names another commit.
func (r *runner) buildRelease(ctx context.Context) error {
	if r.previous == versions.PreviousRelease {
		r.released = r.programs[previous]
		return nil
	}
	v, err := r.builder.Build(ctx, versions.PreviousRelease, filepath.Join(r.dir, "release"), trialPackage)
	r.released = filepath.Join(v.Dir, filepath.Base(trialPackage))
	return err
}

// selectRows returns the rows that match, and their plain paths.
func (r *runner) selectRows(ctx context.Context, pattern *regexp.Regexp) ([]*row, error) {
	var all, selected []*row
	if err := r.decodeOutput(ctx, &all, r.programs[candidate], fmt.Sprint("-scale=", r.scale)); err != nil {
		return nil, err
	}
	isNeeded := map[string]bool{}
	for _, row := range all {
		if pattern.MatchString(row.Name) {
			isNeeded[row.Name] = true
			isNeeded[row.Plain] = isNeeded[row.Plain] || !r.noPlain
		}
	}
	for _, row := range all {
		if isNeeded[row.Name] {
			selected = append(selected, row)
		}
	}
	if len(selected) == 0 {
		return nil, fmt.Errorf("--rows %q matches no row; --list prints their names", pattern)
	}
	return selected, nil
}

// runRounds runs the trials of one row directly after each other, because the speed of a machine changes over time.
func (r *runner) runRounds(ctx context.Context, rows []*row) (numFailed int) {
	for round := range r.rounds {
		for _, row := range rows {
			for i := range numSides {
				s := (i + side(round)) % numSides
				if r.programs[s] == "" || s == previous && row.IsNew && r.previous == versions.PreviousRelease {
					continue
				}
				result, err := r.runTrial(ctx, row, s)
				if ctx.Err() != nil {
					return numFailed
				}
				text := result.rate().String() + "/s, " + result.cpuUs().String() + " µs"
				if err != nil {
					numFailed++
					text = "FAILED: " + err.Error()
				}
				row.results[s] = append(row.results[s], result)
				fmt.Fprintf(r.progress, "round %d, %s, %v: %s\n", round+1, row.Name, s, text)
			}
		}
	}
	return numFailed
}

func (r *runner) runTrial(ctx context.Context, row *row, s side) (result, error) {
	data := filepath.Join(r.dir, "data")
	defer os.RemoveAll(data)
	measured := result{jobs: row.Jobs}
	args := []string{
		"-row=" + row.Name, "-data=" + data, "-python=" + r.builder.Python, "-bodies=" + r.bodies, "-released=" + r.released,
		fmt.Sprint("-body-bytes=", r.bodyBytes), fmt.Sprint("-nodes=", r.nodes),
		fmt.Sprint("-scale=", r.scale), fmt.Sprint("-limit=", r.limit),
	}
	if r.machine != nil {
		args = append(args, "-flush-count="+r.machine.FlushCount)
	}
	err := r.decodeOutput(ctx, &measured, r.programs[s], args...)
	return measured, err
}

// decodeOutput runs a trial program, and decodes its JSON.
func (r *runner) decodeOutput(ctx context.Context, into any, program string, args ...string) error {
	c := exec.CommandContext(ctx, program, args...)
	var stdout, stderr bytes.Buffer
	c.Env, c.Stdout, c.Stderr = rig.BrokerEnvironment(os.Environ()), &stdout, &stderr
	rig.EndWithParent(c)
	start := (*exec.Cmd).Start
	if r.machine != nil {
		start = r.machine.Start
	}
	if err := start(c); err != nil {
		return err
	}
	if err := c.Wait(); err != nil {
		return fmt.Errorf("%w: %s", err, bytes.TrimSpace(stderr.Bytes()))
	}
	return json.Unmarshal(stdout.Bytes(), into)
}
