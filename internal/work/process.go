package work

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
	"unicode/utf8"

	"github.com/leasemq/leasemq/protocol"
)

// CheckCommand returns an error if the program does not exist, is not executable, or is a script whose interpreter
// does not exist.
func CheckCommand(name string) error {
	path, err := exec.LookPath(name)
	if err != nil {
		if e, ok := errors.AsType[*exec.Error](err); ok {
			err = e.Err
		}
		if info, missing := os.Stat(name); missing == nil && info.Mode().IsRegular() && !strings.Contains(name, "/") {
			return fmt.Errorf("cannot run %q: %w; to run the file in this directory, write ./%s", name, err, name)
		}
		return fmt.Errorf("cannot run %q: %w", name, err)
	}
	f, err := os.Open(path)
	if err != nil {
		return nil // a program can be executable without being readable
	}
	defer f.Close()
	head, _ := io.ReadAll(io.LimitReader(f, 256))
	line, _, complete := strings.Cut(string(head), "\n")
	if line, isScript := strings.CutPrefix(line, "#!"); isScript && complete {
		interpreter, _, _ := strings.Cut(strings.TrimLeft(strings.ReplaceAll(line, "\t", " "), " "), " ")
		if _, err := os.Stat(interpreter); err != nil {
			return fmt.Errorf("cannot run %q: its first line names the interpreter %q, which does not exist", name, interpreter)
		}
	}
	return nil
}

// process is a running child and its process group.
type process struct {
	cmd       *exec.Cmd
	killAfter time.Duration

	input   *os.File // the parent's end of the pipe to a persistent child; nil for any other
	unread  *os.File // the child's end, which still holds what the child has not read when it exits
	reports *outputPipe

	catchesSigterm atomic.Bool // SIGTERM would not stop the child
	signalled      atomic.Bool // terminate has sent a signal
	terminate      func()      // sends SIGTERM and later SIGKILL to the group, and returns when the child has exited

	// exited is closed when the child has exited and its group is killed. The fields below it are final by then.
	exited chan struct{}
	stderr tail
}

// lingerTime is how long processes that a child leaves behind may keep its standard error, so that a tee can finish.
const lingerTime = 100 * time.Millisecond

// start starts the command. A persistent child gets an input pipe as descriptor 3, and any other child gets body as its
// standard input. The report pipe is descriptor 4. The caller must read the reports to their end, and then call close.
func (r *runner) start(env []string, body []byte) (*process, error) {
	var ends [3]struct{ read, write *os.File }
	input, reports, stderr := &ends[0], &ends[1], &ends[2]
	var err error
	for i := 0; i < len(ends) && err == nil; i++ {
		if end := &ends[i]; end == input && !r.Persistent {
			end.read, err = bodyFile(body)
		} else {
			end.read, end.write, err = os.Pipe()
		}
	}
	cmd := exec.Command(r.Command[0], r.Command[1:]...)
	if err == nil {
		cmd.Env = slices.Concat(r.env, env)
		cmd.Stdout, cmd.Stderr = r.Stdout, stderr.write
		cmd.ExtraFiles = []*os.File{nil, reports.write}
		if r.Persistent {
			cmd.ExtraFiles[0] = input.read
		} else {
			cmd.Stdin = input.read
		}
		cmd.SysProcAttr = childAttributes()
		cmd.WaitDelay = time.Second // for a Stdout that is not a file
		err = cmd.Start()
	}
	if err != nil {
		for _, end := range ends {
			end.read.Close()
			end.write.Close()
		}
		return nil, fmt.Errorf("cannot start %q: %w", r.Command[0], err)
	}
	r.guard.add(cmd.Process.Pid)
	reports.write.Close()
	stderr.write.Close()
	p := &process{
		cmd: cmd, killAfter: r.KillAfter, input: input.write, unread: input.read,
		reports: &outputPipe{file: reports.read}, exited: make(chan struct{}),
	}
	p.terminate = sync.OnceFunc(p.signalUntilExit)
	go r.reap(p, &outputPipe{file: stderr.read})
	return p, nil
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
	p.cmd.Wait()
	closedWithin(forwarded, lingerTime)
	syscall.Kill(-p.pid(), syscall.SIGKILL)
	r.guard.remove(p.pid())
	p.input.Close()
	p.reports.finish()
	stderr.finish()
	<-forwarded
	stderr.file.Close()
	close(p.exited)
}

