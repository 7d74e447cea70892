package work

import (
	"bufio"
	"cmp"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"math"
	"math/rand/v2"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"
)

const socketDirPrefix = "leasemq-work-"

// guardName is the guard's name in the list of processes. It lacks the program's name, because "pkill leasemq" would
// otherwise signal the guard, and look like a broadcast.
const guardName = "work-guard"

// guard is a process that kills the process groups of all children when this process dies. Linux's parent-death signal
// is not enough: it reaches a shell script, but not the encoder that the script has started.
//
// The guard reads these lines from a pipe, whose end kills the remaining groups:
//
//	add GROUP            the process group exists
//	remove GROUP         the process group is gone
//	deadline GROUP NANOS kill the group after this time, unless a later line replaces the time; 0 means never
//	sockets PREFIX       remove the sockets with this prefix in the end
//	sync                 report the signals that have arrived (broadcast.go)
//	graceful             every child has been added and removed
//
// A child is added only after it has started, so every child also has guardEnv, by which the guard finds it on Linux.
type guard struct {
	cmd          *exec.Cmd
	input        io.WriteCloser
	output       io.Reader
	will         *willHolder
	socketPrefix string
	logger       *slog.Logger
	warned       sync.Once
}

func startGuard(command []string, logger *slog.Logger) (*guard, error) {
	g := &guard{cmd: exec.Command(command[0], command[1:]...), logger: logger}
	g.cmd.Args[0] = guardName
	g.cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // signals to this process's group must not reach it
	// The guard of an outer "leasemq work" must not kill this one before it has killed its own groups.
	g.cmd.Env = slices.DeleteFunc(os.Environ(), func(v string) bool { return strings.HasPrefix(v, workEnvPrefix) })
	var err error
	if g.will, err = newWillHolder(); err != nil {
		return nil, fmt.Errorf("cannot start the guard process: %w", err)
	}
	g.cmd.ExtraFiles = []*os.File{g.will.inherited}
	if g.input, err = g.cmd.StdinPipe(); err == nil {
		g.output, err = g.cmd.StdoutPipe()
	}
	if err == nil {
		err = g.cmd.Start()
	}
	if err != nil {
		g.will.close()
		return nil, fmt.Errorf("cannot start the guard process: %w", err)
	}
	g.socketPrefix = fmt.Sprintf("%s%08x-", socketDirPrefix, rand.Uint32())
	g.send("sockets", g.socketPrefix)
	return g, nil
}

// guardEnv returns the environment entry that marks the processes that a guard must kill.
func guardEnv(guardPid int) string { return workEnvPrefix + "GUARD=" + strconv.Itoa(guardPid) }

func (g *guard) add(group int)    { g.send("add", group) }
func (g *guard) remove(group int) { g.send("remove", group) }

// killAfter replaces the time after which the guard kills a group. 0 means never.
func (g *guard) killAfter(group int, d time.Duration) { g.send("deadline", group, int64(d)) }

func (g *guard) send(words ...any) {
	if _, err := fmt.Fprintln(g.input, words...); err != nil && !errors.Is(err, os.ErrClosed) {
		g.warned.Do(func() {
			g.logger.Warn("the guard process has exited: if this process is killed, its children may survive", "error", err)
		})
	}
}

func (g *guard) close() {
	io.WriteString(g.input, "graceful\n")
	g.input.Close()
	g.cmd.Wait()
	g.will.close()
}

// maxExitWait is how long the guard holds back the will while killed handlers still have their locks and ports. The
// kernel releases those only after a process's memory, which takes seconds for a large model. The limit is for a
// handler that cannot exit, for example because it waits for a disk.
const maxExitWait = 5 * time.Second

// RunGuard is the main function of the guard process. It returns when input has ended and the groups are killed.
func RunGuard(input io.Reader, output io.Writer) {
	signal.Ignore(syscall.SIGPIPE) // a dead worker does not read output
	setProcessName(guardName)
	syncs := make(chan struct{}, 1) // the worker sends one sync line at a time
	defer close(syncs)
	go reportSignals(output, syncs)
	groups := map[int]*time.Timer{} // each timer kills its group
	graceful, socketPrefix := false, ""
	for lines := bufio.NewScanner(input); lines.Scan(); {
		var verb, object string
		var delay time.Duration
		fmt.Sscan(lines.Text(), &verb, &object, &delay)
		group, _ := strconv.Atoi(object)
		switch timer := groups[group]; {
		case verb == "add" && group > 1: // kill(2) takes 0 and -1 to mean many groups
			groups[group] = time.AfterFunc(math.MaxInt64, func() { syscall.Kill(-group, syscall.SIGKILL) })
		case verb == "remove" && timer != nil:
			timer.Stop()
			delete(groups, group)
		case verb == "deadline" && timer != nil:
			timer.Reset(cmp.Or(delay, math.MaxInt64))
		case verb == "sockets":
			socketPrefix = object
		case verb == "sync":
			syncs <- struct{}{}
		case verb == "graceful":
			graceful = true
		}
	}
	for group := range groups {
		syscall.Kill(-group, syscall.SIGKILL)
	}
	if graceful {
		return
	}
	unlisted := groupsWithEnv(guardEnv(os.Getpid()))
	for _, group := range unlisted {
		syscall.Kill(-group, syscall.SIGKILL)
	}
	awaitExit(slices.AppendSeq(unlisted, maps.Keys(groups)), maxExitWait)
	if strings.HasPrefix(socketPrefix, socketDirPrefix) {
		removeSockets(socketPrefix)
	}
}
