package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/leasemq/bench"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/bench/drill"
	"github.com/leasemq/leasemq/internal/system/logline"
	"github.com/leasemq/leasemq/protocol"
)

func (a *app) demoCommand() *cobra.Command {
	fsync, io := oneOf("always", "interval", "never"), oneOf("auto", "mapped", "staged")
	act := oneOf("all", "crash", "workers", "cluster")
	var traffic time.Duration
	c := &cobra.Command{
		Use:   "demo",
		Short: "Demonstrate recovery from a killed broker, dead workers and a lost leader",
		Long: `Runs three demonstrations, called acts. Each starts its own brokers in a temporary directory.

The act "crash" sends, pops and acks messages. Halfway through, it kills the broker with kill -9 and
restarts it. It then checks that every confirmed message was delivered.

The act "workers" disturbs four busy processes that run Client.Work under 6-hour leases. The first
loses its network for two seconds, which must repeat no job. The second is killed with kill -9. The
third is frozen with SIGSTOP, and resumes after its session has ended. The fourth shuts down
gracefully. The act reports how soon other workers got the jobs, and what happened to the frozen
worker's late acks. Where the system has no wills, the first worker can reconnect at once.

The act "cluster" starts a cluster of three brokers and kills its leader under load. It reports how
soon another node answered, and checks that nothing was lost and that running jobs went on.

The exit code is 1 if a result violates a guarantee. Times depend on the machine and its load, so a
long time is marked "slow" but is no failure.`,
		Args: noArguments,
		RunE: a.does(a.whileRead(func(ctx context.Context, _ []string) error {
			brokerArgs := []string{"--fsync", fsync.value, "--io", io.value}
			acts := demoActs(traffic, brokerArgs)
			return a.runDemo(ctx, slices.DeleteFunc(acts, func(x demoAct) bool { return act.value != "all" && act.value != x.name }))
		})),
	}
	c.Flags().Var(&fsync, "fsync", "flush policy of the broker; a cluster always flushes")
	c.Flags().Var(&io, "io", "how the broker writes its log")
	c.Flags().Var(&act, "act", "act to run")
	durationVar(c.Flags(), &traffic, "duration", 8*time.Second,
		"duration of the crash act's traffic; the broker is killed halfway through")
	return c
}

// errGuaranteeViolated is the error of a demo whose results violate a guarantee.
var errGuaranteeViolated = errors.New("the broker violated a guarantee: see the marked results")

// markSlow marks a time that is longer than expected. It does not make the demo fail.
const markSlow = "slow"

// demoAct is one part of the demo.
type demoAct struct {
	name  string // the value of --act
	title string
	claim string // what the act is about to prove
	// run keeps its files in dir. It narrates through say, which never blocks, so that a slow reader cannot distort the
	// measurements.
	run func(ctx context.Context, dir string, say func(string)) (actResult, error)
}

// actResult is what an act has measured.
type actResult struct {
	report  any // printed with -o json
	table   func(io.Writer)
	broken  bool // a guarantee was violated
	summary string
}

func demoActs(traffic time.Duration, brokerArgs []string) []demoAct {
	return []demoAct{{
		name: "crash", title: "The broker crashes",
		claim: "A broker that is killed under load must deliver every confirmed message after its restart.",
		run: func(ctx context.Context, dir string, say func(string)) (actResult, error) {
			return runCrashAct(ctx, bench.ChildOptions{Dir: dir, Args: brokerArgs}, traffic, say)
		},
	}, {
		name: "workers", title: "Workers die and freeze",
		claim: "A dead worker's jobs must move at once, although leases last hours. A short outage must repeat none.\n" +
			fmt.Sprintf("A frozen worker keeps its jobs for the session timeout, which is %v here and 30s with Client.Work.", demoTimeout),
		run: func(ctx context.Context, dir string, say func(string)) (actResult, error) {
			return runWorkersAct(ctx, bench.ChildOptions{Dir: dir, Args: brokerArgs}, say)
		},
	}, {
		name: "cluster", title: "A cluster loses its leader",
		claim: "When the leader of three nodes is killed, another node must take over without losing a message.",
		run:   runClusterAct,
	}}
}

const afterDemo = `Next, run your own broker:
  leasemq broker --data leasemq-data
In the source tree, 'go run ./cmd/leasemq' works in place of 'leasemq'.`

// runDemo plays acts, and summarizes them if all succeed.
func (a *app) runDemo(ctx context.Context, acts []demoAct) error {
	narration := a.stdout
	if a.json() {
		narration = a.stderr
	}
	var summary strings.Builder
	for i, act := range acts {
		fmt.Fprintf(narration, "== Act %d of %d: %s ==\n%s\n\n", i+1, len(acts), act.title, act.claim)
		result, err := act.play(ctx, narration)
		if err != nil {
			return adviseOnTemporaryDisk(err, os.TempDir(), "TMPDIR")
		}
		if err := a.print(result.report, result.table); err != nil {
			return err
		}
		if result.broken {
			return errGuaranteeViolated
		}
		fmt.Fprintln(narration)
		fmt.Fprintf(&summary, "%d. %s\n", i+1, result.summary)
	}
	_, err := fmt.Fprintf(narration, "== Summary: every guarantee held ==\n%s\n%s\n", &summary, afterDemo)
	return err
}

