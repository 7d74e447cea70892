package bench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/bench/relay"
	"github.com/leasemq/leasemq/internal/bench/rig"
	"github.com/leasemq/leasemq/protocol"
)

// killsWorkload implements "leasemq bench kills".
type killsWorkload struct {
	kills, cuts   int
	cutFor, grace time.Duration
}

const (
	killLane = "kill_to_start"
	// maxCuts bounds the number of worker processes that run at once.
	maxCuts = 100
	// calmTime is the least time for which workers run undisturbed, so that a new worker's pop has reached the broker.
	calmTime = 200 * time.Millisecond
	// jobsTimeout is the session timeout of the workers' group, as in the profile "jobs".
	jobsTimeout = 30 * time.Second
	// killsPatience bounds each wait. It allows for a hand-over that takes a whole session timeout.
	killsPatience = 2 * jobsTimeout
	// killsPoll is how often a wait checks its condition.
	killsPoll = 20 * time.Millisecond
)

func (*killsWorkload) About() About {
	return About{
		Name: "kills", Short: "Measure hand-over when worker processes are killed or cut off",
		Long: `Starts real worker processes, which call Client.Work with one handler, and disturbs them in two ways.

First, --cuts workers each run a job through a proxy that is part of this command. The proxy resets
their connections, and refuses new ones for --cut-for. The workers stay healthy, so they should keep
their jobs. The report counts the jobs that were started again.

Then, --kills times, a worker that runs a job is killed with SIGKILL while another worker waits.
These workers connect directly. Latency is the time from the signal until the other worker's handler
starts the job.

--check verifies that no job is repeated, if the workers have a will and the cut lasts at most 15 s.
The benchmark uses a temporary topic and group, and disturbs no other client of the broker.`,
	}
}

func (w *killsWorkload) Flags(f *Flags) {
	f.Share("embedded", "dir", "fsync", "io", "size")
	f.IntVar(&w.kills, "kills", 20, "number of workers to kill, one after the other")
	f.IntVar(&w.cuts, "cuts", 3, "number of workers whose connections are cut at once; 0 skips the cut")
	f.DurationVar(&w.cutFor, "cut-for", 5*time.Second, "how long the connections stay cut")
	f.DurationVar(&w.grace, "close-grace", 0,
		"give the workers no will, and end each session this long after its connection closes (default: a will)")
}

func (w *killsWorkload) summary(run *Run) (work, result string) {
	r := run.result(killLane)
	work = fmt.Sprintf("the hand-over of a running %d-byte job in %s of a worker process", run.Size, plural(int(r.Messages), "kill"))
	result = "no job reached another worker"
	if r.Messages > 0 {
		result = fmt.Sprintf("another worker started the job after a median of %s and at most %s", showUs(r.P50), showUs(r.Max))
	}
	if repeated, ok := run.report.Counters["repeated_jobs"]; ok {
		result += fmt.Sprintf(". Connections that were cut for %v repeated %d of %s", w.cutFor, repeated, plural(w.cuts, "job"))
	}
	return work, result
}

func (w *killsWorkload) check(run *Run) error {
	const leastGrace = protocol.MinCloseGraceMs * time.Millisecond
	switch {
	case w.kills < 1:
		return errors.New("--kills is less than one")
	case w.cuts < 0 || w.cuts > maxCuts:
		return fmt.Errorf("--cuts is out of range: 0 to %d", maxCuts)
	case w.cutFor < 0:
		return errors.New("--cut-for is negative")
	case w.grace != 0 && (w.grace < leastGrace || w.grace > jobsTimeout/2):
		return fmt.Errorf("--close-grace is out of range: %v to %v", leastGrace, jobsTimeout/2)
	case run.workerCommand == nil:
		return errors.New("this workload needs Setup.Worker")
	}
	return nil
}

// kills is the state of one run of killsWorkload. Its topic has the name of its group.
type kills struct {
	*killsWorkload
	run      *Run
	admin    *client.Client
	producer *client.Producer

	workers    []*jobWorker // the processes that should be running
	numWorkers int          // the processes that were ever started
	numJobs    uint64       // the jobs that were sent
	lacksWill  bool         // a worker had no will
}

// jobWorker is a process of Setup.Worker. Its name is its consumer id.
type jobWorker struct {
	*WorkerChild
	hold   io.Closer       // until it is closed, the worker finishes no job
	stderr strings.Builder // may be read once the process has ended
}

