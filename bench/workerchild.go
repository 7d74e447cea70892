package bench

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strconv"
	"sync"
	"syscall"
	"time"
)

// WorkerCommand is the program for a worker process. It must accept the arguments of "leasemq demo-worker".
type WorkerCommand struct {
	Program string   // "" means the running executable
	Args    []string // placed before "demo-worker" and its flags
	Log     io.Writer
}

// WorkerChild is a worker that runs as a child process. Its methods may be called from any goroutine.
type WorkerChild struct {
	Name string

	cmd  *exec.Cmd
	done chan struct{} // closed when the process has ended and everything that it wrote was read

	mu     sync.Mutex
	events []WorkerEvent
	watch  chan struct{} // closed and replaced at each event
}

// StartWorker starts a worker process. The caller must end it with Kill or Stop.
func StartWorker(name string, command WorkerCommand, o WorkerOptions) (*WorkerChild, error) {
	if command.Program == "" {
		program, err := os.Executable()
		if err != nil {
			return nil, fmt.Errorf("bench: the program to start a worker from: %w", err)
		}
		command.Program = program
	}
	args := append(append([]string(nil), command.Args...), "demo-worker", "--addr", o.Addr, "--group", o.Group, "--topic", o.Topic,
		"--consumer", o.ConsumerID, "--workers", strconv.Itoa(o.Workers), "--lease", o.Lease.String(), "--finish", o.FinishJobs.String(), "--close-grace", o.CloseGrace.String())
	if o.Will {
		args = append(args, "--will")
	}
	cmd := exec.Command(command.Program, args...)
	cmd.Stderr = command.Log
	return startWorkerProcess(name, cmd)
}

// startWorkerProcess starts a command that prints a WorkerEvent on each line.
func startWorkerProcess(name string, cmd *exec.Cmd) (*WorkerChild, error) {
	w := &WorkerChild{Name: name, cmd: cmd, done: make(chan struct{}), watch: make(chan struct{})}
	endWithParent(w.cmd)
	out, err := w.cmd.StdoutPipe()
	if err != nil {
		return nil, fmt.Errorf("bench: worker process: %w", err)
	}
	if err := w.cmd.Start(); err != nil {
		return nil, fmt.Errorf("bench: worker process: %w", err)
	}
	go w.follow(out)
	return w, nil
}

func (w *WorkerChild) follow(out io.Reader) {
	for lines := bufio.NewScanner(out); lines.Scan(); {
		var e WorkerEvent
		if json.Unmarshal(lines.Bytes(), &e) == nil {
			e.At = time.Now()
			w.note(e)
		}
	}
	w.cmd.Wait()
	close(w.done)
	w.note(WorkerEvent{})
}

// note stores an event and wakes the watchers. An empty event only wakes them.
func (w *WorkerChild) note(e WorkerEvent) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if e.Event != "" {
		w.events = append(w.events, e)
	}
	close(w.watch)
	w.watch = make(chan struct{})
}

// Events returns the events from index n on, and a channel that is closed at the next event or when the process ends.
func (w *WorkerChild) Events(n int) ([]WorkerEvent, <-chan struct{}) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return append([]WorkerEvent(nil), w.events[min(n, len(w.events)):]...), w.watch
}

// Working returns the start events of the running jobs, by job name.
func (w *WorkerChild) Working() map[string]WorkerEvent {
	events, _ := w.Events(0)
	jobs := map[string]WorkerEvent{}
	for _, e := range events {
		switch e.Event {
		case EventStart:
			jobs[e.Job] = e
		case EventDone, EventCancelled:
			delete(jobs, e.Job)
		}
	}
	return jobs
}

// PID returns the process ID.
func (w *WorkerChild) PID() int { return w.cmd.Process.Pid }

// Signal sends a signal to the process: SIGSTOP freezes it, SIGCONT resumes it, and SIGTERM shuts it down gracefully.
func (w *WorkerChild) Signal(s syscall.Signal) error {
	if err := w.cmd.Process.Signal(s); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return fmt.Errorf("bench: signal %v to worker process %d: %w", s, w.PID(), err)
	}
	return nil
}

// Kill sends SIGKILL and waits for the process to end.
func (w *WorkerChild) Kill() error {
	err := w.Signal(syscall.SIGKILL)
	<-w.done
	return err
}

// Stop shuts the worker down gracefully and waits for it. If the process still runs after patience, Stop kills it and
// returns an error.
func (w *WorkerChild) Stop(patience time.Duration) error {
	if err := w.Signal(syscall.SIGTERM); err != nil {
		return err
	}
	select {
	case <-w.done:
		return nil
	case <-time.After(patience):
		return errors.Join(fmt.Errorf("bench: worker process %d did not stop within %v", w.PID(), patience), w.Kill())
	}
}

// AwaitWorkers waits until is returns true. It calls is at once, and again whenever a worker has an event or ends.
func AwaitWorkers(ctx context.Context, workers []*WorkerChild, is func() bool) error {
	for {
		// Get the channels before checking the condition, so that no later event is missed.
		news, stop := anyEvent(workers)
		if is() {
			stop()
			return nil
		}
		select {
		case <-news:
			stop()
		case <-ctx.Done():
			stop()
			return context.Cause(ctx)
		}
	}
}

// anyEvent returns a channel that is closed at the next event of any worker. The caller must call stop.
func anyEvent(workers []*WorkerChild) (news <-chan struct{}, stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	for _, w := range workers {
		_, watch := w.Events(0)
		go func() {
			select {
			case <-watch:
				cancel()
			case <-ctx.Done():
			}
		}()
	}
	return ctx.Done(), cancel
}