// play runs the act in a temporary directory.
func (act demoAct) play(ctx context.Context, narration io.Writer) (result actResult, err error) {
	dir, err := os.MkdirTemp("", "leasemq-demo-")
	if err != nil {
		return result, err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	said := logline.NewWriter(narration, func(out io.Writer, lines int) error {
		_, err := fmt.Fprintf(out, "%d lines are missing here\n", lines)
		return err
	})
	defer said.Rest(math.MaxInt64) // finish the narration before the report
	return act.run(ctx, dir, func(line string) { fmt.Fprintln(said, line) })
}

func runCrashAct(ctx context.Context, broker bench.ChildOptions, traffic time.Duration, say func(string)) (actResult, error) {
	r, err := drill.Crash(ctx, drill.CrashOptions{
		Broker: broker, Queues: 4, Producers: 4, Consumers: 4, Batch: 32, Size: 256,
		Before: traffic / 2, After: traffic / 2, Say: say,
	})
	return actResult{
		report: r, table: func(w io.Writer) { crashTable(w, &r) }, broken: r.Broken(),
		summary: fmt.Sprintf("The killed broker was back after %.2f s, and lost %d of %d confirmed messages.",
			r.OutageS, r.Lost, r.Acknowledged),
	}, err
}

// The demo uses short session times so that it finishes quickly.
const (
	demoHeartbeat = 500 * time.Millisecond
	demoTimeout   = 6 * time.Second
	demoOutage    = 2 * time.Second
	demoLease     = 6 * time.Hour
)

func runWorkersAct(ctx context.Context, broker bench.ChildOptions, say func(string)) (actResult, error) {
	r, err := drill.Handover(ctx, drill.HandoverOptions{
		Broker: broker, Lease: demoLease, Heartbeat: demoHeartbeat, Timeout: demoTimeout, Outage: demoOutage, Say: say,
	})
	return actResult{
		report: r, table: func(w io.Writer) { workersTable(w, &r) }, broken: r.Broken(),
		summary: fmt.Sprintf("Jobs left a killed worker after %.0f ms, and a frozen one after %.1f s. A lost connection repeated %s.",
			r.Killed.LastMs, r.Frozen.LastMs/1000, counted(r.Cut.Jobs-r.Cut.Settled, "job")),
	}, err
}

func workersTable(w io.Writer, r *drill.HandoverReport) {
	row := func(name, format string, args ...any) { fmt.Fprintf(w, "%s\t%s\n", name, fmt.Sprintf(format, args...)) }
	must := func(is bool) string {
		if is {
			return "ok"
		}
		return "MUST NOT BE"
	}
	handed := func(name string, h *drill.Handed) {
		mark := must(h.Jobs > 0)
		if h.Jobs > 0 && h.Late() {
			mark = markSlow
		}
		row(name, "%.0f to %.0f ms\t%s (%d jobs, expected within %.0f ms)", h.FirstMs, h.LastMs, mark, h.Jobs, h.BoundMs)
	}
	fmt.Fprintln(w)
	row("length of a lease", "%.0f h", r.LeaseS/3600)
	row("jobs sent", "%d", r.Sent)
	cut := "connection reset"
	if r.OutageS > 0 {
		cut = fmt.Sprintf("no network for %g s", r.OutageS)
	}
	row(cut+": jobs that ran only once", "%d of %d\t%s", r.Cut.Settled, r.Cut.Jobs, must(!r.Cut.Lost()))
	handed("killed with -9: jobs moved after", &r.Killed)
	handed("frozen: jobs moved after", &r.Frozen)
	handed("graceful shutdown: jobs moved after", &r.Left)
	// A reason shares the last column with the mark, so that its length does not widen the table.
	row("frozen, then resumed: handlers cancelled", "%d\t%s (%s)", r.Cancelled, must(r.Cancelled > 0), plainReason(r.CancelWhy))
	row("frozen, then resumed: late acks refused", "%d\t%s (%s)", r.Refused, must(r.Refused > 0), plainReason(r.RefuseWhy))
	row("frozen, then resumed: late acks accepted", "%d\t%s", r.LateTaken, must(r.LateTaken == 0))
	row("jobs lost", "%d\t%s", r.Lost, must(r.Lost == 0))
	row("jobs done twice", "%d\t%s", r.Twice, must(r.Twice == 0))
}

// plainReason explains the error that a frozen worker got when it resumed. The worker is another process, so only the
// error's text is available. The JSON report keeps that text.
func plainReason(errorText string) string {
	switch {
	case errorText == "":
		return "the worker reported no error"
	case strings.Contains(errorText, protocol.AlreadySettled.String()):
		return "another worker had finished the job"
	case strings.Contains(errorText, protocol.ReasonRegranted.String()):
		return "another worker had the job"
	case strings.Contains(errorText, client.ErrSessionLost.Error()):
		return "the session had ended"
	}
	return strings.TrimPrefix(errorText, "leasemq: ")
}

func crashTable(w io.Writer, r *drill.CrashReport) {
	row := func(name, format string, args ...any) { fmt.Fprintf(w, "%s\t%s\n", name, fmt.Sprintf(format, args...)) }
	zero := func(name string, n uint64) {
		mark := "ok"
		if n != 0 {
			mark = "MUST BE ZERO"
		}
		row(name, "%d\t%s", n, mark)
	}
	fmt.Fprintln(w)
	row("messages sent", "%d", r.Acknowledged+r.Unknown+r.Refused)
	row("  confirmed by the broker", "%d", r.Acknowledged)
	if r.Unknown > 0 {
		row("  unanswered because of the kill", "%d, of which %d were stored", r.Unknown, r.UnknownKept)
	}
	row("messages delivered", "%d", r.Delivered)
	if r.Again == 0 {
		row("  repeated deliveries", "0")
	} else {
		row("  repeated deliveries", "%d\tallowed (the kill interrupted them before their acks were stored)", r.Again)
	}
	row("messages done", "%d", r.Acked)
	zero("confirmed, but lost", r.Lost)
	zero("done, but delivered again", r.AfterAck)
	zero("delivered twice under one lease", r.TwiceGranted)
	zero("delivered, but damaged or never sent", r.Phantoms+r.Damaged)
	row("messages per second", "%.0f, over %.1f s with an outage of %.2f s", r.MessagesPerS, r.Seconds, r.OutageS)
	row("from send to delivery, median", "%.1f ms", r.P50/1000)
	row("from send to delivery, p99", "%.1f ms", r.P99/1000)
}

func runClusterAct(ctx context.Context, dir string, say func(string)) (actResult, error) {
	program, err := os.Executable()
	if err != nil {
		return actResult{}, err
	}
	r, err := drill.FailOver(ctx, drill.FailOverOptions{
		RoundsOptions: drill.RoundsOptions{Program: program, Dir: dir, Rounds: 1, Seed: 1, Producers: 2, Consumers: 2, Say: say},
		Traffic:       3 * time.Second,
	})
	return actResult{
		report: r, table: func(w io.Writer) { failOverTable(w, &r) }, broken: failOverBroken(&r),
		summary: fmt.Sprintf("A new leader answered after %.1f s, and the cluster lost %d of %d confirmed messages.",
			r.OutageMaxMs/1000, r.Workers.Lost, r.Workers.Acknowledged),
	}, err
}

func failOverIsSlow(r *drill.FailOverReport) bool {
	return r.OutageMaxMs >= float64(drill.FailOverBound.Milliseconds())
}

// failOverBroken reports whether the act has failed. A worker must stop its jobs in a long outage, so interrupted jobs
// count only if the fail-over was quick.
func failOverBroken(r *drill.FailOverReport) bool {
	return r.Broken() || r.Jobs.Interrupted > 0 && !failOverIsSlow(r)
}

func failOverTable(w io.Writer, r *drill.FailOverReport) {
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
	check("messages lost", lost, lost == 0)
	check("messages done twice", twice, twice == 0)
	check("jobs leased to two workers at once", r.Jobs.TwoHolders, r.Jobs.TwoHolders == 0)
	if r.Broken() {
		check("all checks of leases, dead letters and logs", "see -o json", false)
	}
}

// demoWorkerCommand returns the hidden command that the demo and tests run as a worker process.
func (a *app) demoWorkerCommand() *cobra.Command {
	var o drill.WorkerOptions
	c := &cobra.Command{
		Use:    "demo-worker",
		Short:  "A worker of the demo: takes jobs, tells in lines of JSON what becomes of them",
		Hidden: true,
		Args:   noArguments,
		RunE: a.does(func(ctx context.Context, _ []string) error {
			o.Addr = string(a.addr)
			return drill.RunWorker(ctx, o, a.stdin, a.stdout)
		}),
	}
	c.Flags().StringVar(&o.Group, "group", "workers", "")
	c.Flags().StringVar(&o.Topic, "topic", "jobs", "")
	c.Flags().StringVar(&o.ConsumerID, "consumer", "", "consumer id; none: random")
	c.Flags().IntVar(&o.Workers, "workers", 1, "jobs at once")
	c.Flags().DurationVar(&o.Lease, "lease", 0, "invisible time; 0: the group's default")
	c.Flags().DurationVar(&o.FinishJobs, "finish", 0, "how long jobs may go on once the worker is told to stop; negative: not at all")
	c.Flags().DurationVar(&o.CloseGrace, "close-grace", 0, "after which time the session ends with its connection; 0: it does not")
	c.Flags().BoolVar(&o.Will, "will", false, "leave a will")
	c.Flags().BoolVar(&o.UntilInputEnds, "until-input-ends", false, "finish jobs early once standard input has ended")
	return c
}
