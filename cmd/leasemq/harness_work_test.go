package main

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/leasemq/bench"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/testing/testdir"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/internal/testing/testwait"
	"github.com/leasemq/leasemq/protocol"
)

// workTest is a broker with topic t and group g, and a directory in which workers run shell scripts.
type workTest struct {
	*testing.T
	broker *bench.Child
	client *client.Client
	dir    string
}

// newWorkTest creates the group with leases and sessions that outlast any test. The flags add to its rules.
func newWorkTest(t *testing.T, groupFlags ...string) *workTest {
	testsize.NeedPrograms(t, "sh")
	w := &workTest{T: t, broker: startBroker(t, testdir.New(t), ""), dir: t.TempDir()}
	w.client = dial(t, w.broker)
	at(t, w.broker, "", "topic", "create", "t", "--queues", "1")
	create := []string{"group", "create", "g", "--profile", "jobs", "--back-off", "none"}
	create = append(create, "--session-timeout", "5m", "--invisible", "1h")
	at(t, w.broker, "", append(create, groupFlags...)...)
	return w
}

func (w *workTest) send(m client.Message) client.SendResult {
	w.Helper()
	m.Topic = "t"
	producer := w.client.Producer(client.ProducerOptions{})
	sent, err := producer.Send(within(w.T), &m)
	if err != nil {
		w.Fatal(err)
	}
	return sent
}

func (w *workTest) sendText(body string) client.SendResult {
	w.Helper()
	return w.send(client.Message{Body: []byte(body)})
}

// persistentPrelude gives scripts the function next, which reads a line into $line and its job number into $job, and
// the function say TYPE [FIELDS], which writes a line about that job.
const persistentPrelude = `
ready() { echo "{\"type\":\"ready\"$1}" >&4; }
next() { read -r line <&3 || exit 0; job=${line#*\"job\":}; job=${job%%[,\}]*}; [ "$line" != '{"type":"stop"}' ] || exit 0; }
say() { echo "{\"type\":\"$1\",\"job\":$job$2}" >&4; }
`

// workProcess is a running "leasemq work".
type workProcess struct {
	t      *testing.T
	cmd    *exec.Cmd
	mu     sync.Mutex
	log    []byte       // the end of its standard error
	logged atomic.Int64 // bytes of standard error in all
	exited chan struct{}
}

func (p *workProcess) Write(b []byte) (int, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.log) > 1<<20 {
		p.log = p.log[:copy(p.log, p.log[len(p.log)-1<<16:])]
	}
	p.log = append(p.log, b...)
	p.logged.Add(int64(len(b)))
	return len(b), nil
}

func (p *workProcess) stderr() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return string(p.log[max(len(p.log)-1<<16, 0):])
}

// start runs a script as a worker of group g.
func (w *workTest) start(script string, flags ...string) *workProcess {
	w.Helper()
	return w.startCommand(w.command(script, flags...))
}

func (w *workTest) command(script string, flags ...string) *exec.Cmd {
	args := append([]string{"work", "--topic", "t", "--group", "g"}, flags...)
	return exec.Command(w.self(), append(args, "--", "sh", "-c", persistentPrelude+script)...)
}

func (w *workTest) self() string {
	w.Helper()
	self, err := os.Executable()
	if err != nil {
		w.Fatal(err)
	}
	return self
}

func (w *workTest) startArgs(args ...string) *workProcess {
	w.Helper()
	return w.startCommand(exec.Command(w.self(), args...))
}

func (w *workTest) startCommand(cmd *exec.Cmd) *workProcess {
	w.Helper()
	p := &workProcess{t: w.T, cmd: cmd, exited: make(chan struct{})}
	p.cmd.Dir, p.cmd.Stderr = w.dir, p
	p.cmd.Env = append(os.Environ(), addrEnv+"="+w.broker.Addr, "LEASEMQ_JOB_KEY=of an outer worker")
	if err := p.cmd.Start(); err != nil {
		w.Fatal(err)
	}
	go func() {
		p.cmd.Wait()
		close(p.exited)
	}()
	w.Cleanup(func() {
		p.kill()
		if w.Failed() {
			w.Logf("log of the worker:\n%s", p.stderr())
		}
	})
	return p
}

func (p *workProcess) kill() {
	p.cmd.Process.Kill()
	<-p.exited
}

func (p *workProcess) wantExit(code int) {
	p.t.Helper()
	select {
	case <-p.exited:
	case <-time.After(patience):
		p.t.Fatal("the worker does not exit")
	}
	if got := p.cmd.ProcessState.ExitCode(); got != code {
		p.t.Fatalf("the worker exited with %d, want %d", got, code)
	}
}

