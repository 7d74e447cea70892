package work

import (
	"context"
	"os"
	"os/exec"
	"os/signal"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"
)

// children is the set of child processes that have started and have not been waited for.
type children struct {
	// starting is held for reading while a child starts. Holding it for writing therefore makes pids complete.
	starting sync.RWMutex
	pids     sync.Map
}

func (c *children) start(cmd *exec.Cmd) error {
	c.starting.RLock()
	defer c.starting.RUnlock()
	err := cmd.Start()
	if err == nil {
		c.pids.Store(cmd.Process.Pid, true)
	}
	return err
}

func (c *children) wait(cmd *exec.Cmd) {
	cmd.Wait()
	c.pids.Delete(cmd.Process.Pid)
}

func (c *children) has(pid int) bool {
	_, ok := c.pids.Load(pid)
	return ok
}

func (c *children) signalGroups(s syscall.Signal) {
	for pid := range c.pids.Range {
		syscall.Kill(-pid.(int), s)
	}
}

// followSuspension makes Ctrl-Z suspend the children with this process, until ctx ends. The terminal does not signal
// them, because they have process groups of their own.
func (c *children) followSuspension(ctx context.Context) {
	// The kernel ignores Ctrl-Z for a process that no shell could resume.
	session, _ := unix.Getsid(0)
	if os.Getpid() == 1 || session == syscall.Getpgrp() || signal.Ignored(syscall.SIGTSTP) {
		return
	}
	suspend := make(chan os.Signal, 1)
	signal.Notify(suspend, syscall.SIGTSTP)
	go func() {
		defer signal.Stop(suspend)
		for {
			select {
			case <-suspend:
				c.suspend()
			case <-ctx.Done():
				return
			}
		}
	}()
}

// suspend stops the children and this process, and continues the children when this process is continued.
func (c *children) suspend() {
	c.starting.Lock()
	defer c.starting.Unlock()
	resumed := make(chan os.Signal, 1)
	signal.Notify(resumed, syscall.SIGCONT)
	defer signal.Stop(resumed)
	c.signalGroups(syscall.SIGSTOP)
	syscall.Kill(os.Getpid(), syscall.SIGSTOP)
	<-resumed
	c.signalGroups(syscall.SIGCONT)
}
