package bench

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strconv"
	"sync"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/bench/rig"
	"github.com/leasemq/leasemq/internal/system/cpusteal"
)

const (
	// childStop bounds the graceful shutdown of an embedded broker.
	childStop = 30 * time.Second
	// A run is sampled every second, or four times per second if it is shorter than shortRun or has no fixed duration.
	shortRun = 10 * time.Second
)

// Run is the state of one run of a workload: its settings, its lanes and its report.
type Run struct {
	Settings
	Target
	Group string // a unique name for the run's group

	source      *source // nil if the workload sends one encoded request again and again
	fillsSingly bool    // fill sends one message per request

	report   *Report
	progress io.Writer
	child    *Child // nil unless the broker is embedded
	dir      string // the child's data directory
	lanes    []*Lane
	copyLoop func(context.Context, CopyLoop) (time.Time, error)

	workerCommand func(flags []string) (*exec.Cmd, error)

	forecast  forecast
	hasPhases bool // neither Duration nor Messages says how long the run takes

	began   time.Time // the start of the warm-up
	from    time.Time // the start of the measured period
	stop    context.CancelFunc
	sampler sync.WaitGroup

	othersCPUPercent float64 // the share of the CPU time that other programs used; the sampler sets it when it ends
	isDoubtful       bool    // see noteDoubt
}

// Setup is what a run needs besides its workload.
type Setup struct {
	Target             // an embedded broker uses its own address and certificates instead
	Version  string    // the version of this program
	Goals    []Goal    // in addition to the workload's own goals
	Progress io.Writer // receives progress lines; may be nil
	// CopyLoop is echo.Copy. The caller supplies it so that this package does not depend on the log. It returns the
	// time at which it finished. Only the workload "ceiling" needs it.
	CopyLoop func(context.Context, CopyLoop) (time.Time, error)
	// Worker returns a command, not yet started, that runs "leasemq bench kills-worker" with the credentials of Target
	// and the given flags. Only the workload "kills" needs it.
	Worker func(flags []string) (*exec.Cmd, error)
}

// Execute runs a workload. After an error it still returns the partial report, unless the workload never started.
func Execute(ctx context.Context, w Workload, f *Flags, setup Setup) (report *Report, err error) {
	return execute(ctx, w, f, setup, forecast{})
}

func execute(ctx context.Context, w Workload, f *Flags, setup Setup, rest forecast) (report *Report, err error) {
	run := &Run{
		Settings: f.Settings, Target: setup.Target, Group: "bench-" + rand.Text()[:8], progress: setup.Progress, copyLoop: setup.CopyLoop,
		report: newReport(w.About().Name, setup.Version, f), workerCommand: setup.Worker, forecast: rest,
	}
	if err := run.check(); err != nil {
		return nil, err
	}
	defer relaxCollector()()
	if run.Embedded {
		dir, err := os.MkdirTemp(run.Dir, "leasemq-bench-")
		if err != nil {
			return nil, fmt.Errorf("bench: %w", err)
		}
		defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
		args := []string{"--fsync", run.Fsync, "--io", run.IO}
		if more, ok := w.(interface{ BrokerArgs() []string }); ok {
			args = append(args, more.BrokerArgs()...)
		}
		child := ChildOptions{Dir: dir, Args: args}
		if run.TLS != nil {
			if run.TLS, err = securedChild(&child); err != nil {
				return nil, err
			}
		}
		run.child, err = StartChild(ctx, child)
		if err != nil {
			return nil, err
		}
		run.Target.Addr, run.dir = run.child.Addr, dir
	}
	watched, unwatch := run.watchBroker(ctx)
	temporary := run.Group // a workload could replace it with the name of a real group
	cpuBefore := cpusteal.Now()
	err = run.do(watched, w)
	if percent, ok := cpusteal.Now().PercentSince(cpuBefore); ok {
		run.Extra(stolenKey, percent)
	}
	if err != nil && ctx.Err() == nil && watched.Err() != nil {
		err = context.Cause(watched)
	}
	unwatch()
	run.finish()
	if run.child == nil && !w.About().Alone {
		cleanUp(watched, func(ctx context.Context) { run.removeTemporary(ctx, temporary) })
	}
	run.report.judge(setup.Goals)
	run.judgeRate()
	run.summarize(w, err)
	switch {
	case run.child == nil:
	case err != nil:
		err = errors.Join(err, run.child.Kill())
	default:
		err = run.child.Stop(childStop)
	}
	return run.report, err
}

// do runs the workload, while another group holds run.Leases leases.
func (run *Run) do(ctx context.Context, w Workload) error {
	if run.Leases > 0 {
		release, err := run.hold(ctx, run.Leases)
		if release != nil {
			defer release()
		}
		if err != nil {
			return err
		}
	}
	return w.Run(ctx, run)
}

// Lane adds a lane to the report. Goals that name no lane apply to it if main is set.
func (run *Run) Lane(name string, main bool) *Lane {
	l := newLane(name, run.Size)
	l.main = main
	run.lanes = append(run.lanes, l)
	return l
}

// Count sets a counter in the report.
func (run *Run) Count(name string, n uint64) { run.report.count(name, n) }