// drain runs a script until the group is empty.
func (w *workTest) drain(script string, flags ...string) *workProcess {
	w.Helper()
	p := w.start(script, append(flags, "--until-empty")...)
	p.wantExit(exitOK)
	return p
}

func (w *workTest) file(name string) string { return read(w.T, filepath.Join(w.dir, name)) }

func (w *workTest) wantFile(name, want string) {
	w.Helper()
	if got := w.file(name); got != want {
		w.Errorf("%s holds %.300q, want %.300q", name, got, want)
	}
}

func (w *workTest) writeFile(name, content string, mode os.FileMode) string {
	w.Helper()
	path := filepath.Join(w.dir, name)
	// A process that another test forks would inherit the open file for a moment, and executing the file would fail.
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	if err := os.WriteFile(path, []byte(content), mode); err != nil {
		w.Fatal(err)
	}
	return path
}

func (w *workTest) await(what string, holds func() bool) {
	w.Helper()
	testwait.Until(w.T, what, holds)
}

// awaitLines waits until a file has at least n lines, and returns them.
func (w *workTest) awaitLines(name string, n int) (lines []string) {
	w.Helper()
	w.await(fmt.Sprintf("%d lines in %s", n, name), func() bool {
		b, _ := os.ReadFile(filepath.Join(w.dir, name))
		lines = strings.Split(string(b), "\n")
		lines = lines[:len(lines)-1]
		return len(lines) >= n
	})
	return lines
}

func (w *workTest) backlog() client.Backlog {
	w.Helper()
	rows, err := w.client.Backlog(within(w.T), client.BacklogFilter{Topic: "t", Group: "g"})
	if err != nil {
		w.Fatal(err)
	}
	if len(rows) == 0 {
		return client.Backlog{}
	}
	return rows[0]
}

// attempts returns the counted attempts of a job that is not done, the newest first.
func (w *workTest) attempts(sent client.SendResult) []client.Attempt {
	w.Helper()
	history, err := w.client.ShowAttempts(within(w.T), "g", "t", sent.Queue, sent.Offset)
	if err != nil {
		w.Fatal(err)
	}
	return history.Attempts
}

// wantDead checks the last attempt of a dead job.
func (w *workTest) wantDead(sent client.SendResult, end client.AttemptEnd, says string) {
	w.Helper()
	_, history, err := admin.ShowDead(within(w.T), w.client, "g", sent.ID)
	if err != nil {
		w.Fatalf("the job that should say %q is not dead: %v", says, err)
	}
	last := history.Attempts[0]
	if last.End != end || !strings.Contains(last.Error, says) || len(last.Error) > protocol.MaxFieldBytes {
		w.Errorf("the last attempt ended as %s with %q, want %s with %q", last.End, last.Error, end, says)
	}
}

// holdLifeline is the script line that opens the lifeline for a process and all of its descendants.
const holdLifeline = "exec 9>lifeline; echo $$ >&9\n"

// lifeline is a named pipe that ends when all processes that hold it are dead. Unlike a process id, it does not
// mistake a zombie for a survivor.
type lifeline struct {
	t     *testing.T
	file  *os.File
	spare *os.File // keeps the pipe open until the script has opened it
	lines *bufio.Reader
}

func (w *workTest) lifeline() *lifeline {
	w.Helper()
	path := filepath.Join(w.dir, "lifeline")
	l := &lifeline{t: w.T}
	err := syscall.Mkfifo(path, 0o600)
	if err == nil {
		l.file, err = os.OpenFile(path, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	}
	if err == nil {
		l.spare, err = os.OpenFile(path, os.O_WRONLY, 0)
	}
	if err == nil {
		err = syscall.SetNonblock(int(l.file.Fd()), false) // macOS cannot poll a named pipe
	}
	if err != nil {
		w.Fatal(err)
	}
	l.lines = bufio.NewReader(l.file)
	w.Cleanup(func() { l.spare.Close(); go l.file.Close() })
	return l
}

func (l *lifeline) must(what string, f func() error) {
	l.t.Helper()
	done := make(chan error, 1)
	go func() { done <- f() }()
	select {
	case err := <-done:
		if err != nil {
			l.t.Fatalf("%s: %v", what, err)
		}
	case <-time.After(patience):
		l.t.Fatalf("timed out waiting for %s", what)
	}
}

// awaitStart returns the id of the next process that opens the lifeline.
func (l *lifeline) awaitStart() (pid int) {
	l.t.Helper()
	l.must("a process to start", func() error { _, err := fmt.Fscanln(l.lines, &pid); return err })
	return pid
}

func (l *lifeline) awaitEnd() {
	l.t.Helper()
	l.spare.Close()
	l.must("all processes to die", func() error { _, err := io.Copy(io.Discard, l.lines); return err })
}
