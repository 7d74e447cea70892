package netserver

import (
	"github.com/panjf2000/gnet/v2"
	"golang.org/x/sys/unix"
)

// socket is the wire of a gnet connection, and the only code that writes to one. It may be used only on its loop.
//
// Invariant: once dead is set, no method touches the connection. It is set in OnClose or on the first write error. gnet
// has closed the descriptor by then, and its number may already belong to a segment file, to which gnet would write
// without an error.
type socket struct {
	conn  gnet.Conn
	total uint64 // all bytes passed to write
	dead  bool
}

var _ wire = (*socket)(nil)

// pieceBytes is the size of the pieces in which unsent output is buffered. gnet rounds its buffers up to a power of
// two, so a larger piece could waste up to half of one.
const pieceBytes = 64 << 10

func (s *socket) write(b []byte) bool {
	if s.dead {
		return false
	}
	s.total += uint64(len(b))
	if len(b) > pieceBytes && s.conn.OutboundBuffered() == 0 {
		// Ignore an error here. It recurs in gnet's Write below, which closes the connection.
		if n, err := unix.Write(s.conn.Fd(), b); err == nil {
			b = b[n:]
		}
	}
	for len(b) > 0 && !s.dead {
		n := min(len(b), pieceBytes)
		if _, err := s.conn.Write(b[:n]); err != nil {
			s.dead = true
		}
		b = b[n:]
	}
	return !s.dead
}

func (s *socket) written() uint64 { return s.total }

func (s *socket) buffered() int {
	if s.dead {
		return 0
	}
	return s.conn.OutboundBuffered()
}

func (s *socket) unacked() int {
	if s.dead {
		return 0
	}
	return unackedBytes(s.conn.Fd())
}

func (s *socket) limitUnsent(bytes int) {
	if !s.dead {
		limitUnsent(s.conn.Fd(), bytes)
	}
}

func (s *socket) hasInput() bool {
	if s.dead {
		return false
	}
	var b [1]byte
	n, _, err := unix.Recvfrom(s.conn.Fd(), b[:], unix.MSG_PEEK|unix.MSG_DONTWAIT)
	return err == nil && n > 0
}

func (s *socket) closeWrite() {
	if !s.dead {
		// An error means that the client is gone, which the poller will report.
		_ = unix.Shutdown(s.conn.Fd(), unix.SHUT_WR)
	}
}

func (s *socket) abort() {
	if !s.dead {
		// An error means that the client is gone, and the output too.
		_ = unix.SetsockoptLinger(s.conn.Fd(), unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1})
	}
	s.close()
}

func (s *socket) close() {
	if !s.dead {
		// gnet calls OnClose before it returns, and drops any output that it cannot send at once.
		_ = s.conn.EventLoop().Close(s.conn)
		s.dead = true
	}
}

// hasReceivedFIN reports whether the other side has ended its input, and has not reset the connection. The result of the
// last read cannot tell, because a socket reports a reset only once, and afterwards reports the end of its input.
func hasReceivedFIN(fd int) bool {
	var b [1]byte
	if n, _, err := unix.Recvfrom(fd, b[:], unix.MSG_PEEK|unix.MSG_DONTWAIT); err != nil || n > 0 {
		return false
	}
	_, err := unix.Getpeername(fd) // a socket that was reset has no peer
	return err == nil
}
