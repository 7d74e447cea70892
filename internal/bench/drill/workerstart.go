package drill

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strconv"

	"github.com/leasemq/leasemq/bench"
)

// WorkerCommand is the program for a worker process. It must accept the arguments of "leasemq demo-worker".
type WorkerCommand struct {
	Program string   // "" means the running executable
	Args    []string // placed before "demo-worker" and its flags
	Log     io.Writer
}

// StartWorker starts a worker process. The caller must end it with Kill or Stop.
func StartWorker(name string, command WorkerCommand, o WorkerOptions) (*bench.WorkerChild, error) {
	cmd, err := command.process(o)
	if err != nil {
		return nil, err
	}
	return bench.StartWorkerProcess(name, cmd)
}

func (command WorkerCommand) process(o WorkerOptions) (*exec.Cmd, error) {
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
	if o.UntilInputEnds {
		args = append(args, "--until-input-ends")
	}
	cmd := exec.Command(command.Program, args...)
	cmd.Stderr = command.Log
	return cmd, nil
}

// AwaitWorkers waits until is returns true. It calls is at once, and again whenever a worker has an event or ends.
func AwaitWorkers(ctx context.Context, workers []*bench.WorkerChild, is func() bool) error {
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
func anyEvent(workers []*bench.WorkerChild) (news <-chan struct{}, stop func()) {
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
