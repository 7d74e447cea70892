package netserver

import "golang.org/x/sys/unix"

// unackedBytes returns the bytes that the socket has accepted and the other side has not acknowledged, or 0 on an
// error.
func unackedBytes(fd int) int {
	n, err := unix.IoctlGetInt(fd, unix.TIOCOUTQ)
	if err != nil {
		return 0
	}
	return n
}

// limitUnsent limits the bytes that a socket accepts beyond what it can send at once. That memory is outside the
// budget, and counts toward a limit that all sockets of the machine share. If clients that do not read exhaust that
// limit, the kernel drops incoming data. Data in flight to a client that reads is not limited.
func limitUnsent(fd, bytes int) {
	// On an error, the socket keeps the kernel's own limits, as on systems without this option.
	_ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT, bytes)
}
