package netserver

import (
	"bytes"
	"container/list"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// tlsCounters are the figures of the TLS port.
type tlsCounters struct {
	open   atomic.Int64
	shaken atomic.Uint64 // handshakes that succeeded

	mu     sync.Mutex
	failed map[HandshakeFailure]uint64
}

// HandshakeFailure says why a client of the TLS port was not served.
type HandshakeFailure string

// Why handshakes fail.
const (
	HandshakeTimeout     HandshakeFailure = "timeout"            // it took too long
	HandshakeNotTLS      HandshakeFailure = "not_tls"            // the client does not speak TLS
	HandshakeVersion     HandshakeFailure = "version"            // no common version or cipher
	HandshakeCertificate HandshakeFailure = "client_certificate" // the client has none, or not one that is accepted
	HandshakeRefused     HandshakeFailure = "refused_by_client"  // the client does not trust the broker's certificate, for example
	HandshakeClosed      HandshakeFailure = "closed"             // the connection ended before
	HandshakeOther       HandshakeFailure = "other"
)

// HandshakeFailures are all of them.
var HandshakeFailures = []HandshakeFailure{
	HandshakeTimeout, HandshakeNotTLS, HandshakeVersion, HandshakeCertificate, HandshakeRefused, HandshakeClosed, HandshakeOther,
}

// isClientHello tells whether a connection begins as TLS does: with a record of a handshake.
func isClientHello(b []byte) bool { return len(b) > 2 && b[0] == 22 && b[1] == 3 }

// serveTLS serves a connection of the TLS port; it does not wait for that. A connection counts against the cap from the
// beginning. One that is over it is told so, which takes a handshake: that is done for a few at a time.
func (s *Server) serveTLS(c *net.TCPConn, addr string) error { return s.serveStream(c, addr, true) }

// serveStream serves a connection outside the event loops, with or without TLS.
func (s *Server) serveStream(c net.Conn, addr string, overTLS bool) error {
	st, err := s.streams.add(c, addr)
	if errors.Is(err, errStopping) {
		s.open.Add(-1)
		s.poke()
		return nil
	}
	if err != nil {
		return err
	}
	_ = st.socket.raw.Control(func(fd uintptr) { limitUnsent(int(fd), unsentBytes) })
	refused, why := s.admit()
	if refused != 0 && !s.mayLinger(st.peer) {
		s.neverOpened(st.peer, refused)
		s.streams.remove(st)
		return nil
	}
	if !overTLS {
		go func() {
			defer s.streams.remove(st)
			s.streams.serve(st, func() { st.turns.loop.opened(st.peer, refused, why) })
		}()
		return nil
	}
	var pending *list.Element
	if refused == 0 {
		pending = s.handshakes.add(st)
	}
	go func() {
		err := s.shakeHands(st)
		if err != nil {
			s.tellWhyNot(st, err)
		}
		if pending != nil && !s.handshakes.remove(pending) {
			refused, err = protocol.TooManyConnections, net.ErrClosed
		}
		if err != nil {
			defer s.streams.remove(st)
			s.neverOpened(st.peer, refused)
			return
		}
		go func() { // one that has not got the large stack of a handshake
			defer s.streams.remove(st)
			s.tls.open.Add(1)
			defer s.tls.open.Add(-1)
			s.streams.serve(st, func() { st.turns.loop.opened(st.peer, refused, why) })
		}()
	}()
	return nil
}

// shakeHands puts TLS over the socket of st.
func (s *Server) shakeHands(st *stream) error {
	st.socket.patient = true
	_ = st.socket.SetReadDeadline(time.Now().Add(s.opts.HandshakeTimeout))
	t := tls.Server(st.socket, s.opts.TLS)
	if err := t.HandshakeContext(context.Background()); err != nil {
		return err
	}
	_ = st.socket.SetReadDeadline(noTime)
	s.tls.shaken.Add(1)
	state := t.ConnectionState()
	st.data, st.peer.tls = t, &state
	return nil
}

// tellWhyNot counts and logs a handshake that failed, and has a client that speaks no TLS know what is wrong.
func (s *Server) tellWhyNot(st *stream, err error) {
	why := handshakeFailure(err)
	if why != HandshakeClosed && !s.stopping.Load() { // which is how others look whether the port is open
		s.log.Info("a TLS handshake failed", "peer", st.peer.addr, "status", string(why), "error", err)
	}
	s.tls.mu.Lock()
	s.tls.failed[why]++
	s.tls.mu.Unlock()
	if why == HandshakeClosed || why == HandshakeTimeout {
		return
	}
	var header tls.RecordHeaderError
	goodbye := appendGoodbye(nil, protocol.Unsupported, "this port speaks TLS, and the client does not: "+
		"connect with TLS (--tls, or Options.TLS of the Go client), or to the broker's port without TLS")
	if errors.As(err, &header) && bytes.HasPrefix(header.RecordHeader[:], goodbye[:2]) { // a frame of the protocol
		_, _ = st.socket.Write(goodbye)
	}
	st.socket.closeWrite()
	// Closing with unread input would reset the connection, and destroy what the client has not read.
	_ = st.socket.SetReadDeadline(time.Now().Add(lingerTimeout))
	_, _ = io.CopyN(io.Discard, st.socket, int64(s.opts.CreditBytes))
}

func handshakeFailure(err error) HandshakeFailure {
	var header tls.RecordHeaderError
	var certificate *tls.CertificateVerificationError
	var network *net.OpError
	text := err.Error()
	switch {
	case errors.As(err, &header):
		return HandshakeNotTLS
	case errors.Is(err, errNothingYet):
		return HandshakeTimeout
	case errors.As(err, &certificate), strings.Contains(text, "client didn't provide a certificate"), strings.Contains(text, "client certificate"):
		return HandshakeCertificate
	case errors.As(err, &network) && network.Op == "remote error":
		return HandshakeRefused
	case strings.Contains(text, "unsupported versions"), strings.Contains(text, "no cipher suite"):
		return HandshakeVersion
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF), errors.Is(err, net.ErrClosed), errors.Is(err, syscall.ECONNRESET), errors.Is(err, syscall.EPIPE):
		return HandshakeClosed
	}
	return HandshakeOther
}
