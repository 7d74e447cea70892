package netserver

import (
	"fmt"
	"net"
	"os"
	"syscall"
)

// socketPair returns two connected sockets. An event loop polls one, and writes a byte to the other to schedule work
// for after its next poll, which gnet's tasks cannot do.
func socketPair() (a, b net.Conn, err error) {
	syscall.ForkLock.RLock() // no child process may inherit the descriptors
	defer syscall.ForkLock.RUnlock()
	fds, err := syscall.Socketpair(syscall.AF_UNIX, syscall.SOCK_STREAM, 0)
	if err != nil {
		return nil, nil, fmt.Errorf("cannot create a socket pair for an event loop: %w", err)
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

// signal writes one byte to c, and reports whether that succeeded.
func signal(c net.Conn) bool {
	_, err := c.Write(oneByte)
	return err == nil
}
