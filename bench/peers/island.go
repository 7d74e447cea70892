package main

import (
	"context"
	"fmt"
	"net"
	"runtime"

	"golang.org/x/sys/unix"
)

// island is a network namespace with only a loopback interface, for a server whose listen address cannot be configured.
// One locked thread keeps it alive. Its methods may be called from any goroutine until close.
type island struct{ calls chan func() }

// newIsland creates a network namespace, which requires root. On a slow.Machine, the island is the machine's own
// namespace, because a new one would lack the delay.
func newIsland() (*island, error) {
	i := &island{make(chan func())}
	made := make(chan error)
	go func() {
		runtime.LockOSThread() // never unlocked, so that the thread ends with this goroutine
		if !isOnSlowMachine() {
			if err := enterNewNamespace(); err != nil {
				made <- err
				return
			}
		}
		made <- nil
		for call := range i.calls {
			call()
		}
	}()
	return i, <-made
}

func enterNewNamespace() error {
	if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
		return fmt.Errorf("a network of its own: %w", err)
	}
	s, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM, 0)
	if err != nil {
		return fmt.Errorf("loopback interface: %w", err)
	}
	defer unix.Close(s)
	lo, err := unix.NewIfreq("lo")
	if err != nil {
		return err
	}
	lo.SetUint16(unix.IFF_UP)
	if err := unix.IoctlIfreq(s, unix.SIOCSIFFLAGS, lo); err != nil {
		return fmt.Errorf("loopback interface: %w", err)
	}
	return nil
}

// in calls f on the namespace's thread, so that the sockets and processes that f creates are in the namespace.
func (i *island) in(f func()) {
	done := make(chan struct{})
	i.calls <- func() {
		defer close(done)
		f()
	}
	<-done
}

// dial connects to addr inside the namespace. addr must be an IP address, because another thread would resolve a name.
func (i *island) dial(ctx context.Context, addr string) (c net.Conn, err error) {
	i.in(func() { c, err = new(net.Dialer).DialContext(ctx, "tcp", addr) })
	return c, err
}

func (i *island) close() { close(i.calls) }
