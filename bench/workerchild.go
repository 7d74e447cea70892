package bench

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/leasemq/leasemq/internal/bench/rig"
)

// WorkerEvent is an event in a worker process, which prints it to standard output as one line of JSON.
type WorkerEvent struct {
	Event   string `json:"event"`
	Job     string `json:"job,omitempty"`
	Token   uint64 `json:"token,string,omitempty"`
	Attempt int    `json:"attempt,omitempty"`
	Why     string `json:"why,omitempty"`

	At time.Time `json:"-"` // when the line was read
}

// These are the events of a worker. A job has EventStart, then EventDone or EventCancelled, and then EventSettled or
// EventRefused. A job that is released because the worker shuts down ends with EventCancelled.
const (
	EventStart     = "start"     // a handler began
	EventDone      = "done"      // the handler finished its work
	EventCancelled = "cancelled" // the handler's context was cancelled; Why is the cause
	EventSettled   = "settled"   // the broker accepted the ack or other outcome
	EventRefused   = "refused"   // the broker refused it; Why is the error
	EventEnded     = "ended"     // the worker stopped; Why is its error, if any
)

// WorkerChild is a worker that runs as a child process. Its methods may be called from any goroutine.
type WorkerChild struct {
	Name string

	cmd  *exec.Cmd
	done chan struct{} // closed when the process has ended and everything that it wrote was read

	mu     sync.Mutex
	events []WorkerEvent
	watch  chan struct{} // closed and replaced at each event
}

// StartWorkerProcess starts a command that prints a WorkerEvent on each line. The caller must end it with Kill or
// Stop.
func StartWorkerProcess(name string, cmd *exec.Cmd) (*WorkerChild, error) {
	w := &WorkerChild{Name: name, cmd: cmd, done: make(chan struct{}), watch: make(chan struct{})}
	rig.EndWithParent(w.cmd)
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

// EventsOf returns the events of one kind, such as EventStart.
func (w *WorkerChild) EventsOf(kind string) []WorkerEvent {
	events, _ := w.Events(0)
	return slices.DeleteFunc(events, func(e WorkerEvent) bool { return e.Event != kind })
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
