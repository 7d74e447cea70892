package main

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
)

// process is a run of leasemq. Unlike a bench.Child, it can be killed while it starts, and without waiting for its end.
type process struct {
	cmd       *exec.Cmd
	listening chan struct{} // closed when a broker accepts clients
	done      chan struct{} // closed when the process has ended

	mu        sync.Mutex
	log       io.Writer
	text      bytes.Buffer
	announced bool
}

// start runs leasemq with only the given environment, and copies its output to log. The next cut kills the process.
func (m *machine) start(log io.Writer, env []string, args ...string) (*process, error) {
	p := &process{
		cmd: exec.Command(filepath.Join(m.dir, "leasemq"), args...), log: log,
		listening: make(chan struct{}), done: make(chan struct{}),
	}
	p.cmd.Env = append([]string{"LEASEMQ_CONFIG=" + os.DevNull}, env...)
	p.cmd.Dir, p.cmd.Stdout, p.cmd.Stderr = m.dir, p, p
	p.cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Setpgid: true}
	fmt.Fprintln(log, "$", p)
	if err := p.cmd.Start(); err != nil {
		return nil, err
	}
	go func() {
		defer close(p.done)
		_ = p.cmd.Wait() // exitCode has the result
	}()
	m.processes = append(m.processes, p)
	return p, nil
}

// Write receives the output of the process.
func (p *process) Write(b []byte) (int, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.text.Write(b)
	if !p.announced && bytes.Contains(p.text.Bytes(), []byte("listening on ")) {
		p.announced = true
		close(p.listening)
	}
	return p.log.Write(b)
}

func (p *process) output() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.text.String()
}

func (p *process) String() string { return "leasemq " + strings.Join(p.cmd.Args[1:], " ") }

// signal sends a signal, unless the process has ended.
func (p *process) signal(s syscall.Signal) { _ = p.cmd.Process.Signal(s) }

// exitCode waits for the process, and returns its exit code or -1 if a signal ended it.
func (p *process) exitCode() int {
	<-p.done
	return p.cmd.ProcessState.ExitCode()
}

// endError describes the end of the process, with its last lines.
func (p *process) endError() error {
	<-p.done
	lines := strings.Split(strings.TrimSpace(p.output()), "\n")
	return fmt.Errorf("%v ended with %v:\n%s", p, p.cmd.ProcessState, strings.Join(lines[max(0, len(lines)-12):], "\n"))
}
