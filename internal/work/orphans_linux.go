package work

import (
	"context"
	"os"
	"os/signal"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// reapOrphans waits for the processes that this process inherits as process 1 of a container, until ctx ends. It leaves
// its own children alone, because their exit status decides the outcome of a job.
func (c *children) reapOrphans(ctx context.Context) {
	exited := make(chan os.Signal, 1)
	signal.Notify(exited, syscall.SIGCHLD)
	defer signal.Stop(exited)
	for ctx.Err() == nil {
		switch pid := peekZombie(); {
		case pid == 0:
			select {
			case <-exited:
			case <-ctx.Done():
			}
		case c.has(pid): // it hides other zombies until its goroutine has waited for it
			sleep(ctx, time.Millisecond)
		default:
			c.starting.Lock()
			if !c.has(pid) {
				syscall.Wait4(pid, nil, syscall.WNOHANG, nil)
			}
			c.starting.Unlock()
		}
	}
}

// peekZombie returns the id of a child that has exited, or 0. The child remains to be waited for.
func peekZombie() int {
	// The start of siginfo_t for SIGCHLD. unix.Siginfo does not export the process id.
	type childInfo struct {
		_   [3]int32
		_   [0]uintptr // the union is aligned like a pointer
		pid int32
	}
	var info unix.Siginfo
	if unix.Waitid(unix.P_ALL, 0, &info, unix.WEXITED|unix.WNOHANG|unix.WNOWAIT, nil) != nil {
		return 0
	}
	return int((*childInfo)(unsafe.Pointer(&info)).pid)
}
