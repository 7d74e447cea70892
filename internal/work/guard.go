package work

import (
	"bufio"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
)

// guard is a process that kills the process groups of all children when this process dies. Linux's parent-death signal
// is not enough: it reaches a shell script, but not the encoder that the script has started.
//
// The guard reads lines from a pipe. "+N" adds process group N, "-N" removes it, and the end of the pipe kills the rest.
// A child is added only after it has started, so every child also has guardEnv, by which the guard finds it on Linux.
// The line "0" turns that search off at a graceful shutdown, when every child has been added.
type guard struct {
	cmd    *exec.Cmd
	input  io.WriteCloser
	logger *slog.Logger
	warned sync.Once
}

func startGuard(command []string, logger *slog.Logger) (*guard, error) {
	g := &guard{cmd: exec.Command(command[0], command[1:]...), logger: logger}
	g.cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // signals to this process's group must not reach it
	// The guard of an outer "leasemq work" must not kill this one before it has killed its own groups.
	g.cmd.Env = slices.DeleteFunc(os.Environ(), func(v string) bool { return strings.HasPrefix(v, workEnvPrefix) })
	var err error
	if g.input, err = g.cmd.StdinPipe(); err == nil {
		err = g.cmd.Start()
	}
	if err != nil {
		return nil, fmt.Errorf("cannot start the guard process: %w", err)
	}
	return g, nil
}

// guardEnv returns the environment entry that marks the processes that a guard must kill.
func guardEnv(guardPid int) string { return workEnvPrefix + "GUARD=" + strconv.Itoa(guardPid) }

func (g *guard) add(group int)    { g.send(group) }
func (g *guard) remove(group int) { g.send(-group) }

func (g *guard) send(n int) {
	if _, err := fmt.Fprintf(g.input, "%+d\n", n); err != nil {
		g.warned.Do(func() {
			g.logger.Warn("the guard process has exited: if this process is killed, its children may survive", "error", err)
		})
	}
}

func (g *guard) close() {
	io.WriteString(g.input, "0\n")
	g.input.Close()
	g.cmd.Wait()
}

// RunGuard is the main function of the guard process. It returns when input has ended and the groups are killed.
func RunGuard(input io.Reader) {
	signal.Ignore(syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP)
	groups, graceful := map[int]bool{}, false
	for lines := bufio.NewScanner(input); lines.Scan(); {
		n, _ := strconv.Atoi(lines.Text())
		graceful = lines.Text() == "0"
		if n > 1 { // kill(2) takes 0 and -1 to mean many groups
			groups[n] = true
		} else {
			delete(groups, -n)
		}
	}
	for group := range groups {
		syscall.Kill(-group, syscall.SIGKILL)
	}
	if graceful {
		return
	}
	for _, group := range groupsWithEnv(guardEnv(os.Getpid())) {
		syscall.Kill(-group, syscall.SIGKILL)
	}
}
