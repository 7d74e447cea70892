package locator

import (
	"net"
	"time"

	"golang.org/x/sys/unix"
)

// kernelRoundTrip returns the round trip that TCP has measured on a connection, or 0 if it is unknown.
func kernelRoundTrip(nc net.Conn) (roundTrip time.Duration) {
	socket, ok := nc.(*net.TCPConn)
	if !ok {
		return 0
	}
	if raw, err := socket.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { // it fails only if the socket is closed
			if info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
				roundTrip = time.Duration(info.Rtt) * time.Microsecond
			}
		})
	}
	return roundTrip
}
