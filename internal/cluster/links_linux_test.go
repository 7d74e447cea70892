package cluster

import (
	"context"
	"errors"
	"net"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/leasemq/leasemq/internal/cluster/peer"
)

// The test takes three seconds, because the kernel's timers cannot be injected. It uses almost no CPU time.
func TestLinkIsClosedIfOnlyItsLargePacketsAreLost(t *testing.T) {
	t.Parallel()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	listener, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	check(err)
	defer listener.Close()
	dialed, err := net.DialTCP("tcp", nil, listener.Addr().(*net.TCPAddr))
	check(err)
	defer dialed.Close()
	accepted, err := listener.AcceptTCP()
	check(err)
	defer accepted.Close()

	dropLarge := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_LEN},
		{Code: unix.BPF_JMP | unix.BPF_JGT | unix.BPF_K, K: 1400, Jf: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: 0},
		{Code: unix.BPF_RET | unix.BPF_K, K: 1400},
	}
	raw, err := accepted.SyscallConn()
	check(err)
	check(raw.Control(func(fd uintptr) {
		check(unix.SetsockoptSockFprog(int(fd), unix.SOL_SOCKET, unix.SO_ATTACH_FILTER,
			&unix.SockFprog{Len: uint16(len(dropLarge)), Filter: &dropLarge[0]}))
	}))
	_, err = dialed.Write(make([]byte, 2000))
	check(err)
	go func() {
		for pinger := (&peer.Conn{Stream: accepted}); pinger.Send() == nil; {
			time.Sleep(pingEvery / 10)
		}
	}()

	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if err := awaitLoss(ctx, &peer.Conn{Stream: dialed}); !errors.Is(err, errPacketsLost) {
		t.Errorf("the link ends with: %v", err)
	}
}
