// Command crash checks that a broker keeps its guarantees through crashes. It repeatedly kills a real broker under
// load, and reports messages that were lost, or delivered again after their ack or without a cause. Some messages
// become dead letters, or are retried, dropped or cancelled; each must end in exactly one state.
//
//	go run ./bench/crash --rounds 50
//
// drill.Regrants defines the valid causes of a redelivery. After a violation, the command exits with 1, keeps the data
// directory and the broker's log, and prints their location.
//
// The subcommand restart measures the start after a kill, for a broker with a large log and many leases:
//
//	go run ./bench/crash restart --log-gb 10 --unsettled 1000000
//
// The subcommand long is a soak test with small limits. It checks that memory, files and tables do not grow after the
// first sixth of the run:
//
//	go run ./bench/crash long --for 1h
//
// The subcommand cluster kills and freezes the leader of three nodes:
//
//	go run ./bench/crash cluster --kills 50 --freezes 20
//
// With --standby, a standby follows the broker or the cluster, and is killed too. In the end, it is promoted and
// compared with its source.
//
// The broker runs as a separate process. By default, the command first builds it from this module.
package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"syscall"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/internal/bench/drill"
	"github.com/leasemq/leasemq/internal/system/cpusteal"
)

// brokerPackage is the package that is built unless --binary is given.
const brokerPackage = "github.com/leasemq/leasemq/cmd/leasemq"

const standbyUsage = "also run a standby, kill it at random times, and compare its copy in the end"

// errBroken is the error of a run whose results violate a guarantee.
var errBroken = errors.New("the broker violated a guarantee: see the marked results")

// app holds the flags that all subcommands share.
type app struct {
	binary, dir, output string
	keep, verbose       bool
	chaos               bool
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // a second signal ends the process at once
	a := &app{}
	if err := a.command().ExecuteContext(ctx); err != nil {
		fmt.Fprintln(os.Stderr, "crash:", err)
		os.Exit(1)
	}
}

func (a *app) command() *cobra.Command {
	o := drill.RoundsOptions{}
	c := &cobra.Command{
		Use:           "crash",
		Short:         "Kill a broker repeatedly under load, and check its delivery guarantees",
		Args:          cobra.NoArgs,
		SilenceErrors: true,
		SilenceUsage:  true,
		RunE:          func(c *cobra.Command, _ []string) error { return a.rounds(c.Context(), o) },
	}
	flags := c.Flags()
	flags.IntVar(&o.Rounds, "rounds", 20, "how many times to kill the broker")
	flags.Uint64Var(&o.Seed, "seed", 0, "seed of the random times; 0 picks one")
	flags.IntVar(&o.Producers, "producers", 4, "number of connections that send")
	flags.IntVar(&o.Consumers, "consumers", 4, "number of connections that pop and ack; one more keeps long leases")
	flags.BoolVar(&o.Standby, "standby", false, standbyUsage)
	all := c.PersistentFlags()
	all.StringVar(&a.binary, "binary", "", "`PATH` of the leasemq binary to test (default: build it from this module)")
	all.StringVar(&a.dir, "dir", "", "where to create the data directory (default: the system's temporary directory)")
	all.StringVarP(&a.output, "output", "o", "text", "output format: text or json")
	all.BoolVar(&a.keep, "keep", false, "keep the data directory")
	all.BoolVarP(&a.verbose, "verbose", "v", false, "print progress")
	c.AddCommand(a.restartCommand(), a.delayCommand(), a.longCommand(), a.clusterCommand())
	return c
}

func (a *app) delayCommand() *cobra.Command {
	o := drill.DelayCrashOptions{}
	c := &cobra.Command{
		Use:   "delay",
		Short: "Freeze and kill a broker, and check that each delayed message arrives once and not early",
		Long: `Sends a delayed message every 10 ms, and recalls or reschedules some of them. Meanwhile it freezes,
resumes, kills and restarts the broker at random. In the end, every acknowledged message must have
been recalled, or delivered at exactly one offset and not early. 'log verify' must have no findings.

--chaos builds a broker that keeps stopping and starting its delivery loop at random, and that
stalls due messages before it appends them to the log.`,
		Args: cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error { return a.delay(c.Context(), o) },
	}
	flags := c.Flags()
	flags.DurationVar(&o.Duration, "duration", 2*time.Minute, "length of the run")
	flags.Uint64Var(&o.Seed, "seed", 0, "seed of the random times; 0 picks one")
	flags.BoolVar(&a.chaos, "chaos", false, "also restart the delivery loop at random; has no effect with --binary")
	return c
}

func (a *app) delay(ctx context.Context, o drill.DelayCrashOptions) error {
	shared := drill.RoundsOptions{Seed: o.Seed}
	return check(ctx, a, &shared, delayTable, (*drill.DelayCrashReport).Broken, func() (drill.DelayCrashReport, error) {
		o.Seed, o.Program, o.Dir, o.Say, o.BrokerLog = shared.Seed, shared.Program, shared.Dir, shared.Say, shared.BrokerLog
		return drill.DelayCrash(ctx, o)
	})
}

