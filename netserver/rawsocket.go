package netserver

import (
	"io"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// rawSocket is the socket of a stream, below TLS if there is any. It is used as any net.Conn, but
//
//   - a write never waits: what the system does not take is kept, and a goroutine sends it;
//   - a read waits only if patient is set. Else it ends with errNothingYet, after which TLS can go on reading. So all
//     that has arrived is taken at once, and an idle connection holds no buffer.
type rawSocket struct {
	net.Conn
	raw syscall.RawConn

	// The reader's.
	patient bool
	drained bool // the last read did not fill its buffer
	in      []byte
	got     int
	gotErr  error
	tryRead func(fd uintptr) bool

	taking atomic.Bool   // bytes have left the system, or are about to, that the loop has not got yet
	kept   atomic.Int64  // bytes in queue
	total  atomic.Uint64 // bytes that put was given

	mu       sync.Mutex
	batch    *[]byte  // of several writes, which the system gets at once; nil: it gets each
	queue    [][]byte // what the system has not taken
	finish   bool     // FIN follows the queue
	writeErr error    // of the first write that failed
	out      []byte
	took     int
	tookErr  error
	tryWrite func(fd uintptr) bool
	sender   sync.WaitGroup
}

// errNothingYet is what a read finds that does not wait. It counts as temporary, so crypto/tls keeps what it has.
var errNothingYet = os.ErrDeadlineExceeded

func newRawSocket(c net.Conn) (*rawSocket, error) {
	raw, err := c.(syscall.Conn).SyscallConn()
	if err != nil {
		return nil, err
	}
	s := &rawSocket{Conn: c, raw: raw}
	s.tryRead = func(fd uintptr) bool {
		s.taking.Store(true) // before the bytes leave the system: see waiting
		s.got, s.gotErr = retry(unix.Read, fd, s.in)
		if s.gotErr == unix.EAGAIN {
			s.taking.Store(false)
			return !s.patient
		}
		return true
	}
	s.tryWrite = func(fd uintptr) bool {
		s.took, s.tookErr = retry(unix.Write, fd, s.out)
		return true
	}
	return s, nil
}

// retry makes a call that a signal may interrupt.
func retry(call func(int, []byte) (int, error), fd uintptr, b []byte) (int, error) {
	for {
		n, err := call(int(fd), b)
		if err != unix.EINTR {
			return max(n, 0), err
		}
	}
}

func (s *rawSocket) Read(b []byte) (int, error) {
	if s.drained && !s.patient {
		return 0, errNothingYet
	}
	s.in = b
	err := s.raw.Read(s.tryRead)
	s.in = nil
	switch {
	case err != nil:
		return 0, err
	case s.gotErr == unix.EAGAIN:
		return 0, errNothingYet
	case s.gotErr != nil:
		return 0, os.NewSyscallError("read", s.gotErr)
	case s.got == 0:
		return 0, io.EOF
	}
	s.drained = s.got < len(b)
	return s.got, nil
}

// Write takes all of b, or fails.
func (s *rawSocket) Write(b []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.writeErr == nil && s.batch != nil {
		if *s.batch = append(*s.batch, b...); len(*s.batch) < batchedBytes {
			return len(b), nil
		}
		return len(b), s.put(s.takeBatch())
	}
	return len(b), s.put(b)
}

// batchedBytes is from how much on the system gets what several writes have brought. TLS writes records of 16 KiB.
const batchedBytes = 256 << 10

// begin gathers what is written until end, in a buffer that nobody else uses meanwhile.
func (s *rawSocket) begin(buffer *[]byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.batch = buffer
}

func (s *rawSocket) end() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	err := s.put(s.takeBatch())
	s.batch = nil
	return err
}

func (s *rawSocket) takeBatch() []byte {
	b := *s.batch
	*s.batch = b[:0]
	return b
}

// put hands b to the system, and keeps what it does not take.
func (s *rawSocket) put(b []byte) error {
	if s.writeErr != nil || len(b) == 0 {
		return s.writeErr
	}
	s.total.Add(uint64(len(b)))
	rest := b
	if len(s.queue) == 0 {
		s.out = b
		err := s.raw.Write(s.tryWrite)
		s.out = nil
		if err == nil && s.tookErr != unix.EAGAIN {
			err = s.tookErr
		}
		if err != nil {
			s.writeErr = err
			return err
		}
		rest = b[s.took:]
	}
	for len(rest) > 0 { // in pieces, which are free again when they are sent
		n := min(len(rest), keptPiece)
		s.kept.Add(int64(n))
		s.queue = append(s.queue, append([]byte(nil), rest[:n]...))
		rest = rest[n:]
		if len(s.queue) == 1 {
			s.sender.Go(s.send)
		}
	}
	return nil
}

// send writes the queue until it is empty or the connection has ended.
func (s *rawSocket) send() {
	for {
		piece := s.firstPiece()
		for len(piece) > 0 {
			var n int
			var failed error
			err := s.raw.Write(func(fd uintptr) bool {
				n, failed = retry(unix.Write, fd, piece)
				return failed != unix.EAGAIN
			})
			if err == nil {
				err = failed
			}
			if err != nil {
				s.Close() // which the reader notices
				return
			}
			piece = piece[n:]
			s.kept.Add(-int64(n))
		}
		if s.sentPiece() {
			return
		}
	}
}

// firstPiece is nil when the socket was closed.
func (s *rawSocket) firstPiece() []byte {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.queue) == 0 {
		return nil
	}
	return s.queue[0]
}

// sentPiece takes the first piece out of the queue, and reports whether that was the last one.
func (s *rawSocket) sentPiece() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.queue) > 1 {
		s.queue[0] = nil
		s.queue = s.queue[1:]
		return false
	}
	s.queue = nil
	if s.finish {
		s.sendFIN()
	}
	return true
}

// closeWrite sends FIN behind what was written.
func (s *rawSocket) closeWrite() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.finish = true
	if len(s.queue) == 0 {
		s.sendFIN()
	}
}

func (s *rawSocket) sendFIN() {
	// An error means that the client is gone; the reader notices.
	_ = s.Conn.(interface{ CloseWrite() error }).CloseWrite()
}

// unacked is what the system has of the output.
func (s *rawSocket) unacked() (n int) {
	_ = s.raw.Control(func(fd uintptr) { n = unackedBytes(int(fd)) })
	return n
}

// waiting tells whether the client has sent something that the loop has not got.
func (s *rawSocket) waiting() (is bool) {
	_ = s.raw.Control(func(fd uintptr) {
		var b [1]byte
		n, _, err := unix.Recvfrom(int(fd), b[:], unix.MSG_PEEK|unix.MSG_DONTWAIT)
		is = err == nil && n > 0
	})
	return is || s.taking.Load() // in this order: what leaves the system is announced before
}

// Close drops what is kept, too.
func (s *rawSocket) Close() error {
	s.mu.Lock()
	s.queue, s.writeErr = nil, net.ErrClosed
	s.mu.Unlock()
	return s.Conn.Close()
}

// forget has the system drop its part of the output when the socket is closed.
func (s *rawSocket) forget() {
	if tcp, ok := s.Conn.(*net.TCPConn); ok {
		_ = tcp.SetLinger(0) // an error means that the client is gone, and the output with it
	}
}

// SetWriteDeadline does nothing: no write waits. crypto/tls sets one with its last alert, which would end send.
func (s *rawSocket) SetWriteDeadline(time.Time) error { return nil }
