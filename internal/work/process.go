package work

import (
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/protocol"
)

// process is a running child and its process group.
type process struct {
	cmd       *exec.Cmd
	killAfter time.Duration
	logger    *slog.Logger
	leases    leaseWatch

	input   *os.File // the parent's end of the pipe to a persistent child; nil for any other
	unread  *os.File // the child's end, which still holds what the child has not read when it exits
	reports *outputPipe
	socket  *socket

	catchesSigterm atomic.Bool   // SIGTERM would not stop the child
	signalled      atomic.Bool   // terminate or kill has sent a signal
	terminate      func()        // sends SIGTERM and later SIGKILL to the group, and returns when the child has exited
	kill           func()        // sends SIGKILL to the group
	killed         chan struct{} // closed by kill

	// exited is closed when the child has exited and its group is killed. The fields below it are final by then.
	exited chan struct{}
	stderr tail
	stdout *capture // nil unless it is the result
	// blameless reports that the child was ended from outside, by the shutdown of the whole service or by the guard.
	blameless bool
}

// lingerTime is how long processes that a child leaves behind may keep its standard error, so that a tee can finish.
const lingerTime = 100 * time.Millisecond

// start starts the command. A persistent child gets an input pipe as descriptor 3, and any other child gets body as its
// standard input. The report pipe is descriptor 4. The caller must read the reports to their end, and then call close.
func (r *runner) start(env []string, body []byte) (*process, error) {
	var ends [4]struct{ read, write *os.File }
	input, reports, stderr, stdout := &ends[0], &ends[1], &ends[2], &ends[3]
	var err error
	for i := 0; i < len(ends) && err == nil; i++ {
		if end := &ends[i]; end == input && !r.Persistent {
			end.read, err = bodyFile(body)
		} else if end != stdout || r.StdoutIsResult {
			end.read, end.write, err = os.Pipe()
		}
	}
	cmd := exec.Command(r.Command[0], r.Command[1:]...)
	socket := r.openSocket()
	if socket != nil {
		env = append(env, socketEnv+"="+socket.path())
	}
	if err == nil {
		cmd.Env = slices.Concat(r.env, env)
		cmd.Stdout, cmd.Stderr = r.Stdout, stderr.write
		if r.StdoutIsResult {
			cmd.Stdout = stdout.write
		}
		cmd.ExtraFiles = []*os.File{nil, reports.write}
		if r.Persistent {
			cmd.ExtraFiles[0] = input.read
		} else {
			cmd.Stdin = input.read
		}
		cmd.SysProcAttr = childAttributes()
		cmd.WaitDelay = time.Second // for a Stdout that is not a file
		err = r.children.start(cmd)
	}
	if err != nil {
		for _, end := range ends {
			end.read.Close()
			end.write.Close()
		}
		socket.childExited()
		socket.close()
		return nil, fmt.Errorf("cannot start %q: %w", r.Command[0], err)
	}
	r.guard.add(cmd.Process.Pid)
	reports.write.Close()
	stderr.write.Close()
	p := &process{
		cmd: cmd, killAfter: r.KillAfter, logger: r.Logger,
		leases: leaseWatch{guard: r.guard, group: cmd.Process.Pid, leases: map[*lease]bool{}},
		input:  input.write, unread: input.read, reports: &outputPipe{file: reports.read}, socket: socket,
		killed: make(chan struct{}), exited: make(chan struct{}),
	}
	if r.StdoutIsResult {
		stdout.write.Close()
		p.stdout = startCapture(stdout.read)
	}
	p.terminate, p.kill = sync.OnceFunc(p.terminateGroup), sync.OnceFunc(p.killGroup)
	go r.reap(p, &outputPipe{file: stderr.read})
	return p, nil
}

// openSocket returns the socket for a new child, or nil if there is no place for one.
func (r *runner) openSocket() *socket {
	s, err := listen(r.guard.socketPrefix)
	if err != nil {
		r.socketWarning.Do(func() {
			r.Logger.Warn("cannot create a socket, so "+socketEnv+" is not set; descriptors 3 and 4 still work", "error", err)
		})
	}
	return s
}

// bodyFile returns a file without a name that holds body. A pipe would not do: if this process were killed while it
// wrote, the child would take the part that it had read for the whole body, and could act on it before it is killed too.
func bodyFile(body []byte) (*os.File, error) {
	f, err := unnamedFile()
	if err != nil {
		return nil, err
	}
	if _, err := f.WriteAt(body, 0); err != nil {
		f.Close()
		return nil, err
	}
	return f, nil
}

