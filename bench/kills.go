package bench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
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
	// jobsTimeout is the session timeout of the workers' group, as in the profile "jobs".
	jobsTimeout = 30 * time.Second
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
	crew := &Crew{
		Client: admin, Group: run.Group, Handlers: 1, Command: w.command(run), LacksWill: w.grace > 0,
		Body: func(n uint64) []byte { return noise(run.Size, n) },
	}
	defer crew.Close()
	if w.cuts > 0 {
		if err := w.cut(ctx, run, crew); err != nil {
			return err
		}
	}
	record := run.Lane(killLane, true).Recorder()
	run.Messages = uint64(w.kills) // for the estimate of the time left
	run.Begin(0)
	for range w.kills {
		moved, err := crew.HandOver(ctx, syscall.SIGKILL)
		if err != nil {
			return err
		}
		record.Record(moved.At, moved.First, 1)
		if err := crew.Finish(ctx); err != nil {
			return err
		}
	}
	if crew.LacksWill && w.grace == 0 {
		run.Note("the broker reports no will for the workers; a will needs Linux")
	}
	return nil
}

// command returns the Crew.Command of a run.
func (w *killsWorkload) command(run *Run) func(string) (*exec.Cmd, error) {
	return func(name string) (*exec.Cmd, error) {
		flags := []string{"--addr", run.Target.Addr, "--group", run.Group, "--consumer", name}
		if run.Embedded && run.TLS != nil {
			flags = append(flags, "--ca", filepath.Join(run.dir, authorityFile), "--server-name", childHost)
		}
		return run.workerCommand(append(flags, "--close-grace", w.grace.String()))
	}
}

// cut disconnects busy workers for a while, and counts the jobs that start again.
func (w *killsWorkload) cut(ctx context.Context, run *Run, crew *Crew) error {
	if run.progress != nil {
		fmt.Fprintf(run.progress, "cutting the connections of %s for %v\n", plural(w.cuts, "worker"), w.cutFor)
	}
	proxy, flags, err := openProxy(ctx, run.Target)
	if err != nil {
		return err
	}
	defer proxy.Close()
	for range w.cuts {
		if _, err := crew.StartBusy(ctx, flags...); err != nil {
			return err
		}
	}
	repeated, err := crew.Cut(ctx, proxy, w.cutFor)
	if err != nil {
		return err
	}
	run.Count("cut_jobs", uint64(w.cuts))
	if crew.LacksWill || w.cutFor > jobsTimeout/2 {
		run.Count("repeated_jobs", uint64(repeated))
	} else {
		run.MustBeZero("repeated_jobs", uint64(repeated))
	}
	return nil
}

// openProxy starts a proxy to the first node that answers. It returns the flags with which a worker connects through it.
func openProxy(ctx context.Context, node Target) (proxy *relay.Relay, flags []string, err error) {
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
