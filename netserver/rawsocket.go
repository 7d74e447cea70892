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

// rawSocket is the socket of a stream, underneath TLS if that is used. It differs from a normal net.Conn in two ways:
//
//   - Write never blocks. Output that the kernel does not accept is queued, and a goroutine sends it.
//   - Read blocks only if blocking is set. Otherwise it fails with errNothingYet, after which TLS can resume reading.
//     The reader can therefore take everything that has arrived, and an idle connection needs no large buffer.
type rawSocket struct {
	net.Conn
	raw syscall.RawConn

	// Only the reading goroutine uses these fields.
	blocking bool
	drained  bool // the last read did not fill its buffer
	in       []byte
	got      int
	gotErr   error
	tryRead  func(fd uintptr) bool

	reading atomic.Bool   // input is being read, or was read and has not reached the loop yet
	queued  atomic.Int64  // bytes in queue
	total   atomic.Uint64 // all bytes passed to put

	mu         sync.Mutex
	batch      *[]byte  // collects several writes for one system call; nil outside of a batch
	queue      [][]byte // output that the kernel has not accepted yet
	finPending bool     // send FIN when the queue is empty
	writeErr   error    // the first write error
	out        []byte
	wrote      int
	wroteErr   error
	tryWrite   func(fd uintptr) bool
	sender     sync.WaitGroup
}

// errNothingYet is the error of a non-blocking read without data. It counts as temporary, so crypto/tls keeps its
// state.
var errNothingYet = os.ErrDeadlineExceeded

func newRawSocket(c net.Conn) (*rawSocket, error) {
	raw, err := c.(syscall.Conn).SyscallConn()
	if err != nil {
		return nil, err
	}
	s := &rawSocket{Conn: c, raw: raw}
	s.tryRead = func(fd uintptr) bool {
		s.reading.Store(true) // before the read, for hasInput
		s.got, s.gotErr = retryOnEINTR(unix.Read, fd, s.in)
		if s.gotErr == unix.EAGAIN {
			s.reading.Store(false)
			return !s.blocking
		}
		return true
	}
	s.tryWrite = func(fd uintptr) bool {
		s.wrote, s.wroteErr = retryOnEINTR(unix.Write, fd, s.out)
		return true
	}
	return s, nil
}

// retryOnEINTR repeats a read or write until no signal interrupts it. The count that it returns is never negative.
func retryOnEINTR(call func(int, []byte) (int, error), fd uintptr, b []byte) (int, error) {
	for {
		n, err := call(int(fd), b)
		if err != unix.EINTR {
			return max(n, 0), err
		}
	}
}

func (s *rawSocket) Read(b []byte) (int, error) {
	if s.drained && !s.blocking {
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

// Write accepts all of b without blocking, or fails.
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

// batchedBytes is the size at which a batch of writes is passed to the kernel. TLS writes records of 16 KiB.
const batchedBytes = 256 << 10

// beginBatch collects all writes in buffer until endBatch. No other code may use buffer meanwhile.
func (s *rawSocket) beginBatch(buffer *[]byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.batch = buffer
}

func (s *rawSocket) endBatch() error {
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

// put writes as much of b as the kernel accepts, and queues the rest. The caller must hold mu.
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
		if err == nil && s.wroteErr != unix.EAGAIN {
			err = s.wroteErr
		}
		if err != nil {
			s.writeErr = err
			return err
		}
		rest = b[s.wrote:]
	}
	for len(rest) > 0 { // queue it in pieces, so that memory is freed as they are sent
		n := min(len(rest), pieceBytes)
		s.queued.Add(int64(n))
		s.queue = append(s.queue, append([]byte(nil), rest[:n]...))
		rest = rest[n:]
		if len(s.queue) == 1 {
			s.sender.Go(s.send)
		}
	}
	return nil
}

// send is the goroutine that writes the queue until it is empty or the connection ends.
func (s *rawSocket) send() {
	for {
		piece := s.firstPiece()
		for len(piece) > 0 {
			var n int
			var failed error
			err := s.raw.Write(func(fd uintptr) bool {
				n, failed = retryOnEINTR(unix.Write, fd, piece)
				return failed != unix.EAGAIN
			})
			if err == nil {
				err = failed
			}
			if err != nil {
				s.Close() // the reader will notice
				return
			}
			piece = piece[n:]
			s.queued.Add(-int64(n))
		}
		if s.popPiece() {
			return
		}
	}
}

// firstPiece returns the first piece of the queue, or nil if the socket was closed.
func (s *rawSocket) firstPiece() []byte {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.queue) == 0 {
		return nil
	}
	return s.queue[0]
}

// popPiece removes the first piece from the queue, and reports whether the queue is now empty. It then also sends a
// pending FIN.
func (s *rawSocket) popPiece() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.queue) > 1 {
		s.queue[0] = nil
		s.queue = s.queue[1:]
		return false
	}
	s.queue = nil
	if s.finPending {
		s.sendFIN()
	}
	return true
}

// closeWrite sends FIN after all queued output.
func (s *rawSocket) closeWrite() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.finPending = true
	if len(s.queue) == 0 {
		s.sendFIN()
	}
}

func (s *rawSocket) sendFIN() {
	// An error means that the client is gone, which the reader will notice.
	_ = s.Conn.(interface{ CloseWrite() error }).CloseWrite()
}

// unacked returns the bytes of output that the kernel holds.
func (s *rawSocket) unacked() (n int) {
	_ = s.raw.Control(func(fd uintptr) { n = unackedBytes(int(fd)) })
	return n
}

// hasInput reports whether the client has sent bytes that have not reached the loop yet.
func (s *rawSocket) hasInput() (inSocket bool) {
	_ = s.raw.Control(func(fd uintptr) {
		var b [1]byte
		n, _, err := unix.Recvfrom(int(fd), b[:], unix.MSG_PEEK|unix.MSG_DONTWAIT)
		inSocket = err == nil && n > 0
	})
	return inSocket || s.reading.Load() // checked last, because reading is set before bytes leave the socket
}

// Close closes the socket and drops the queued output.
func (s *rawSocket) Close() error {
	s.mu.Lock()
	s.queue, s.writeErr = nil, net.ErrClosed
	s.mu.Unlock()
	return s.Conn.Close()
}

// discardOnClose makes the kernel drop its unsent output when the socket is closed.
func (s *rawSocket) discardOnClose() {
	if tcp, ok := s.Conn.(*net.TCPConn); ok {
		_ = tcp.SetLinger(0) // an error means that the client is gone, and the output too
	}
}

// SetWriteDeadline does nothing, because writes never block. crypto/tls sets a deadline for its final alert, which
// would otherwise abort send.
func (s *rawSocket) SetWriteDeadline(time.Time) error { return nil }