func (w *killsWorkload) Run(ctx context.Context, run *Run) error {
	if err := w.check(run); err != nil {
		return &SettingError{err}
	}
	clients, err := run.dialAll(ctx, "leasemq bench kills", 1)
	if err != nil {
		return err
	}
	defer rig.CloseAll(clients)
	admin := clients[0]
	if err := run.needTopic(ctx, admin, run.Group, 1); err != nil {
		return err
	}
	if err := admin.CreateGroupWith(ctx, run.Group, client.GroupOptions{Profile: "jobs", SessionTimeout: jobsTimeout}); err != nil {
		return fmt.Errorf("bench: group %s: %w", run.Group, err)
	}
	k := &kills{killsWorkload: w, run: run, admin: admin, producer: admin.Producer(client.ProducerOptions{}), lacksWill: w.grace > 0}
	defer func() {
		for _, worker := range k.workers {
			worker.Kill()
		}
	}()
	if w.cuts > 0 {
		if err := k.cut(ctx); err != nil {
			return err
		}
	}
	record := run.Lane(killLane, true).Recorder()
	run.Messages = uint64(w.kills) // for the estimate of the time left
	run.Begin(0)
	for range w.kills {
		if err := k.kill(ctx, record); err != nil {
			return err
		}
	}
	return nil
}

// kill measures one hand-over. Both workers are new, because the broker treats a worker differently if it dies soon after
// taking over a job.
func (k *kills) kill(ctx context.Context, record *Recorder) error {
	victim, err := k.startBusy(ctx)
	if err != nil {
		return err
	}
	successor, err := k.startIdle(ctx)
	if err != nil {
		return err
	}
	k.workers = []*jobWorker{successor}
	killed := time.Now()
	if err := victim.Kill(); err != nil {
		return err
	}
	started, err := k.awaitStart(ctx, successor)
	if err != nil {
		return err
	}
	if started.Before(killed) {
		return errors.New("bench: a job moved to another worker before its worker was killed")
	}
	record.Record(killed, started.Sub(killed), 1)
	return k.finishJobs(ctx)
}

// cut disconnects busy workers for a while, and counts the jobs that start again, whether on the same worker or another.
func (k *kills) cut(ctx context.Context) error {
	if k.run.progress != nil {
		fmt.Fprintf(k.run.progress, "cutting the connections of %s for %v\n", plural(k.cuts, "worker"), k.cutFor)
	}
	proxy, flags, err := k.openProxy(ctx)
	if err != nil {
		return err
	}
	defer proxy.Close()
	for range k.cuts {
		if _, err := k.startBusy(ctx, flags...); err != nil {
			return err
		}
	}
	if _, err := k.startIdle(ctx); err != nil {
		return err
	}
	workers := k.workers
	proxy.Down()
	if err := rig.Sleep(ctx, k.cutFor); err != nil {
		return err
	}
	proxy.Up()
	if err := k.awaitReconnects(ctx, workers[:k.cuts]); err != nil {
		return err
	}
	if err := k.finishJobs(ctx); err != nil {
		return err
	}
	k.run.Count("cut_jobs", uint64(k.cuts))
	if k.lacksWill || k.cutFor > jobsTimeout/2 {
		k.run.Count("repeated_jobs", countRepeated(workers))
	} else {
		k.run.MustBeZero("repeated_jobs", countRepeated(workers))
	}
	return nil
}

func countRepeated(workers []*jobWorker) (repeated uint64) {
	starts := map[string]int{}
	for _, w := range workers {
		events, _ := w.Events(0)
		for _, e := range events {
			starts[e.Job]++
			if starts[e.Job] == 2 {
				repeated++
			}
		}
	}
	return repeated
}

// openProxy starts a proxy to the first node that answers. It returns the flags with which a worker connects through it.
func (k *kills) openProxy(ctx context.Context) (proxy *relay.Relay, flags []string, err error) {
	node := k.run.Target
	for _, node.Addr = range strings.Split(node.Addr, ",") {
		var probe *FrameConn
		if probe, err = node.DialFrameConn(ctx); err == nil {
			probe.Close()
			break
		}
	}
	if err != nil {
		return nil, nil, err
	}
	if proxy, err = relay.Open(node.Addr); err != nil {
		return nil, nil, err
	}
	flags = []string{"--addr", proxy.Addr()}
	if node.TLS != nil {
		host, _, _ := net.SplitHostPort(node.Addr)
		flags = append(flags, "--server-name", cmp.Or(node.TLS.ServerName, host, "localhost"))
	}
	return proxy, flags, nil
}

// start starts a worker that holds its jobs. The flags override those for a direct connection.
func (k *kills) start(flags ...string) (*jobWorker, error) {
	k.numWorkers++
	run, name := k.run, fmt.Sprintf("worker-%d", k.numWorkers)
	direct := []string{"--addr", run.Target.Addr, "--group", run.Group, "--consumer", name, "--close-grace", k.grace.String()}
	if run.Embedded && run.TLS != nil {
		direct = append(direct, "--ca", filepath.Join(run.dir, authorityFile), "--server-name", childHost)
	}
	cmd, err := run.workerCommand(slices.Concat(direct, flags))
	if err != nil {
		return nil, fmt.Errorf("bench: worker process: %w", err)
	}
	w := &jobWorker{}
	cmd.Stderr = &w.stderr
	if w.hold, err = cmd.StdinPipe(); err != nil {
		return nil, fmt.Errorf("bench: worker process: %w", err)
	}
	if w.WorkerChild, err = StartWorkerProcess(name, cmd); err != nil {
		return nil, err
	}
	k.workers = append(k.workers, w)
	return w, nil
}