// check completes o with a seed and a broker, calls run, and prints its report. It returns errBroken if broken says so.
func check[R any](
	ctx context.Context, a *app, o *drill.RoundsOptions, table func(io.Writer, *R), broken func(*R) bool, run func() (R, error),
) error {
	o.Seed = cmp.Or(o.Seed, rand.Uint64())
	return a.withBroker(ctx, func(program, dir string, say func(string)) error {
		log, err := os.Create(filepath.Join(filepath.Dir(dir), "broker.log"))
		if err != nil {
			return err
		}
		defer log.Close()
		o.Program, o.Dir, o.Say, o.BrokerLog = program, dir, say, log
		report, err := run()
		if err != nil {
			return fmt.Errorf("seed %d: %w", o.Seed, err)
		}
		if err := a.print(report, func(w io.Writer) { table(w, &report) }); err != nil {
			return err
		}
		if broken(&report) {
			return errBroken
		}
		return nil
	})
}

func (a *app) restartCommand() *cobra.Command {
	o := drill.RestartOptions{}
	var gb float64
	c := &cobra.Command{
		Use:   "restart",
		Short: "Measure how long a broker with a large log and many leases takes to restart after a kill",
		Long: `Fills a data directory through a broker and leases many messages. It keeps sending until the next
snapshot is almost due, which is the worst case, and kills the broker. It then starts the broker
twice, with a warm and with a cold page cache. The report shows the time from the start of the
process to the first response, and to the first completed pop and ack.

With --delayed, it sends that many delayed messages at full speed instead, and kills the broker
while more are arriving.`,
		Args: cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			o.LogBytes = int64(gb * 1e9)
			return a.restart(c.Context(), o)
		},
	}
	flags := c.Flags()
	flags.Float64Var(&gb, "log-gb", 10, "size of the log to write, in GB (10^9 bytes)")
	flags.IntVar(&o.Unsettled, "unsettled", 1_000_000, "number of leased messages at the time of the kill")
	flags.IntVar(&o.Queues, "queues", 100, "number of queues of the topic")
	flags.IntVar(&o.Delayed, "delayed", 0, "send this many delayed messages of 100 bytes instead of filling the log and leasing messages")
	flags.IntVar(&o.Sessions, "sessions", 250, "number of sessions that hold the leases, at most 4,096 each")
	return c
}

// withBroker calls do with the broker's binary and a new data directory. It keeps the directory with --keep, or if do
// returns errBroken.
func (a *app) withBroker(ctx context.Context, do func(program, dir string, say func(string)) error) (err error) {
	if a.output != "text" && a.output != "json" {
		return fmt.Errorf("--output %s: must be text or json", a.output)
	}
	root, err := os.MkdirTemp(a.dir, "leasemq-crash-")
	if err != nil {
		return err
	}
	dir := filepath.Join(root, "data")
	defer func() {
		if a.keep || errors.Is(err, errBroken) {
			fmt.Fprintln(os.Stderr, "the data directory and the broker's log were kept in", root)
			return
		}
		err = errors.Join(err, os.RemoveAll(root))
	}()
	program := a.binary
	if program == "" {
		program = filepath.Join(root, "leasemq")
		tags := ""
		if a.chaos {
			tags = "leasemq_chaos"
		}
		build := exec.CommandContext(ctx, "go", "build", "-tags", tags, "-o", program, brokerPackage)
		if out, err := build.CombinedOutput(); err != nil {
			return fmt.Errorf("cannot build the broker: %w\n%s", err, out)
		}
	}
	say := func(string) {}
	if a.verbose {
		say = func(line string) { fmt.Fprintln(os.Stderr, line) }
	}
	return do(program, dir, say)
}

func (a *app) rounds(ctx context.Context, o drill.RoundsOptions) error {
	if o.Rounds < 1 || o.Producers < 1 || o.Consumers < 1 {
		return errors.New("--rounds, --producers and --consumers must be at least 1")
	}
	return check(ctx, a, &o, roundsTable, (*drill.RoundsReport).Broken, func() (drill.RoundsReport, error) {
		return drill.Rounds(ctx, o)
	})
}

type restartReport struct {
	drill.RestartReport
	StolenPercent *float64 `json:"cpu_stolen_percent,omitempty"`
}

func (a *app) restart(ctx context.Context, o drill.RestartOptions) error {
	return a.withBroker(ctx, func(program, dir string, say func(string)) error {
		o.Program, o.Dir, o.Say = program, dir, say
		before := cpusteal.Now()
		result, err := drill.Restart(ctx, o)
		if err != nil {
			return err
		}
		report := restartReport{RestartReport: result}
		if percent, ok := cpusteal.Now().PercentSince(before); ok {
			report.StolenPercent = &percent
		}
		return a.print(report, func(w io.Writer) { restartTable(w, &report) })
	})
}

// print writes a report as JSON, or calls text with a writer that aligns tab-separated columns.
func (a *app) print(report any, text func(io.Writer)) error {
	if a.output == "json" {
		return json.NewEncoder(os.Stdout).Encode(report)
	}
	w := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0)
	text(w)
	return w.Flush()
}
