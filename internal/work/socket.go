package work

import (
	"cmp"
	"context"
	"errors"
	"net"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"
)

// socket is the transport for a child that does not get descriptors 3 and 4, because a launcher such as npm stands in
// between. Each child has its own socket, in a directory that only the user can enter. A nil socket accepts nothing.
type socket struct {
	dir      string
	listener *net.UnixListener

	finished context.Context // ends when the child has exited
	finish   context.CancelFunc
}

// socketParents lists the places for the directory of a socket, in order of preference. A directory on a disk costs each
// per-message job about a millisecond, and TMPDIR can be too long for a socket address.
func socketParents() []string { return []string{"/dev/shm", os.TempDir(), "/tmp"} }

// listen creates a socket in a new directory whose name starts with prefix.
func listen(prefix string) (s *socket, err error) {
	for _, parent := range socketParents() {
		s, failed := listenIn(parent, prefix)
		if failed == nil {
			return s, nil
		}
		err = cmp.Or(err, failed)
	}
	return nil, err
}

func listenIn(parent, prefix string) (s *socket, err error) {
	s = new(socket)
	if parent, err = filepath.Abs(parent); err != nil { // a launcher may change the working directory
		return nil, err
	}
	if s.dir, err = os.MkdirTemp(parent, prefix); err != nil {
		return nil, err
	}
	if s.listener, err = net.ListenUnix("unix", &net.UnixAddr{Name: s.path()}); err != nil {
		os.Remove(s.dir)
		return nil, err
	}
	s.listener.SetUnlinkOnClose(false)
	s.finished, s.finish = context.WithCancel(context.Background())
	return s, nil
}

// removeSockets removes the directories that a killed worker has left behind.
func removeSockets(prefix string) {
	for _, parent := range socketParents() {
		dirs, _ := filepath.Glob(filepath.Join(parent, prefix+"*"))
		for _, dir := range dirs {
			os.RemoveAll(dir)
		}
	}
}

func (s *socket) path() string { return filepath.Join(s.dir, "socket") }

// accept waits for a connection. It returns nil after close, and when the child has exited and left no connection.
func (s *socket) accept() *connection {
	if s == nil {
		return nil
	}
	conn, err := s.listener.AcceptUnix()
	if errors.Is(err, os.ErrDeadlineExceeded) && s.hasPending() {
		s.listener.SetDeadline(time.Now().Add(time.Second))
		conn, err = s.listener.AcceptUnix()
		s.listener.SetDeadline(longAgo)
	}
	if err != nil {
		return nil
	}
	c := &connection{conn: conn, output: outputPipe{file: conn}}
	c.unwatch = context.AfterFunc(s.finished, func() { conn.SetDeadline(longAgo) })
	return c
}

func (s *socket) hasPending() (pending bool) {
	if raw, err := s.listener.SyscallConn(); err == nil {
		raw.Control(func(fd uintptr) {
			n, err := 0, error(unix.EINTR)
			for err == unix.EINTR {
				n, err = unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 0)
			}
			pending = n > 0
		})
	}
	return pending
}

// childExited makes the socket and its connections end after what the child has already sent.
func (s *socket) childExited() {
	if s != nil {
		os.Remove(s.path())
		os.Remove(s.dir)
		s.listener.SetDeadline(longAgo)
		s.finish()
	}
}

// close refuses further connections.
func (s *socket) close() {
	if s != nil {
		s.listener.Close()
	}
}
