package slow

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"slices"

	"golang.org/x/sys/unix"
)

// Machine starts programs under a Setting.
//
// A namespace, a seccomp filter and a cgroup of version 1 each belong to a thread, and its children inherit them. A
// Machine is one thread that has all three. The rest of the calling process is not affected.
type Machine struct {
	Measured Measured
	// FlushCount is the path of a file that holds the number of flushes so far, as 8 bytes in little-endian order. It
	// is empty without a flush delay.
	FlushCount string

	calls    chan func()
	cleanups []func() error
}

// Open sets up a Machine whose disk is that of dir, and measures it. The caller must close it.
func Open(s Setting, dir string) (*Machine, error) {
	if err := s.Check(); err != nil {
		return nil, err
	}
	m := &Machine{calls: make(chan func())}
	goOnOwnThread(func() {
		for call := range m.calls {
			call()
		}
	})
	if err := m.onThread(func() error { return m.setUp(s, dir) }); err != nil {
		return nil, errors.Join(err, m.Close())
	}
	return m, nil
}

func (m *Machine) setUp(s Setting, dir string) (err error) {
	if err := isolateNetwork(); err != nil {
		return fmt.Errorf("cannot create a network namespace, which needs root and the program ip: %w", err)
	}
	if s.NetworkDelay > 0 {
		if err := m.delayPackets(s.NetworkDelay / 2); err != nil {
			return fmt.Errorf("--network-delay needs a kernel with TUN devices and policy routing: %w", err)
		}
	}
	if s.FlushDelay > 0 {
		if err := m.delayFlushes(s.FlushDelay); err != nil {
			return fmt.Errorf("--flush-delay needs the seccomp notifications of Linux 5.19: %w", err)
		}
	}
	if s.DiskMBps > 0 {
		if err := m.limitDisk(dir, s.DiskMBps); err != nil {
			return fmt.Errorf("--disk-rate needs a block device, and the blkio controller of cgroups version 1: %w", err)
		}
	}
	m.Measured, err = measure(s, dir)
	return err
}

// Start starts c on the Machine. If c has a Pdeathsig, Close sends it.
func (m *Machine) Start(c *exec.Cmd) error { return m.onThread(c.Start) }

// Close removes all that Open has created. The programs must have ended, or be about to end.
func (m *Machine) Close() (err error) {
	close(m.calls)
	for _, cleanup := range slices.Backward(m.cleanups) {
		err = errors.Join(err, cleanup())
	}
	return err
}

func (m *Machine) onThread(f func() error) error {
	result := make(chan error)
	m.calls <- func() { result <- f() }
	return <-result
}

// goOnOwnThread runs f on a thread that ends with it, so that f may change the thread for good.
func goOnOwnThread(f func()) {
	started := make(chan struct{})
	go func() {
		runtime.LockOSThread()
		if unix.Gettid() == os.Getpid() { // the main thread never ends, so occupy it while f finds another one
			goOnOwnThread(f)
			runtime.UnlockOSThread()
			close(started)
			return
		}
		close(started)
		f()
	}()
	<-started
}
