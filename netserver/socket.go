package netserver

import (
	"github.com/panjf2000/gnet/v2"
	"golang.org/x/sys/unix"
)

// socket is the wire of a gnet connection and the only code that writes to one. Loop-only.
//
// Invariant: once dead is set no method touches the connection any more. It is set in OnClose and on the first
// error of a write, whichever comes first. gnet has closed the descriptor then, its number may belong to a
// segment file already, and gnet itself would write there without an error.
type socket struct {
	conn  gnet.Conn
	total uint64 // bytes that write was given
	dead  bool
}

var _ wire = (*socket)(nil)

// keptPiece is how much gnet is given at once of what the system does not take: gnet keeps it in buffers of the next
// power of two, of which a larger piece could waste a half.
const keptPiece = 64 << 10

func (s *socket) write(b []byte) bool {
	if s.dead {
		return false
	}
	s.total += uint64(len(b))
	if len(b) > keptPiece && s.conn.OutboundBuffered() == 0 {
		// An error comes again below, where gnet closes the connection for it.
		if n, err := unix.Write(s.conn.Fd(), b); err == nil {
			b = b[n:]
		}
	}
	for len(b) > 0 && !s.dead {
		n := min(len(b), keptPiece)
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

func (s *socket) waiting() bool {
	if s.dead {
		return false
	}
	var b [1]byte
	n, _, err := unix.Recvfrom(s.conn.Fd(), b[:], unix.MSG_PEEK|unix.MSG_DONTWAIT)
	return err == nil && n > 0
}

func (s *socket) closeWrite() {
	if !s.dead {
		// An error means that the client is gone; the poller will say so.
		_ = unix.Shutdown(s.conn.Fd(), unix.SHUT_WR)
	}
}

func (s *socket) abort() {
	if !s.dead {
		// An error means that the client is gone, and the output with it.
		_ = unix.SetsockoptLinger(s.conn.Fd(), unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1})
	}
	s.close()
}

func (s *socket) close() {
	if !s.dead {
		// gnet runs OnClose inside, which sets dead. What it can't send at once is dropped.
		_ = s.conn.EventLoop().Close(s.conn)
		s.dead = true
	}
}
