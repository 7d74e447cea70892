package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

const (
	readyPatience = 5 * time.Minute // RocketMQ takes minutes to start on a busy machine
	stopPatience  = 20 * time.Second
)

// process is a server that this program has started. It has its own process group, so that its children end with it.
type process struct {
	cmd  *exec.Cmd
	done chan struct{}
	err  error

	mu  sync.Mutex
	log bytes.Buffer // its latest output
}

// Write keeps the server's latest output for error messages.
func (p *process) Write(b []byte) (int, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.log.Len() > 64<<10 {
		p.log.Reset()
	}
	return p.log.Write(b)
}

// launch starts a server and returns when something listens at addr.
func launch(ctx context.Context, addr string, env []string, name string, args ...string) (*process, error) {
	p := &process{cmd: exec.Command(name, args...), done: make(chan struct{})}
	p.cmd.Env = append(os.Environ(), env...)
	p.cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	p.cmd.Stdout, p.cmd.Stderr = p, p
	if err := p.cmd.Start(); err != nil {
		return nil, err
	}
	go func() {
		p.err = p.cmd.Wait()
		close(p.done)
	}()
	late := time.NewTimer(readyPatience)
	defer late.Stop()
	for {
		if c, err := net.DialTimeout("tcp", addr, time.Second); err == nil {
			c.Close()
			return p, nil
		}
		select {
		case <-p.done:
			return nil, p.failed("it ended at once")
		case <-late.C:
			return nil, errors.Join(p.failed("it does not listen"), p.stop())
		case <-ctx.Done():
			return nil, errors.Join(ctx.Err(), p.stop())
		case <-time.After(20 * time.Millisecond):
		}
	}
}

func (p *process) failed(what string) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	return fmt.Errorf("%s: %s:\n%s", p.cmd.Path, what, p.log.String())
}

func (p *process) pids() []int { return []int{p.cmd.Process.Pid} }

// stop sends SIGTERM to the server's process group, and SIGKILL once the server has ended or stopPatience has passed.
func (p *process) stop() error {
	group := -p.cmd.Process.Pid
	syscall.Kill(group, syscall.SIGTERM)
	late := time.NewTimer(stopPatience)
	defer late.Stop()
	select {
	case <-p.done:
	case <-late.C:
	}
	syscall.Kill(group, syscall.SIGKILL)
	<-p.done
	return nil
}

// sleep waits for d, or returns the error of ctx if it ends first.
func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// cpuTimeOf returns the CPU time that a process has used; see clock_getcpuclockid(3).
func cpuTimeOf(pid int) (time.Duration, error) {
	var t unix.Timespec
	if err := unix.ClockGettime(int32(^pid<<3|2), &t); err != nil {
		return 0, fmt.Errorf("CPU time of process %d: %w", pid, err)
	}
	return time.Duration(t.Nano()), nil
}

func cpuTimeOfAll(pids []int) (sum time.Duration, err error) {
	for _, pid := range pids {
		used, err := cpuTimeOf(pid)
		if err != nil {
			return 0, err
		}
		sum += used
	}
	return sum, nil
}

// Servers get ports below those that the system assigns, so that no other socket takes one before its server listens.
const firstPort, portCount = 20_000, 12_000

var portsTried atomic.Int64

// freeAddr returns an unused address of the loopback interface. Each call returns a different one.
func freeAddr() (addr string, port int, err error) {
	for range 100 {
		port = firstPort + (os.Getpid()*100+int(portsTried.Add(1)))%portCount // other processes start at other ports
		var l net.Listener
		if l, err = net.Listen("tcp", fmt.Sprint("127.0.0.1:", port)); err == nil {
			return l.Addr().String(), port, l.Close()
		}
	}
	return "", 0, fmt.Errorf("no free port: %w", err)
}

// installed returns "" if program is on the PATH, and otherwise advice on installing it.
func installed(program, debianPackage string) (missing string) {
	if _, err := exec.LookPath(program); err != nil {
		return program + " is not installed (apt-get install " + debianPackage + ")"
	}
	return ""
}

// firstLine is the first line that a command prints.
func firstLine(name string, args ...string) string {
	out, _ := exec.Command(name, args...).CombinedOutput()
	line, _, _ := bytes.Cut(out, []byte("\n"))
	return string(bytes.TrimSpace(line))
}

// kill ends the server with SIGKILL, and waits until it is gone.
func (p *process) kill() error {
	if err := p.cmd.Process.Kill(); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return err
	}
	<-p.done
	return nil
}

// relaunch kills the server and starts it again. It returns the new process, or p if that fails.
func (p *process) relaunch(ctx context.Context, addr string) (*process, error) {
	if err := p.kill(); err != nil {
		return p, err
	}
	next, err := launch(ctx, addr, p.cmd.Env, p.cmd.Path, p.cmd.Args[1:]...)
	if err != nil {
		return p, err
	}
	return next, nil
}
