package cork

import (
	"cmp"
	"fmt"
	"sync"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Supported reports whether the kernel has what a Conn needs. TCP has respected MSG_EOR since Linux 4.7.
var Supported = sync.OnceValue(func() bool {
	var system unix.Utsname
	var major, minor int
	if unix.Uname(&system) == nil {
		fmt.Sscanf(unix.ByteSliceToString(system.Release[:]), "%d.%d", &major, &minor)
	}
	return major > 4 || major == 4 && minor >= 7
})

func (c *Conn) control(do func(fd int) error) error {
	raw, err := c.SyscallConn()
	if err != nil {
		return err
	}
	closed := raw.Control(func(fd uintptr) { err = do(int(fd)) })
	return cmp.Or(closed, err)
}

// ackTimeoutMs ends a connection that the network has dropped silently, which would otherwise take 15 minutes.
const ackTimeoutMs = 30_000

func (c *Conn) cork() error {
	return c.control(func(fd int) error {
		if err := unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, ackTimeoutMs); err != nil {
			return err
		}
		return unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_CORK, 1)
	})
}

func (c *Conn) unsentBytes() (int, error) { return c.queuedBytes(unix.SIOCOUTQNSD) }

// unacknowledgedBytes includes the unsent bytes.
func (c *Conn) unacknowledgedBytes() (int, error) { return c.queuedBytes(unix.SIOCOUTQ) }

func (c *Conn) queuedBytes(request uint) (int, error) {
	var n uint32
	err := c.control(func(fd int) (err error) {
		n, err = unix.IoctlGetUint32(fd, request)
		return err
	})
	return int(n), err
}

// writeTwoSegments waits for room, writes first, ends the segment, and writes second. It returns how much of second it has
// written. A full socket would accept first, which joins the segment before it, and refuse second.
func (c *Conn) writeTwoSegments(first, second []byte) (int, error) {
	var written [2]int
	raw, err := c.SyscallConn()
	if err != nil {
		return 0, err
	}
	err = raw.Write(func(fd uintptr) (done bool) {
		if isFull(int(fd)) {
			return false
		}
		written = sendBoth(int(fd), first, second)
		return true
	})
	if err != nil {
		return 0, err
	}
	// A rest is left if the socket is broken, if the kernel is out of memory, or if a sandbox forbids sendmmsg.
	if rest := first[written[0]:]; len(rest) > 0 {
		if _, err := c.writeEndOfSegment(rest); err != nil {
			return 0, err
		}
	}
	if rest := second[written[1]:]; len(rest) > 0 {
		n, err := c.TCPConn.Write(rest)
		return written[1] + n, err
	}
	return len(second), nil
}

// isFull reports whether less than a third of the socket's buffer is free. If so, the kernel signals when there is room.
func isFull(fd int) bool {
	for {
		ready, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLOUT}}, 0)
		if err != unix.EINTR {
			return err == nil && ready == 0
		}
	}
}

// mmsghdr is the struct of that name in sendmmsg(2), which package unix does not wrap.
type mmsghdr struct {
	header    unix.Msghdr
	sentBytes uint32
}

// sendBoth is one attempt of writeTwoSegments in one system call. It returns how much of each slice it has written.
func sendBoth(fd int, first, second []byte) (written [2]int) {
	var parts [2]unix.Iovec
	var messages [2]mmsghdr
	for i, b := range [][]byte{first, second} {
		parts[i].Base = unsafe.SliceData(b)
		parts[i].SetLen(len(b))
		messages[i].header.Iov = &parts[i]
		messages[i].header.SetIovlen(1)
	}
	messages[0].header.Flags = unix.MSG_EOR
	unix.Syscall6(unix.SYS_SENDMMSG, uintptr(fd), uintptr(unsafe.Pointer(&messages)), uintptr(len(messages)), unix.MSG_NOSIGNAL, 0, 0)
	return [2]int{int(messages[0].sentBytes), int(messages[1].sentBytes)}
}

func (c *Conn) writeEndOfSegment(b []byte) (written int, err error) {
	raw, err := c.SyscallConn()
	if err != nil {
		return 0, err
	}
	interrupted := raw.Write(func(fd uintptr) (done bool) {
		for err = nil; written < len(b) && (err == nil || err == unix.EINTR); {
			var n int
			n, err = unix.SendmsgN(int(fd), b[written:], nil, nil, unix.MSG_EOR|unix.MSG_NOSIGNAL)
			written += n
		}
		return err != unix.EAGAIN
	})
	return written, cmp.Or(interrupted, err)
}
