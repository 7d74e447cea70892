package main

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/leasemq/leasemq/bench"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/bench/echo"
	"github.com/leasemq/leasemq/internal/system/logline"
)

// benchOutput holds the flags that control how a benchmark's report is checked and printed.
type benchOutput struct {
	goals     []string
	check     bool
	progress  bool
	html      string
	benchstat string
}

func (o *benchOutput) register(flags *pflag.FlagSet) {
	flags.StringArrayVar(&o.goals, "goal", nil,
		"bound for a result, such as 'rate>=350000', 'send.p99<=1ms' or 'renewals>=1'; can be repeated")
	flags.BoolVar(&o.check, "check", false,
		"exit with 1 if a goal is missed, or if a message is lost, damaged or miscounted")
	flags.BoolVar(&o.progress, "progress", false,
		"print progress to standard error every second, even if it is not a terminal")
	flags.StringVar(&o.html, "html", "", "write the report to this `FILE` as an HTML page with plots")
	flags.StringVar(&o.benchstat, "benchstat", "", "write the results to this `FILE` in Go's benchmark format, for benchstat")
}

// checkFiles finds a mistake in a path before the runs instead of after them. For compatibility, a single run takes place
// even if its page cannot be written.
func (o *benchOutput) checkFiles(runs int) error {
	if err := checkReportFile("--benchstat", o.benchstat); err != nil || runs == 1 {
		return err
	}
	return checkReportFile("--html", o.html)
}

// checkReportFile checks that a path is empty, names a file, or can be created. It does not open an existing file, which
// may be a pipe.
func checkReportFile(flag, path string) error {
	if path == "" {
		return nil
	}
	if info, err := os.Stat(path); err == nil && info.IsDir() {
		return fmt.Errorf("%s: %s is a directory", flag, path)
	}
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	switch {
	case errors.Is(err, os.ErrExist):
		return nil
	case err != nil:
		return fmt.Errorf("%s: %w", flag, err)
	}
	return errors.Join(f.Close(), os.Remove(path))
}

func (a *app) benchCommand() *cobra.Command {
	c := &cobra.Command{
		Use: "bench", Short: "Measure how fast a broker sends and consumes", Args: onlyCommands, RunE: needsSubcommand,
		Long: `Measures a broker. Start with one of these commands:

  leasemq bench send --embedded      how many messages per second a broker stores
  leasemq bench work --embedded      how many jobs per second a worker finishes
  leasemq bench e2e --embedded       how long a message takes from its sender to a handler
  leasemq bench kills --embedded     how soon another worker starts the job of a killed worker

--embedded starts a temporary broker. Without it, the load goes to the broker at --addr. A topic that
the benchmark creates there gets --max-age 24h, and the command says how to remove its messages sooner.

send, work, e2e and sustained can use your own messages, or generated JSON events:

  leasemq bench e2e --embedded --file orders.txt --rate 5000
  leasemq bench send --embedded --bodies json --keys 10000

A single run is noisy. --rounds repeats it, and reports the median and the range. --size, --batch and
--rate take lists, and the report then has one row for each combination:

  leasemq bench send --embedded --rounds 3 --size 100,1024,16384
  leasemq bench e2e --embedded --rate 5000,20000,80000 --html report.html

The report is text, JSON (-o json), or an HTML page with plots (--html). For scripts, --goal sets a
bound for a result, and --check turns a missed goal or a missed --rate into exit code 1. The method
and the goals are explained in docs/reference/benchmark-reports.md.`,
	}
	const otherSection = "Failures and limits"
	sectionOf := map[string]string{
		"send": "Sending", "sustained": "Sending", "consume": "Consuming", "work": "Consuming", "e2e": "Both", "mixed": "Both",
	}
	commands := map[string][]*cobra.Command{}
	for _, w := range bench.Workloads() {
		title := cmp.Or(sectionOf[w.About().Name], otherSection)
		commands[title] = append(commands[title], a.benchWorkload(w))
	}
	for _, title := range []string{"Sending", "Consuming", "Both", otherSection} {
		addSection(c, title, commands[title]...)
	}
	c.AddCommand(a.benchEcho(), a.benchWorker())
	return c
}

