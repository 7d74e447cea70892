//go:build unix

package client

import (
	"net"
	"syscall"
)

// hasUnreadBytes reports whether a read from the socket would return data. It does not wait.
func hasUnreadBytes(socket net.Conn) bool {
	withDescriptor, ok := socket.(syscall.Conn)
	if !ok {
		return false
	}
	raw, err := withDescriptor.SyscallConn()
	if err != nil {
		return false
	}
	var n int
	_ = raw.Control(func(fd uintptr) { // it fails only if the socket is closed
		n, _, _ = syscall.Recvfrom(int(fd), make([]byte, 1), syscall.MSG_PEEK) // Go's sockets never block
	})
	return n > 0
}
