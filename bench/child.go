package bench

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/leasemq/leasemq/internal/bench/rig"
)

// readyMark precedes the address in the line that a broker logs when clients can connect.
const readyMark = "listening on "

// keptLines is how many of a child's last log lines are kept for error messages.
const keptLines = 12

// ChildOptions configure StartChild.
type ChildOptions struct {
	Program string   // "" means the running executable
	Listen  string   // "" means a free port on the loopback
	Dir     string   // data directory
	Command []string // the subcommand of Program; nil means "broker"
	Args    []string // further flags of the command
	Log     io.Writer
}

// Child is a broker that runs as a child process. Its methods may be called from any goroutine.
type Child struct {
	Addr string // where it listens
	Dir  string

	cmd  *exec.Cmd
	done chan struct{} // closed when the process has ended and err is set
	err  error

	mu    sync.Mutex
	lines []string
}

// StartChild starts a broker and returns when clients can connect. If ctx ends first, it kills the child. The caller
// must end the child with Kill or Stop.
func StartChild(ctx context.Context, o ChildOptions) (*Child, error) {
	if o.Program == "" {
		program, err := os.Executable()
		if err != nil {
			return nil, fmt.Errorf("bench: the program to start a broker from: %w", err)
		}
		o.Program = program
	}
	o.Listen = cmp.Or(o.Listen, "127.0.0.1:0")
	if o.Command == nil {
		o.Command = []string{"broker"}
	}
	args := slices.Concat(o.Command, []string{"--listen", o.Listen, "--data", o.Dir}, o.Args)
	c := &Child{Dir: o.Dir, cmd: exec.Command(o.Program, args...), done: make(chan struct{})}
	c.cmd.Env = rig.BrokerEnvironment(os.Environ())
	rig.EndWithParent(c.cmd)
	log, err := c.cmd.StderrPipe()
	if err != nil {
		return nil, fmt.Errorf("bench: broker process: %w", err)
	}
	if err := c.cmd.Start(); err != nil {
		return nil, fmt.Errorf("bench: broker process: %w", err)
	}
	ready := make(chan string, 1)
	go c.follow(log, ready, o.Log)
	select {
	case c.Addr = <-ready:
		return c, nil
	case <-c.done:
		return nil, c.EndError()
	case <-ctx.Done():
		return nil, errors.Join(fmt.Errorf("bench: the broker is not ready: %w", context.Cause(ctx)), c.Kill())
	}
}

// follow reads the child's log until the child exits, and then closes c.done. It sends the child's address to ready and
// copies the log to the writer to, if that is not nil.
func (c *Child) follow(log io.Reader, ready chan<- string, to io.Writer) {
	for lines := bufio.NewReader(log); ; {
		line, err := lines.ReadString('\n')
		if to != nil {
			io.WriteString(to, line)
		}
		if line = strings.TrimSpace(line); line != "" {
			c.keep(line)
		}
		if _, addr, found := strings.Cut(line, readyMark); found {
			if end := strings.IndexAny(addr, "\" "); end >= 0 {
				addr = addr[:end]
			}
			select {
			case ready <- addr:
			default:
			}
		}
		if err != nil {
			break
		}
	}
	c.err = c.cmd.Wait()
	close(c.done)
}

func (c *Child) keep(line string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.lines) == keptLines {
		c.lines = append(c.lines[:0], c.lines[1:]...)
	}
	c.lines = append(c.lines, line)
}

// EndError describes how the process ended, with its last log lines. Call it after Done is closed.
func (c *Child) EndError() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return fmt.Errorf("bench: the broker process ended (%s):\n  %s", c.cmd.ProcessState, strings.Join(c.lines, "\n  "))
}

// PID returns the process ID.
func (c *Child) PID() int { return c.cmd.Process.Pid }

// Done returns a channel that is closed when the process has ended.
func (c *Child) Done() <-chan struct{} { return c.done }

// ExitCode waits for the process and returns its exit code, or -1 if a signal ended it.
func (c *Child) ExitCode() int {
	<-c.done
	return c.cmd.ProcessState.ExitCode()
}

// LastLines returns the last lines that the process logged.
func (c *Child) LastLines() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return strings.Join(c.lines, "\n")
}

// Signal sends a signal to the process, such as SIGSTOP to freeze it or SIGCONT to resume it.
func (c *Child) Signal(s syscall.Signal) error {
	if err := c.cmd.Process.Signal(s); err != nil {
		return fmt.Errorf("bench: signal %v to broker process %d: %w", s, c.PID(), err)
	}
	return nil
}

// Kill sends SIGKILL and waits for the process to end. It succeeds if the process has already ended.
func (c *Child) Kill() error {
	if err := c.cmd.Process.Kill(); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return fmt.Errorf("bench: kill of broker process %d: %w", c.PID(), err)
	}
	<-c.done
	return nil
}

// Stop shuts the broker down gracefully and waits for it. It returns an error if the exit code is not 0. If the process
// still runs after patience, Stop kills it and returns an error.
func (c *Child) Stop(patience time.Duration) error {
	if err := c.cmd.Process.Signal(syscall.SIGTERM); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return errors.Join(fmt.Errorf("bench: stop of broker process %d: %w", c.PID(), err), c.Kill())
	}
	select {
	case <-c.done:
	case <-time.After(patience):
		return errors.Join(fmt.Errorf("bench: broker process %d did not stop within %v", c.PID(), patience), c.Kill())
	}
	if c.err != nil {
		return c.EndError()
	}
	return nil
}