// MustBeZero sets a counter in the report, and adds the goal that it is 0.
func (run *Run) MustBeZero(name string, n uint64) {
	run.report.count(name, n)
	run.report.always = append(run.report.always, Goal{Metric: name, Most: true})
}

// Note adds a remark to the report.
func (run *Run) Note(format string, args ...any) {
	run.report.Notes = append(run.report.Notes, fmt.Sprintf(format, args...))
}

// Extra adds a result that is specific to the workload, under a top-level JSON key.
func (run *Run) Extra(key string, v any) { run.report.extra[key] = v }

// set updates a flag's value in the report, after the workload has overridden it.
func (run *Run) set(name string, v int) {
	run.report.Flags[name] = strconv.Itoa(v)
	if _, ok := run.report.extra[name]; ok {
		run.Extra(name, v)
	}
}

// Begin starts the sampler. The warm-up starts after lead, and the lanes' clocks start after the warm-up.
func (run *Run) Begin(lead time.Duration) {
	ctx, stop := context.WithCancel(context.Background())
	run.stop = stop
	m := newMonitor(ctx, run)
	run.began = time.Now().Add(lead)
	run.from = run.began.Add(run.WarmUp)
	for _, l := range run.lanes {
		l.begin(run.from)
	}
	run.sampler.Go(func() {
		defer m.close()
		before, brokerBefore := sampleCPU(), m.before
		m.watch(ctx, run)
		if m.c == nil || brokerBefore.complete && m.last.complete {
			run.othersCPUPercent = before.othersPercent(m.last.use.cpu - brokerBefore.use.cpu)
		}
	})
}

// until returns the end of the run, or the zero time if it has no fixed duration.
func (run *Run) until() time.Time {
	if run.Duration == 0 {
		return time.Time{}
	}
	return run.from.Add(run.Duration)
}

// pacer returns a pacer for the run's rate, duration and number of messages.
func (run *Run) pacer() *pacer {
	p := newPacer(run.began, run.until(), run.Rate, run.Messages)
	if run.Messages == 0 { // --messages counts those of the warm-up too
		p.from = run.from
	}
	return p
}

// sendPaced sends the run's messages at its rate, and counts those for which the time ran out.
func (run *Run) sendPaced(ctx context.Context, s *sending) error {
	p := run.pacer()
	err := s.run(ctx, p)
	if err == nil && run.Rate > 0 {
		run.MustBeZero("unsent", p.unsent())
	}
	return err
}

// stopSampler ends the time series, if Begin has started it.
func (run *Run) stopSampler() {
	if run.stop != nil {
		run.stop()
		run.sampler.Wait()
	}
}

// finish stops the sampler and adds the lanes to the report.
func (run *Run) finish() {
	run.stopSampler()
	for _, l := range run.lanes {
		run.report.addLane(l)
	}
}

// interval returns the time between two samples.
func (run *Run) interval() time.Duration {
	if d := run.WarmUp + run.Duration; run.Duration == 0 || d < shortRun {
		return time.Second / 4
	}
	return time.Second
}

// flush waits until the broker has flushed its current log, and extends the lane's clock to that time. Messages thus
// count only once they are on disk. If the broker does not flush, flush adds a note instead.
func (run *Run) flush(ctx context.Context, c *client.Client, l *Lane) error {
	if run.Embedded && run.Fsync == "always" {
		return nil // every answer already waited for its flush
	}
	switch at, err := run.flushedBy(ctx, c); {
	case errors.Is(err, errNoFlush):
		run.Note("the broker does not flush its log: what was sent is in the page cache")
	case err != nil:
		return err
	default:
		l.Flushed(at)
	}
	return nil
}

const (
	flushEvery    = 2 * time.Millisecond
	flushPatience = 60 * time.Second
	// noFlush is how long the flushed position may stand still before the broker is assumed not to flush. One flush can
	// take seconds on a saturated disk.
	noFlush = 10 * time.Second
)

var errNoFlush = errors.New("bench: the broker does not flush its log")

// flushedBy waits until the broker has flushed its log up to the current end, and returns that time. It returns
// errNoFlush if the broker does not flush.
func (run *Run) flushedBy(ctx context.Context, c *client.Client) (time.Time, error) {
	if run.Embedded && run.Fsync == "never" {
		return time.Time{}, errNoFlush
	}
	return flushedBy(ctx, c)
}

func flushedBy(ctx context.Context, c *client.Client) (time.Time, error) {
	ctx, cancel := context.WithTimeout(ctx, flushPatience)
	defer cancel()
	var end, before uint64
	moved := time.Now()
	for first := true; ; first = false {
		metrics, err := rig.FetchMetrics(ctx, c)
		if err != nil {
			return time.Time{}, err
		}
		now, synced := time.Now(), metrics["log_synced"]
		switch {
		case first:
			end = metrics["log_appended"]
		case synced != before:
			moved = now
		case now.Sub(moved) > noFlush:
			return now, errNoFlush
		}
		if synced >= end {
			return now, nil
		}
		before = synced
		if err := rig.Sleep(ctx, flushEvery); err != nil {
			return now, fmt.Errorf("bench: the log is not on the disk yet: %w", err)
		}
	}
}
