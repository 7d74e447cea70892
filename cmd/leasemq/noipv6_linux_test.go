package main

import (
	"runtime"
	"strings"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/leasemq/leasemq/bench"
)

// withoutIPv6 makes the system refuse IPv6 to this thread and to what it starts, and takes all networks away from
// them but a loopback of their own.
func withoutIPv6() error {
	if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
		return err
	}
	// Offsets are those of struct seccomp_data: the number of the call, and the lower half of its first argument.
	const number, argument = 0, 16
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, K: number},
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: unix.SYS_SOCKET, Jf: 3},
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, K: argument},
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: unix.AF_INET6, Jf: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ERRNO | uint32(unix.EAFNOSUPPORT)},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ALLOW},
	}
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return err
	}
	if _, _, errno := unix.RawSyscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, 0, uintptr(unsafe.Pointer(&program))); errno != 0 {
		return errno
	}
	return nil
}

// An address without a host is that of IPv4 where there is no IPv6.
//
// The test is not parallel: it ends a thread, which kills the brokers that other tests have started from that thread.
func TestListenWithoutIPv6(t *testing.T) {
	type started struct {
		b            *bench.Child
		refused, err error
	}
	result, end := make(chan started), make(chan struct{})
	defer close(end)
	dir := t.TempDir()
	go func() {
		runtime.LockOSThread() // for ever: nobody else can use this thread
		s := started{refused: withoutIPv6()}
		if s.refused == nil {
			s.b, s.err = tryBroker(t, bench.ChildOptions{Dir: dir, Listen: ":0", Args: []string{"--listen-anywhere"}})
		}
		result <- s
		<-end // the broker ends with the thread that has started it
	}()
	s := <-result
	switch {
	case s.refused != nil:
		t.Skipf("IPv6 cannot be taken away here: %v", s.refused)
	case s.err != nil:
		t.Fatal(s.err)
	}
	if !strings.HasPrefix(s.b.Addr, "0.0.0.0:") {
		t.Errorf("it listens on %s", s.b.Addr)
	}
	if err := s.b.Stop(patience); err != nil {
		t.Error(err)
	}
}
