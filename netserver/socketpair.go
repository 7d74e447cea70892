package netserver

import (
	"fmt"
	"net"
	"os"
	"syscall"
)

// socketPair makes two connected sockets. An event loop watches one, and writes a byte to the other when it wants to
// go on with something after it has polled its sockets. gnet has no task for that.
func socketPair() (a, b net.Conn, err error) {
	syscall.ForkLock.RLock() // no child process may inherit them
	defer syscall.ForkLock.RUnlock()
	fds, err := syscall.Socketpair(syscall.AF_UNIX, syscall.SOCK_STREAM, 0)
	if err != nil {
		return nil, nil, fmt.Errorf("a pair of sockets for an event loop: %w", err)
	}
	fileA, fileB := os.NewFile(uintptr(fds[0]), "event loop"), os.NewFile(uintptr(fds[1]), "event loop")
	defer fileA.Close()
	defer fileB.Close()
	if a, err = net.FileConn(fileA); err != nil {
		return nil, nil, err
	}
	if b, err = net.FileConn(fileB); err != nil {
		_ = a.Close()
		return nil, nil, err
	}
	return a, b, nil
}

var oneByte = []byte{0}

// signal writes a byte to one of the pair, and tells whether it could.
func signal(c net.Conn) bool {
	_, err := c.Write(oneByte)
	return err == nil
}
