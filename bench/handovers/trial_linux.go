package main

import (
	"context"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// trialEnv holds the trialSpec of a process that runs one trial. That process is the first of its namespaces.
const trialEnv = "HANDOVERS_TRIAL"

const (
	// maxWait limits each wait during an event. It is longer than the wait after a job's fourth interruption.
	maxWait = 100 * time.Second
	// maxSettleTime limits the wait for the end of all jobs. Ten deploys interrupt a job up to six times, and the job
	// then waits for up to 256 s.
	maxSettleTime = 270 * time.Second
)

type trialSpec struct {
	Cell     cell
	Versions pairing
	Python   string // the interpreter
	Dir      string // shared by all trials
}

// trial is one run of a cell. It has a process of its own, so a step that fails ends that process with abort, and
// nothing needs to be cleaned up.
type trial struct {
	cell
	sharedDir string
	path      *network
	brokers   *brokers
	workers   *workers
	jobs      *ledger
	death     time.Duration // see result.Death
	down      int           // see result.Down
}

// serveTrial runs a trial. It writes the result to standard output, and the logs of all processes to standard error.
func serveTrial(encoded string) {
	log.SetFlags(log.Lmicroseconds)
	log.SetPrefix("== ")
	var spec trialSpec
	must(json.Unmarshal([]byte(encoded), &spec))
	must(os.Unsetenv(trialEnv))

	// The guard of leasemq work looks its processes up in /proc.
	must(os.NewSyscallError("mount /proc", unix.Mount("proc", "/proc", "proc", 0, "")))
	// The trial's files are in memory, so that other users of the disk cannot slow its commits.
	dir := filepath.Join(spec.Dir, "trial")
	must(os.MkdirAll(dir, 0o700))
	must(os.NewSyscallError("mount tmpfs", unix.Mount("tmpfs", dir, "tmpfs", 0, "")))
	must(os.Chdir(dir))
	must(os.Setenv("TMPDIR", dir))
	// A heap of huge pages would be freed at once.
	must(os.NewSyscallError("prctl", unix.Prctl(unix.PR_SET_THP_DISABLE, 1, 0, 0, 0)))

	t := &trial{cell: spec.Cell, sharedDir: spec.Dir}
	createHosts()
	t.brokers = startBrokers(spec.Versions.Broker, t.Path)
	t.path = openPath(t.Path, t.brokers)
	t.workers = newWorkers(spec, t.path.addr, t.brokers)
	t.jobs = openLedger(t.brokers.client)
	t.runEvent()
	r := t.jobs.settle()
	r.Death, r.Down = t.death, t.down
	exitWith(r)
}

func exitWith(r result) {
	log.Printf("%+v", r)
	json.NewEncoder(os.Stdout).Encode(r)
	os.Exit(0)
}

func abort(format string, args ...any) { exitWith(result{Error: fmt.Sprintf(format, args...)}) }

func must(err error) {
	if err != nil {
		abort("%v", err)
	}
}

// poll reports whether isTrue has returned true within limit.
func poll(limit time.Duration, isTrue func(context.Context) bool) bool {
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	for !isTrue(ctx) {
		if ctx.Err() != nil {
			return false
		}
		time.Sleep(100 * time.Millisecond)
	}
	return true
}

// await is like poll, but aborts the trial after maxWait.
func await(what string, isTrue func(context.Context) bool) {
	if !poll(maxWait, isTrue) {
		abort("waited %v for %s", maxWait, what)
	}
}

// process is a program that a trial has started.
type process struct {
	name   string
	pid    int
	exited chan struct{}
}

func startProcess(name string, args ...string) *process {
	c := exec.Command(args[0], args[1:]...)
	c.Stdout, c.Stderr = os.Stderr, os.Stderr
	must(c.Start())
	log.Printf("%s has started: %q", name, args)
	p := &process{name, c.Process.Pid, make(chan struct{})}
	go func() {
		c.Wait()
		log.Printf("%s has ended: %v", name, c.ProcessState)
		close(p.exited)
	}()
	return p
}

func (p *process) hasExited() bool {
	select {
	case <-p.exited:
		return true
	default:
		return false
	}
}

func (p *process) signal(s syscall.Signal) {
	log.Printf("%s gets %s", p.name, unix.SignalName(s))
	syscall.Kill(p.pid, s)
}

func (p *process) awaitExit() {
	select {
	case <-p.exited:
	case <-time.After(maxWait):
		abort("waited %v for the exit of %s", maxWait, p.name)
	}
}

// stop sends a signal, and waits for the exit.
func (p *process) stop(s syscall.Signal) {
	p.signal(s)
	p.awaitExit()
}
