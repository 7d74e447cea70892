package netserver

import (
	"cmp"
	"crypto/tls"
	"errors"
	"net"
)

// stream is a connection with a goroutine of its own, which reads. It is the wire of its peer.
type stream struct {
	turns  *turns
	peer   *peer
	socket *rawSocket
	data   net.Conn // TLS over socket, or socket itself
	dead   bool     // the loop's; no method touches the connection any more
	first  [smallReadBytes]byte
}

// smallReadBytes is what each connection can read without a buffer of turns: some requests of those that come one by
// one.
const smallReadBytes = 1 << 10

// recordBytes is the most that one record of TLS carries.
const recordBytes = 16 << 10

var _ wire = (*stream)(nil)

// serve hands what the client sends to the loop until the connection has ended, and returns when nothing runs for it
// any more. The loop knows the peer.
func (s *stream) serve() {
	for over := false; !over; {
		data, buffer, err := s.read()
		s.turns.mu.Lock()
		s.socket.taking.Store(false)
		if len(data) > 0 && !s.dead {
			s.turns.loop.traffic(s.peer, data)
		}
		if err != nil {
			s.close()
		}
		over = s.dead
		s.turns.mu.Unlock()
		if buffer != nil {
			s.turns.buffers <- buffer
		}
	}
	s.socket.sender.Wait()
}

// read waits until something has arrived and takes what there is, up to the size of a buffer. A buffer that is not nil
// goes back to turns.
func (s *stream) read() (data, buffer []byte, err error) {
	s.socket.patient = true
	n, err := s.data.Read(s.first[:])
	s.socket.patient = false
	for data = s.first[:n]; err == nil; data = data[:len(data)+n] {
		if len(data) == cap(data) {
			if buffer != nil {
				return data, buffer, nil
			}
			if buffer = <-s.turns.buffers; buffer == nil {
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
	several := len(b) > recordBytes && s.peer.tls != nil
	if several {
		s.socket.begin(&s.turns.records)
	}
	_, err := s.data.Write(b)
	if several {
		err = cmp.Or(err, s.socket.end())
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
	return int(s.socket.kept.Load())
}

func (s *stream) unacked() int {
	if s.dead {
		return 0
	}
	return s.socket.unacked()
}

func (s *stream) limitUnsent(bytes int) {
	_ = s.socket.raw.Control(func(fd uintptr) { limitUnsent(int(fd), bytes) }) // an error means that it is closed
}

func (s *stream) waiting() bool { return !s.dead && s.socket.waiting() }

func (s *stream) closeWrite() {
	if s.dead {
		return
	}
	if t, ok := s.data.(*tls.Conn); ok {
		_ = t.CloseWrite() // an error means that the client is gone; the reader notices
	}
	s.socket.closeWrite()
}

func (s *stream) abort() {
	if !s.dead {
		s.socket.forget()
	}
	s.close()
}

func (s *stream) close() {
	if !s.dead {
		s.dead = true
		_ = s.socket.Close()
		s.turns.loop.closed(s.peer)
	}
}