func (p *process) pid() int { return p.cmd.Process.Pid }

func (p *process) close() {
	p.unread.Close()
	p.reports.file.Close()
}

func (p *process) signalUntilExit() {
	for _, signal := range []syscall.Signal{syscall.SIGTERM, syscall.SIGKILL} {
		if isClosed(p.exited) {
			return
		}
		if signal == syscall.SIGTERM && p.catchesSigterm.Load() {
			continue
		}
		p.signalled.Store(true)
		syscall.Kill(-p.pid(), signal)
		if signal == syscall.SIGKILL {
			p.cmd.Process.Kill() // it may have left its group
		}
		closedWithin(p.exited, p.killAfter)
	}
	<-p.exited
}

// diedOfShutdownSignal reports whether the child was ended by SIGTERM or SIGINT. Service managers send these to all
// processes of a service at once.
func (p *process) diedOfShutdownSignal() bool {
	status, _ := p.cmd.ProcessState.Sys().(syscall.WaitStatus)
	return status.Signaled() && (status.Signal() == syscall.SIGTERM || status.Signal() == syscall.SIGINT)
}

// exitText says how the child ended, followed by as much of the end of its standard error as the broker stores.
func (p *process) exitText() string {
	text := p.cmd.ProcessState.String()
	if last := p.stderr.last(protocol.MaxFieldBytes - len(text) - len(": ")); last != "" {
		text += ": " + last
	}
	return text
}

// outputPipe is the parent's end of a pipe that a child writes to.
type outputPipe struct {
	file    *os.File
	drained int // bytes read after finish
}

// maxPipeBytes is the capacity of the largest pipe that an unprivileged process can make.
const maxPipeBytes = 1 << 20

// finish makes Read return io.EOF after the bytes that are in the pipe, even if another process still holds it open.
func (o *outputPipe) finish() { o.file.SetReadDeadline(time.Unix(1, 0)) }

func (o *outputPipe) Read(b []byte) (int, error) {
	n, err := o.file.Read(b)
	if !errors.Is(err, os.ErrDeadlineExceeded) {
		return n, err
	}
	if raw, err := o.file.SyscallConn(); err == nil && o.drained < maxPipeBytes {
		raw.Control(func(fd uintptr) { n, _ = syscall.Read(int(fd), b) }) // does not block
	}
	if n <= 0 {
		return 0, io.EOF
	}
	o.drained += n
	return n, nil
}

// tail keeps the last tailBytes of a stream.
type tail struct{ kept []byte }

const tailBytes = 1 << 10

func (t *tail) add(b []byte) {
	t.kept = append(t.kept, b[max(len(b)-tailBytes, 0):]...)
	t.kept = t.kept[:copy(t.kept, t.kept[max(len(t.kept)-tailBytes, 0):])]
}

// last returns at most n bytes of text from the end. It starts at a line if a whole line fits.
func (t *tail) last(n int) string {
	text := bytes.TrimSpace(bytes.ToValidUTF8(t.kept, []byte("?")))
	if len(text) <= n {
		return string(text)
	}
	if _, lines, found := bytes.Cut(text[len(text)-n-1:], []byte("\n")); found {
		return string(bytes.TrimSpace(lines))
	}
	for text = text[len(text)-n:]; len(text) > 0 && !utf8.RuneStart(text[0]); {
		text = text[1:]
	}
	return string(text)
}