// startBusy starts a worker, and returns once it runs a new job and has its will. No other worker may be idle.
func (k *kills) startBusy(ctx context.Context, flags ...string) (*jobWorker, error) {
	w, err := k.start(flags...)
	if err != nil {
		return nil, err
	}
	if _, err := k.producer.Send(ctx, &client.Message{Topic: k.run.Group, Body: noise(k.run.Size, k.numJobs)}); err != nil {
		return nil, fmt.Errorf("bench: send: %w", err)
	}
	k.numJobs++
	started, err := k.awaitStart(ctx, w)
	if err != nil || k.lacksWill {
		return w, err
	}
	return w, k.awaitSession(ctx, w, "had a will", func(s *client.SessionStatus) bool {
		if s != nil && s.AfterCrash == 0 && s.AfterFreeze > 0 {
			return true
		}
		if time.Since(started) > rig.WillPatience {
			k.lacksWill = true
			k.run.Note("the broker reports no will for the workers; a will needs Linux")
		}
		return k.lacksWill
	})
}

// startIdle starts a worker that finishes jobs at once, and returns when it waits for one.
func (k *kills) startIdle(ctx context.Context) (*jobWorker, error) {
	w, err := k.start()
	if err != nil {
		return nil, err
	}
	w.hold.Close()
	if err := k.awaitSession(ctx, w, "had registered", func(s *client.SessionStatus) bool { return s != nil }); err != nil {
		return nil, err
	}
	return w, rig.Sleep(ctx, calmTime+rand.N(calmTime)) // a fixed time would always meet the same phase of the workers' timers
}

// awaitReconnects waits until the broker has heard from each worker again, or has ended its session. The jobs then run a
// little longer, because the reconnect itself might lose them.
func (k *kills) awaitReconnects(ctx context.Context, workers []*jobWorker) error {
	restored := time.Now()
	for _, w := range workers {
		isBack := func(s *client.SessionStatus) bool { return s == nil || s.Silent < time.Since(restored) }
		if err := k.awaitSession(ctx, w, "had reconnected", isBack); err != nil {
			return err
		}
	}
	return rig.Sleep(ctx, calmTime)
}

// finishJobs lets all jobs finish, and then shuts the workers down gracefully.
func (k *kills) finishJobs(ctx context.Context) error {
	for _, w := range k.workers {
		w.hold.Close()
	}
	err := k.await(ctx, "all jobs were done", func(ctx context.Context) (bool, error) {
		done, err := rig.CountDone(ctx, k.admin, k.run.Group)
		return done >= k.numJobs, err
	})
	if err != nil {
		return err
	}
	for _, w := range k.workers {
		err = errors.Join(err, w.Stop(rig.StopPatience))
	}
	k.workers = nil
	return err
}

// awaitStart returns when w started its first job. The event has its own time, so polling does not add to it.
func (k *kills) awaitStart(ctx context.Context, w *jobWorker) (time.Time, error) {
	var events []WorkerEvent
	err := k.await(ctx, w.Name+" had started a job", func(context.Context) (bool, error) {
		events, _ = w.Events(0)
		return len(events) > 0, nil
	})
	if err != nil {
		return time.Time{}, err
	}
	return events[0].At, nil
}

// awaitSession waits until is returns true for the session of w, which is nil if w has none.
func (k *kills) awaitSession(ctx context.Context, w *jobWorker, what string, is func(*client.SessionStatus) bool) error {
	return k.await(ctx, w.Name+" "+what, func(ctx context.Context) (bool, error) {
		for s, err := range k.admin.Sessions(ctx, k.run.Group) {
			if err != nil {
				return false, err
			}
			if s.ConsumerID == w.Name {
				return is(s), nil
			}
		}
		return is(nil), nil
	})
}

// await polls until is returns true. It fails after killsPatience, or if a worker ends by itself.
func (k *kills) await(ctx context.Context, what string, is func(context.Context) (bool, error)) error {
	ctx, cancel := context.WithTimeout(ctx, killsPatience)
	defer cancel()
	for {
		ok, err := is(ctx)
		if ok && err == nil {
			return nil
		}
		if err == nil {
			err = rig.Sleep(ctx, killsPoll)
		}
		if err != nil {
			return fmt.Errorf("bench: waiting until %s: %w", what, err)
		}
		for _, w := range k.workers {
			select {
			case <-w.done:
				return fmt.Errorf("bench: %s ended (%s): %s", w.Name, w.cmd.ProcessState, strings.TrimSpace(w.stderr.String()))
			default:
			}
		}
	}
}