// reap forwards the standard error of p, waits for p, and kills what it leaves behind. It waits for the process and not
// for the end of its pipes, which a descendant can keep open.
func (r *runner) reap(p *process, stderr *outputPipe) {
	forwarded := make(chan struct{})
	go func() {
		defer close(forwarded)
		buffer := make([]byte, 16<<10)
		for {
			n, err := stderr.Read(buffer)
			if err != nil {
				return
			}
			p.stderr.add(buffer[:n])
			r.Stderr.Write(buffer[:n]) // a closed log must not fail the job
		}
	}()
	r.children.wait(p.cmd)
	p.blameless = r.endedByShutdown(p) || p.diedOf(syscall.SIGKILL) && p.leases.guardHasActed()
	if p.signalled.Load() || r.Persistent && p.blameless && r.stopping.Err() != nil {
		// A launcher can die of a signal that the program behind it handles. That program keeps its time to finish.
		select {
		case <-forwarded:
		case <-p.killed:
		}
	}
	closedWithin(forwarded, lingerTime)
	syscall.Kill(-p.pid(), syscall.SIGKILL)
	r.guard.remove(p.pid())
	p.input.Close()
	p.reports.finish()
	p.socket.childExited()
	p.stdout.finish()
	stderr.finish()
	<-forwarded
	stderr.file.Close()
	close(p.exited)
}

func (p *process) pid() int { return p.cmd.Process.Pid }

func (p *process) close() {
	p.unread.Close()
	p.reports.file.Close()
	p.socket.close()
}

func (p *process) terminateGroup() {
	if !isClosed(p.exited) && !p.catchesSigterm.Load() {
		p.signalled.Store(true)
		syscall.Kill(-p.pid(), syscall.SIGTERM)
		if !closedWithin(p.exited, p.killAfter) {
			p.logger.Warn("a process has not exited in time after SIGTERM; killing it", "pid", p.pid(), "waited", p.killAfter)
		}
	}
	p.kill()
	<-p.exited
}

func (p *process) killGroup() {
	if !isClosed(p.exited) {
		p.signalled.Store(true)
		syscall.Kill(-p.pid(), syscall.SIGKILL)
		p.cmd.Process.Kill() // it may have left its group
	}
	close(p.killed)
}

// diedOf reports whether one of the signals has ended the child. Shells and some runtimes report that by an exit code.
func (p *process) diedOf(signals ...syscall.Signal) bool {
	status, _ := p.cmd.ProcessState.Sys().(syscall.WaitStatus)
	if status.Signaled() {
		return slices.Contains(signals, status.Signal())
	}
	return slices.Contains(signals, syscall.Signal(status.ExitStatus()-128))
}

// shutdownSkew is how much later than a child this process may notice a signal that was sent to both.
const shutdownSkew = 500 * time.Millisecond

// endedByShutdown reports whether the child was ended by a signal that a service manager has sent to all processes.
func (r *runner) endedByShutdown(p *process) bool {
	return !p.signalled.Load() && p.diedOf(syscall.SIGTERM, syscall.SIGINT, syscall.SIGHUP) &&
		closedWithin(r.stopping.Done(), shutdownSkew)
}

// followsBroadcast reports whether a signal to all processes can explain how the child has ended. It cannot explain
// SIGKILL, whichever this process notices first: systemd stops a unit as soon as the kernel picks one of its processes
// for lack of memory, and a large process takes long to die.
func (r *runner) followsBroadcast(p *process) bool {
	wasKilled := p.diedOf(syscall.SIGKILL) && !p.signalled.Load()
	return !wasKilled && r.broadcast.hasHappened()
}

// exitText says how the child ended, followed by as much of its standard error as the broker stores.
func (p *process) exitText() string {
	text := p.cmd.ProcessState.String()
	room := protocol.MaxFieldBytes - len(text) - len(": ")
	cause := p.stderr.errorText(room)
	if crash := p.pythonCrash(); crash != nil {
		cause = firstBytes(crash.headline, room)
	}
	if cause != "" {
		text += ": " + cause
	}
	return text
}

// pythonCrash returns what Python has printed about the crash that ended the child, or nil.
func (p *process) pythonCrash() *pythonCrash {
	if !p.diedOf(syscall.SIGSEGV, syscall.SIGBUS, syscall.SIGILL, syscall.SIGFPE, syscall.SIGABRT) {
		return nil
	}
	return parsePythonCrash(p.stderr.text())
}

// withStderr adds the end of the child's standard error to the error of its job, as the traceback.
func (p *process) withStderr(err error) error {
	if crash := p.pythonCrash(); crash != nil {
		return &client.TracedError{Err: err, File: crash.file, Line: crash.line, Traceback: lastLines(crash.traceback, client.MaxTracebackBytes)}
	}
	return &client.TracedError{Err: err, Traceback: p.stderr.end(client.MaxTracebackBytes)}
}
