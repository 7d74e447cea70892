//go:build unix

package main

import (
	"bytes"
	"os"
	"os/exec"
	"reflect"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/creack/pty"
	"golang.org/x/term"

	"github.com/leasemq/leasemq/bench"
	"github.com/leasemq/leasemq/internal/testing/testdir"
)

// screen is a terminal in which a command runs.
type screen struct {
	t         *testing.T
	terminal  *os.File // what somebody would see and type
	line      *os.File // the side of the command
	command   *exec.Cmd
	before    *term.State
	ended     chan error
	mu        sync.Mutex
	written   bytes.Buffer
	readToEnd chan struct{}
}

// open starts top in a terminal of 80 x 24, and waits until it shows a group.
func open(t *testing.T, b *bench.Child, group string, env ...string) *screen {
	t.Helper()
	terminal, line, err := pty.Open()
	if err != nil {
		t.Skipf("there are no pseudo terminals here: %v", err)
	}
	s := &screen{t: t, terminal: terminal, line: line, ended: make(chan error, 1), readToEnd: make(chan struct{})}
	t.Cleanup(func() { line.Close(); terminal.Close() })
	if err := pty.Setsize(terminal, &pty.Winsize{Cols: 80, Rows: 24}); err != nil {
		t.Fatal(err)
	}
	if s.before, err = term.GetState(int(line.Fd())); err != nil {
		t.Fatal(err)
	}
	s.command = exec.Command(os.Args[0], "top", "--addr", b.Addr)
	s.command.Env = append(os.Environ(), "TERM=xterm-256color")
	s.command.Env = append(s.command.Env, env...)
	s.command.Stdin, s.command.Stdout, s.command.Stderr = line, line, line
	s.command.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true}
	if err := s.command.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.command.Process.Kill() })
	go func() { s.ended <- s.command.Wait() }()
	go func() {
		defer close(s.readToEnd)
		for buffer := make([]byte, 4096); ; {
			n, err := terminal.Read(buffer)
			s.mu.Lock()
			s.written.Write(buffer[:n])
			s.mu.Unlock()
			if err != nil {
				return
			}
		}
	}()
	s.await(group)
	return s
}

func (s *screen) text() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.written.String()
}

func (s *screen) await(text string) {
	s.t.Helper()
	awaitText(s.t, text, s.text)
}

// wantEnd waits until the command has ended, with the terminal as it was.
func (s *screen) wantEnd(code int) {
	s.t.Helper()
	select {
	case <-s.ended:
	case <-time.After(patience):
		s.t.Fatalf("it has not ended: %q", s.text())
	}
	if got := s.command.ProcessState.ExitCode(); got != code {
		s.t.Errorf("exit code %d, not %d: %q", got, code, s.text())
	}
	after, err := term.GetState(int(s.line.Fd()))
	if err != nil || !reflect.DeepEqual(after, s.before) {
		s.t.Errorf("the terminal was %+v and is %+v, %v", s.before, after, err)
	}
	s.await("\x1b[?1049l") // the screen of before
	if text := s.text(); strings.LastIndex(text, "\x1b[?25h") < strings.LastIndex(text, "\x1b[?25l") {
		s.t.Errorf("the cursor is hidden: %q", text)
	}
}

// TestTopLeavesTheTerminalAsItWas, whatever ends it.
func TestTopLeavesTheTerminalAsItWas(t *testing.T) {
	t.Parallel()
	b := startBroker(t, testdir.New(t), "")
	at(t, b, "", "topic", "create", "orders")
	at(t, b, "", "pop", "--topic", "orders", "--group", "billing")
	at(t, b, "", "pop", "--topic", "orders", "--group", "mail", "--create")
	at(t, b, "x\n", "send", "--topic", "orders") // which nobody takes: a group without consumers is yellow
	for name, x := range map[string]struct {
		end  func(s *screen)
		code int
	}{
		"q":       {func(s *screen) { s.terminal.WriteString("q") }, exitOK},
		"ctrl-c":  {func(s *screen) { s.terminal.WriteString("\x03") }, exitOK},
		"SIGTERM": {func(s *screen) { s.command.Process.Signal(syscall.SIGTERM) }, exitError},
		"SIGHUP":  {func(s *screen) { s.command.Process.Signal(syscall.SIGHUP) }, exitError},
	} {
		t.Run(name, func(t *testing.T) {
			s := open(t, b, "billing")
			if raw, err := term.GetState(int(s.line.Fd())); err != nil || reflect.DeepEqual(raw, s.before) {
				t.Errorf("keys would wait for the end of their line: %v", err)
			}
			x.end(s)
			s.wantEnd(x.code)
		})
	}
	for _, env := range []string{"NO_COLOR=", "NO_COLOR=1"} {
		t.Run(env, func(t *testing.T) {
			s := open(t, b, "mail", env)
			s.await("q quit")
			s.terminal.WriteString("q")
			s.wantEnd(exitOK)
			if yellow := regexp.MustCompile(`\x1b\[[0-9;]*33m`).MatchString(s.text()); yellow != (env == "NO_COLOR=") {
				t.Errorf("colours %t: %q", yellow, s.text())
			}
		})
	}
	t.Run("broker is gone", func(t *testing.T) {
		s := open(t, b, "billing")
		if err := b.Kill(); err != nil {
			t.Fatal(err)
		}
		s.await("NO ANSWER")
		s.await("refused")
		s.terminal.WriteString("q")
		s.wantEnd(exitOK)
	})
}
