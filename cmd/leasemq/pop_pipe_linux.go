package main

import (
	"errors"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// hasUnread reports whether this system tells a writer how much of a pipe is unread.
const hasUnread = true

// unread returns the number of bytes in the pipe fd that have not been read yet.
func unread(fd int) (int, error) { return unix.IoctlGetInt(fd, unix.TIOCINQ) }

// closedWithin waits up to d for the last reader to close the pipe fd, and reports whether it did.
func closedWithin(fd int, d time.Duration) bool {
	polled := []unix.PollFd{{Fd: int32(fd)}} // poll reports POLLERR even if no events are requested
	limit := unix.NsecToTimespec(int64(d))
	n, err := unix.Ppoll(polled, &limit, nil)
	if errors.Is(err, unix.EINTR) {
		return false
	}
	return err != nil || n > 0 && polled[0].Revents&(unix.POLLERR|unix.POLLNVAL) != 0
}

// yield gives up the CPU, so that the pipe's reader can run.
func yield() { unix.Syscall(unix.SYS_SCHED_YIELD, 0, 0, 0) }

// pipeOf returns the file descriptor of w if w is a pipe.
func pipeOf(w any) (fd int, ok bool) {
	file, isFile := w.(*os.File)
	if !isFile {
		return 0, false
	}
	info, err := file.Stat()
	if err != nil || info.Mode()&os.ModeNamedPipe == 0 {
		return 0, false
	}
	raw, err := file.SyscallConn()
	if err != nil || raw.Control(func(n uintptr) { fd = int(n) }) != nil {
		return 0, false
	}
	_, err = unread(fd)
	return fd, err == nil
}