func (a *app) benchWorkload(w bench.Workload) *cobra.Command {
	about := w.About()
	var o benchOutput
	c := &cobra.Command{Use: about.Name, Short: about.Short, Long: about.Long, Args: noArguments}
	flags := &bench.Flags{FlagSet: benchFlags{c.Flags()}, Settings: bench.DefaultSettings()}
	w.Flags(flags)
	o.register(c.Flags())
	file := sendFlags{format: oneOf("lines", "whole", "jsonl", "csv")}
	if c.Flags().Lookup("bodies") != nil {
		registerBenchFile(c.Flags(), &file)
	}
	rounds := 1
	if c.Flags().Lookup("rounds") == nil { // ceiling has rounds within its run
		c.Flags().IntVar(&rounds, "rounds", rounds, "number of runs of each combination of settings; the report has their median and range")
	}
	c.RunE = a.does(a.whileRead(func(ctx context.Context, _ []string) error {
		secured, err := a.tls()
		if err != nil {
			return err
		}
		target := bench.Target{Addr: string(a.addr), TLS: secured, Login: a.loginOver(secured)}
		setup := bench.Setup{Target: target, Version: version(), CopyLoop: echo.Copy}
		setup.Worker = func(flags []string) (*exec.Cmd, error) { return a.benchWorkerProcess(c, flags) }
		combinations := benchFlags{c.Flags()}.combinations()
		if err := o.checkFiles(rounds * len(combinations)); err != nil {
			return usageError{err}
		}
		for _, text := range o.goals {
			goal, err := bench.ParseGoal(text)
			if err != nil {
				return usageError{err}
			}
			setup.Goals = append(setup.Goals, goal)
		}
		file.topic = flags.Settings.Topic
		if flags.Settings.FileMessages, err = a.readBenchFile(ctx, c.Flags(), &file); err != nil {
			return err
		}
		if o.progress || isTerminal(a.stderr) {
			// Dropped progress lines need no notice, because the report has all samples.
			progress := logline.NewWriter(a.stderr, func(io.Writer, int) error { return nil })
			defer progress.Rest(logFlushTimeout)
			setup.Progress = progress
		}
		switch {
		case about.Alone:
			setup.Target.Addr = ""
		case flags.Settings.Embedded:
			a.warnOfIgnoredFlags(c, "with --embedded", "addr")
		default:
			a.warnOfIgnoredFlags(c, "without --embedded", "fsync", "io", "retention", "retention-size")
			first, err := a.dial(ctx) // waits for a broker that is still starting
			if err != nil {
				return err
			}
			before, err := a.readBenchData(ctx, first, &flags.Settings)
			first.Close()
			if err == nil { // a user who may not list topics can still run a benchmark
				defer a.noteBenchData(ctx, c, secured, &flags.Settings, before)
			}
		}
		report, err := bench.ExecuteSweep(ctx, w, flags, setup, rounds, combinations)
		if about.Alone || flags.Settings.Embedded {
			err = adviseOnTemporaryDisk(err, cmp.Or(flags.Settings.Dir, os.TempDir()), "--dir")
		}
		if errors.Is(err, client.ErrTooLarge) && c.Flags().Lookup("batch") != nil {
			err = fmt.Errorf("%w\nA batch is one request, so lower --batch or --size", err)
		}
		return a.printBenchReport(report, &o, err)
	}))
	return c
}

// warnOfIgnoredFlags keeps users from attributing a result to a broker or a setting that was not measured.
func (a *app) warnOfIgnoredFlags(c *cobra.Command, when string, names ...string) {
	for _, name := range names {
		if c.Flags().Changed(name) {
			a.note("leasemq: warning: --%s has no effect %s", name, when)
		}
	}
}

// adviseOnTemporaryDisk extends the refusal of a temporary broker whose disk is full. The broker's own advice may name
// settings, which the user cannot give to such a broker.
func adviseOnTemporaryDisk(err error, dir, setting string) error {
	if !errors.Is(err, client.ErrStoreFull) {
		return err
	}
	return fmt.Errorf("%w\nThis broker is temporary, so you cannot configure it. Free some space in %s, or set %s to a "+
		"directory on another disk", err, dir, setting)
}

// printBenchReport prints a report and checks its goals. err is the error of the run; a partial report is still printed.
func (a *app) printBenchReport(report *bench.Sweep, o *benchOutput, err error) error {
	if _, ok := errors.AsType[*bench.SettingError](err); ok {
		err = usageError{err}
	}
	if report == nil {
		return err
	}
	err = errors.Join(err, a.print(report, report.Text))
	if o.html != "" {
		err = errors.Join(err, writeReportFile("--html", o.html, report.HTML))
	}
	if o.benchstat != "" {
		err = errors.Join(err, writeReportFile("--benchstat", o.benchstat, report.Benchstat))
	}
	if o.check {
		err = errors.Join(err, report.Missed())
	}
	return err
}

// writeReportFile leaves an existing file as it is if there is nothing to write, as after an interrupted run.
func writeReportFile(flag, path string, write func(io.Writer) error) error {
	var report bytes.Buffer
	if err := write(&report); err != nil || report.Len() == 0 {
		return err
	}
	if err := os.WriteFile(path, report.Bytes(), 0o666); err != nil {
		return fmt.Errorf("%s: %w", flag, err)
	}
	return nil
}

// benchEcho returns the hidden command that "bench ceiling" runs as a child process: a network server without a broker
// behind it.
func (a *app) benchEcho() *cobra.Command {
	var o echo.Options
	c := &cobra.Command{
		Use: bench.EchoCommand, Hidden: true, Args: noArguments,
		RunE: a.does(func(ctx context.Context, _ []string) error { return echo.Serve(ctx, o, a.stderr) }),
	}
	c.Flags().StringVar(&o.Listen, "listen", "127.0.0.1:0", "")
	c.Flags().StringVar(&o.Dir, "data", "", "")
	c.Flags().StringVar(&o.IO, "io", "auto", "")
	return c
}

// benchFlags adapts a pflag.FlagSet to bench.FlagSet.
type benchFlags struct{ *pflag.FlagSet }

var _ bench.FlagSet = benchFlags{}

func (f benchFlags) WordVar(p *string, name string, words []string, usage string) {
	f.Var(&word{p, words}, name, usage)
}

func (f benchFlags) IntVar(p *int, name string, value int, usage string) {
	if name == "size" {
		*p = value
		f.Var((*bodySize)(p), name, usage)
	} else {
		f.FlagSet.IntVar(p, name, value, usage)
	}
	if name == "size" || name == "batch" || name == "rate" {
		f.allowList(name, p)
	}
}

func (f benchFlags) DurationVar(p *time.Duration, name string, value time.Duration, usage string) {
	durationVar(f.FlagSet, p, name, value, usage)
}

func (f benchFlags) BytesVar(p *int64, name, usage string) { f.Var((*byteSize)(p), name, usage) }

func (f benchFlags) All() map[string]string {
	all := map[string]string{}
	f.VisitAll(func(x *pflag.Flag) {
		list, several := x.Value.(pflag.SliceValue)
		switch {
		case x.Name == "help":
		case several:
			all[x.Name] = strings.Join(list.GetSlice(), ", ")
		default:
			all[x.Name] = x.Value.String()
		}
	})
	return all
}
