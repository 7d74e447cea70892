package main

import (
	"context"
	"encoding/json"
	"io"
	"os"
	"os/exec"
	"runtime"
	"syscall"
	"time"

	"github.com/leasemq/leasemq/client"
)

// workerEnv makes this program run as a worker of the comparison of leases. It holds a workerSetup as JSON.
const workerEnv = "PEERS_WORKER"

type workerSetup struct {
	Peer, Addr, Topic, Group string
	Renews                   bool

	Job       string // the body of the trial's job
	RunTime   time.Duration
	HeapBytes int
	Hangs     bool // the handler ignores its context
}

// probeOf returns the body of the message that shows whether the workers of a job can still get messages.
func probeOf(job string) string { return "probe of " + job }

type eventKind int

const (
	workerConnected eventKind = iota
	jobStarted
	jobLoaded // the job has touched its heap
	jobFinished
	probeArrived
	workerExited
	eventKinds
)

// workerEvent is a line of a worker's output.
type workerEvent struct {
	Kind    eventKind
	Worker  int
	At      time.Time
	Failure string // the reason for workerExited
}

func reportEvent(kind eventKind) {
	json.NewEncoder(os.Stdout).Encode(workerEvent{Kind: kind, At: time.Now()}) // fails only if the parent has ended
}

// runWorker runs one job at a time until the process is killed.
func runWorker(ctx context.Context, setupJSON string) error {
	var setup workerSetup
	if err := json.Unmarshal([]byte(setupJSON), &setup); err != nil {
		return err
	}
	if connect := leaseHolders[setup.Peer]; connect != nil {
		holder, err := connect(ctx, setup)
		if err != nil {
			return err
		}
		reportEvent(workerConnected)
		return setup.workWith(ctx, holder)
	}
	c, err := (&oursRunning{addr: setup.Addr}).dial(ctx)
	if err != nil {
		return err
	}
	reportEvent(workerConnected)
	return c.Work(ctx, setup.Group, setup.Topic, func(ctx context.Context, d *client.Delivery) error {
		body, err := d.Body()
		if err != nil {
			return err
		}
		return setup.handle(ctx, body)
	})
}

// handle is the handler of every system.
func (s *workerSetup) handle(ctx context.Context, body []byte) error {
	if string(body) == probeOf(s.Job) {
		reportEvent(probeArrived)
	}
	if string(body) != s.Job {
		return nil
	}
	reportEvent(jobStarted)
	heap := make([]byte, s.HeapBytes)
	defer runtime.KeepAlive(heap)
	for i := 0; i < len(heap); i += os.Getpagesize() {
		heap[i] = 1
	}
	reportEvent(jobLoaded)
	if s.Hangs {
		ctx = context.WithoutCancel(ctx)
	}
	if err := sleep(ctx, s.RunTime); err != nil {
		return err
	}
	reportEvent(jobFinished)
	return nil
}

// workWith is the loop of a peer's worker. It retries failed requests, so that an outage costs a job only if the server
// has taken the job away.
func (s *workerSetup) workWith(ctx context.Context, holder leaseHolder) error {
	for ctx.Err() == nil {
		body, err := holder.receive(ctx)
		if err != nil {
			sleep(ctx, retryEvery)
		}
		if body == nil {
			continue
		}
		running, finished := context.WithCancel(ctx)
		go func() {
			defer finished()
			s.handle(ctx, body)
		}()
		for sleep(running, renewEvery) == nil {
			if s.Renews {
				retry(running, holder.renew)
			}
		}
		retry(ctx, holder.ack)
	}
	return ctx.Err()
}

const retryEvery, requestPatience = 500 * time.Millisecond, 5 * time.Second

// retry repeats a request until it succeeds, ctx ends, or a lease has certainly expired. The end of ctx does not cancel
// a request, because the answer to a renewal may hold the receipt for the ack.
func retry(ctx context.Context, request func(context.Context) error) {
	for began := time.Now(); time.Since(began) < usualLease; {
		soon, cancel := context.WithTimeout(context.WithoutCancel(ctx), requestPatience)
		err := request(soon)
		cancel()
		if err == nil || sleep(ctx, retryEvery) != nil {
			return
		}
	}
}

// workerProcess is a child process that calls runWorker.
type workerProcess struct {
	cmd  *exec.Cmd
	kill context.CancelFunc
}

// startWorker passes on the worker's events under the given id. The last one is workerExited.
func startWorker(ctx context.Context, setup workerSetup, id int, events chan<- workerEvent) (*workerProcess, error) {
	program, err := os.Executable()
	if err != nil {
		return nil, err
	}
	setupJSON, err := json.Marshal(setup)
	if err != nil {
		return nil, err
	}
	ctx, kill := context.WithCancel(ctx)
	cmd := exec.CommandContext(ctx, program)
	cmd.Env, cmd.Stderr = append(os.Environ(), workerEnv+"="+string(setupJSON)), os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	output, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		kill()
		return nil, err
	}
	go forwardEvents(ctx, output, id, events)
	return &workerProcess{cmd, kill}, nil
}

func (w *workerProcess) stop() {
	w.kill()
	w.cmd.Wait()
}

func forwardEvents(ctx context.Context, output io.Reader, id int, events chan<- workerEvent) {
	lines := json.NewDecoder(output)
	for e := (workerEvent{}); e.Kind != workerExited; {
		if err := lines.Decode(&e); err != nil {
			e = workerEvent{Kind: workerExited, Failure: err.Error()}
		}
		e.Worker = id
		select {
		case events <- e:
		case <-ctx.Done():
			return
		}
	}
}
