package cluster

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/leasemq/leasemq/internal/cluster/peer"
)

// shortenRetransmissions lowers TCP's retransmission timeout from 200 ms to 20 ms, the least that every tick rate of the
// kernel allows. Linux before 6.15 refuses the option, and the test then takes three seconds.
func shortenRetransmissions(_, _ string, socket syscall.RawConn) error {
	const tcpRTOMinUs = 45 // TCP_RTO_MIN_US
	return socket.Control(func(fd uintptr) { _ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, tcpRTOMinUs, 20_000) })
}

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
	dialed, err := (&net.Dialer{Control: shortenRetransmissions}).DialTCP(
		t.Context(), "tcp", netip.AddrPort{}, listener.Addr().(*net.TCPAddr).AddrPort())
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
		err = unix.SetsockoptSockFprog(int(fd), unix.SOL_SOCKET, unix.SO_ATTACH_FILTER,
			&unix.SockFprog{Len: uint16(len(dropLarge)), Filter: &dropLarge[0]})
	}))
	if errors.Is(err, unix.EPERM) {
		t.Skip("this user may not attach a packet filter to a TCP socket")
	}
	check(err)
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
