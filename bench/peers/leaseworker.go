package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"syscall"
	"time"
)

// workerEnv makes this program run as a worker of the comparison of leases. It holds a workerSetup as JSON.
const workerEnv = "PEERS_WORKER"

type workerSetup struct {
	leasePolicy
	Peer, Addr, Topic string
}

type eventKind int

const (
	workerConnected eventKind = iota
	jobStarted
	jobEnded
	workerExited
)

// workerEvent is a line of a worker's output.
type workerEvent struct {
	Kind        eventKind
	Worker, Job int
	At          time.Time
	Failure     string // the reason for workerExited
	// These fields belong to jobEnded.
	Refusal string        // the reason if the ack was refused
	Overrun time.Duration // from the planned end of the job to the answer to its ack
}

// runWorker runs one job for each line of its input. The loop is the same for every system.
func runWorker(ctx context.Context, setupJSON string) error {
	var setup workerSetup
	if err := json.Unmarshal([]byte(setupJSON), &setup); err != nil {
		return err
	}
	holder, err := leaseHolders[setup.Peer](ctx, setup)
	if err != nil {
		return err
	}
	events := json.NewEncoder(os.Stdout)
	err = events.Encode(workerEvent{Kind: workerConnected})
	for lines := bufio.NewScanner(os.Stdin); err == nil && lines.Scan(); {
		err = runJob(ctx, holder, setup.leasePolicy, events)
	}
	return err
}

func runJob(ctx context.Context, holder leaseHolder, p leasePolicy, events *json.Encoder) (err error) {
	var body []byte
	for body == nil {
		if body, err = holder.receive(ctx); err != nil {
			return err
		}
	}
	var job leaseJob
	if err := json.Unmarshal(body, &job); err != nil {
		return err
	}
	began := time.Now()
	if err := events.Encode(workerEvent{Kind: jobStarted, Job: job.ID, At: began}); err != nil {
		return err
	}
	end := began.Add(job.RunTime)
	for due := began.Add(p.Heartbeat); p.Renews && due.Before(end); due = due.Add(p.Heartbeat) {
		time.Sleep(time.Until(due))
		if time.Now().After(end) { // the process was frozen
			break
		}
		if err := holder.renew(ctx); err != nil {
			return fmt.Errorf("renewal of job %d: %w", job.ID, err)
		}
	}
	time.Sleep(time.Until(end))
	refusal, err := holder.ack(ctx)
	if err != nil {
		return fmt.Errorf("ack of job %d: %w", job.ID, err)
	}
	return events.Encode(workerEvent{Kind: jobEnded, Job: job.ID, Refusal: refusal, Overrun: time.Since(end)})
}

// workerProcess is a child process that calls runWorker.
type workerProcess struct {
	cmd    *exec.Cmd
	input  io.Writer
	output *json.Decoder
}

// startWorker returns when the worker has connected. The end of ctx kills the worker.
func startWorker(ctx context.Context, setup workerSetup) (*workerProcess, error) {
	program, err := os.Executable()
	if err != nil {
		return nil, err
	}
	setupJSON, err := json.Marshal(setup)
	if err != nil {
		return nil, err
	}
	cmd := exec.CommandContext(ctx, program)
	cmd.Env, cmd.Stderr = append(os.Environ(), workerEnv+"="+string(setupJSON)), os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	input, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	output, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	w := &workerProcess{cmd, input, json.NewDecoder(output)}
	var first workerEvent
	if err = w.output.Decode(&first); first.Kind == workerExited {
		err = errors.New(first.Failure)
	}
	if err != nil {
		cmd.Process.Kill()
		cmd.Wait()
		return nil, fmt.Errorf("a worker did not connect: %w", err)
	}
	return w, nil
}

// allowJob lets the worker receive one more job.
func (w *workerProcess) allowJob() error {
	_, err := fmt.Fprintln(w.input)
	return err
}

// forwardEvents passes on the worker's events under the given id. The last one is workerExited.
func (w *workerProcess) forwardEvents(ctx context.Context, id int, events chan<- workerEvent) {
	for e := (workerEvent{}); e.Kind != workerExited; {
		if err := w.output.Decode(&e); err != nil {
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
