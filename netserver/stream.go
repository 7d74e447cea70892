package netserver

import (
	"cmp"
	"crypto/tls"
	"errors"
	"net"
)

// stream is a connection that has its own reading goroutine instead of a gnet event loop. It is the wire of its peer.
type stream struct {
	driver *streamLoop
	peer   *peer
	socket *rawSocket
	data   net.Conn // TLS over socket, or socket itself
	dead   bool     // closed, so no method may touch the connection; used only on the loop
	first  [smallReadBytes]byte
}

// smallReadBytes is the size of each stream's own read buffer. It is enough for a few small requests. Larger reads
// borrow a buffer from the streamLoop.
const smallReadBytes = 1 << 10

// recordBytes is the maximum payload of a TLS record.
const recordBytes = 16 << 10

var _ wire = (*stream)(nil)

// serve passes the client's input to the loop until the connection ends, and then waits for the sending goroutine. The
// peer must have been opened on the loop.
func (s *stream) serve() {
	for over := false; !over; {
		data, buffer, err := s.read()
		s.driver.mu.Lock()
		s.socket.reading.Store(false)
		if len(data) > 0 && !s.dead {
			s.driver.loop.traffic(s.peer, data)
		}
		if err != nil {
			s.close()
		}
		over = s.dead
		s.driver.mu.Unlock()
		if buffer != nil {
			s.driver.buffers <- buffer
		}
	}
	s.socket.sender.Wait()
}

// read waits for input, and returns all that has arrived, up to largeReadBytes. If buffer is not nil, data points into
// it, and the caller must return it to streamLoop.buffers.
func (s *stream) read() (data, buffer []byte, err error) {
	s.socket.blocking = true
	n, err := s.data.Read(s.first[:])
	s.socket.blocking = false
	for data = s.first[:n]; err == nil; data = data[:len(data)+n] {
		if len(data) == cap(data) {
			if buffer != nil {
				return data, buffer, nil
			}
			if buffer = <-s.driver.buffers; buffer == nil {
				buffer = make([]byte, largeReadBytes)
			}
			data = buffer[:copy(buffer, data)]
		}
		n, err = s.data.Read(data[len(data):cap(data)])
	}
	if errors.Is(err, errNothingYet) {
		err = nil
	}
	return data, buffer, err
}

func (s *stream) write(b []byte) bool {
	if s.dead {
		return false
	}
	batched := len(b) > recordBytes && s.peer.tls != nil
	if batched {
		s.socket.beginBatch(&s.driver.records)
	}
	_, err := s.data.Write(b)
	if batched {
		err = cmp.Or(err, s.socket.endBatch())
	}
	if err != nil {
		s.close()
	}
	return !s.dead
}

func (s *stream) written() uint64 { return s.socket.total.Load() }

func (s *stream) buffered() int {
	if s.dead {
		return 0
	}
	return int(s.socket.queued.Load())
}

func (s *stream) unacked() int {
	if s.dead {
		return 0
	}
	return s.socket.unacked()
}

func (s *stream) limitUnsent(bytes int) {
	// An error means that the socket is closed.
	_ = s.socket.raw.Control(func(fd uintptr) { limitUnsent(int(fd), bytes) })
}

func (s *stream) hasInput() bool { return !s.dead && s.socket.hasInput() }

func (s *stream) closeWrite() {
	if s.dead {
		return
	}
	if t, ok := s.data.(*tls.Conn); ok {
		_ = t.CloseWrite() // an error means that the client is gone, which the reader will notice
	}
	s.socket.closeWrite()
}

func (s *stream) abort() {
	if !s.dead {
		s.socket.discardOnClose()
	}
	s.close()
}

func (s *stream) close() {
	if !s.dead {
		s.dead = true
		if c, ok := s.socket.Conn.(interface{ EndedByFIN() bool }); ok {
			s.peer.gotFIN = c.EndedByFIN()
		} else {
			_ = s.socket.raw.Control(func(fd uintptr) { s.peer.gotFIN = hasReceivedFIN(int(fd)) })
		}
		_ = s.socket.Close()
		s.driver.loop.closed(s.peer)
	}
}
