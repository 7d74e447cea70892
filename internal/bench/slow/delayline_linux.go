package slow

import (
	"errors"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// delayLine holds each item that arrives at a descriptor for the same time.
//
// It runs on a real-time thread that waits in the kernel. Go's timers can be a millisecond late, and an ordinary thread
// would wait for a CPU whenever the measured programs are busy.
type delayLine[T any] struct {
	source  *os.File
	delay   time.Duration
	receive func() (item T, ok bool, err error) // is called when source is readable
	release func(T) error
}

// start runs the line until m is closed. The line closes its source when it ends, so that after a failure no program
// waits for it.
func (l delayLine[T]) start(m *Machine) error {
	stopped, stop, err := os.Pipe()
	if err != nil {
		return errors.Join(err, l.source.Close())
	}
	started, ended := make(chan error), make(chan error, 1)
	goOnOwnThread(func() {
		err := unix.SchedSetAttr(0, &unix.SchedAttr{Policy: unix.SCHED_FIFO, Priority: 1}, 0)
		started <- err
		if err == nil {
			err = l.run(stopped)
		}
		ended <- errors.Join(err, l.source.Close(), stopped.Close())
	})
	if err := <-started; err != nil {
		return errors.Join(fmt.Errorf("real-time scheduling is not permitted: %w", err), stop.Close())
	}
	m.cleanups = append(m.cleanups, func() error { return errors.Join(stop.Close(), <-ended) })
	return nil
}

func (l delayLine[T]) run(stopped *os.File) error {
	type held struct {
		item T
		due  time.Time
	}
	var queue []held
	fds := []unix.PollFd{{Fd: int32(l.source.Fd()), Events: unix.POLLIN}, {Fd: int32(stopped.Fd()), Events: unix.POLLIN}}
	for {
		for ; len(queue) > 0 && time.Until(queue[0].due) <= 0; queue = queue[1:] {
			if err := l.release(queue[0].item); err != nil {
				return err
			}
		}
		var timeout *unix.Timespec
		if len(queue) > 0 {
			timeout = new(unix.NsecToTimespec(max(0, time.Until(queue[0].due).Nanoseconds())))
		}
		switch _, err := unix.Ppoll(fds, timeout, nil); {
		case err == unix.EINTR:
		case err != nil:
			return os.NewSyscallError("ppoll", err)
		case fds[1].Revents != 0, fds[0].Revents&^unix.POLLIN != 0: // the Machine is closed, or its thread has ended
			return nil
		case fds[0].Revents != 0:
			item, ok, err := l.receive()
			if err != nil {
				return err
			}
			if ok {
				queue = append(queue, held{item, time.Now().Add(l.delay)})
			}
		}
	}
}
