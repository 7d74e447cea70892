package peer

import (
	"syscall"

	"golang.org/x/sys/unix"
)

// Retransmissions returns how often TCP has repeated the oldest unacknowledged packet, or 0 if that is unknown. A node
// that merely does not read causes none.
func (c *Conn) Retransmissions() (n int) {
	stream := c.Stream
	if e, ok := stream.(encrypted); ok {
		stream = e.socket
	}
	socket, ok := stream.(syscall.Conn)
	if !ok {
		return 0
	}
	if raw, err := socket.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { // it fails only if the connection is closed
			if info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
				n = int(info.Retransmits)
			}
		})
	}
	return n
}
