package netserver

import (
	"errors"
	"net"
	"net/netip"
	"sync"
)

// serveCalls tracks the running calls of Serve, because gnet must not get a connection after it has stopped.
type serveCalls struct {
	mu      sync.Mutex
	closed  bool
	running sync.WaitGroup
}

func (g *serveCalls) begin() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.closed {
		g.running.Add(1)
	}
	return !g.closed
}

// close refuses further calls, and returns a channel that is closed when the running ones have ended.
func (g *serveCalls) close() <-chan struct{} {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.closed = true
	ended := make(chan struct{})
	go func() {
		g.running.Wait()
		close(ended)
	}()
	return ended
}

// Start returns a server without ports, which gets its connections from Serve. It ignores Options.Listen and
// Options.TLSListen.
func Start(o Options) (*Server, error) {
	o.Listen, o.TLSListen, o.portless = "", "", true
	return Listen(o)
}

// Serve takes over a connection that was accepted elsewhere, and closes it after an error. It is only for a server from
// Start. The Handler sees client as the connection's address; that differs from c's own if another node relays it. With
// overTLS the connection must begin with a TLS handshake. c must be a TCP or Unix socket. Serve does not wait for the
// client. If c stands in for another connection, its optional method EndedByFIN says how that connection has ended.
func (s *Server) Serve(c net.Conn, client netip.AddrPort, overTLS bool) error {
	return s.serve(c, client, overTLS, false)
}

// ServeRelayed is like Serve, for a connection that another node relays. conn.IsRelayed reports that to the Handler.
func (s *Server) ServeRelayed(c net.Conn, client netip.AddrPort, overTLS bool) error {
	return s.serve(c, client, overTLS, true)
}

func (s *Server) serve(c net.Conn, client netip.AddrPort, overTLS, relayed bool) (err error) {
	switch {
	case !s.opts.portless:
		err = errors.New("netserver: Serve needs a server from Start")
	case !client.IsValid(): // a Handler would treat a name that is not an address as an in-process client
		err = errNoAddress
	case overTLS && s.opts.TLS == nil:
		err = errors.New("the client uses TLS, but this node has no certificate: give all nodes the same TLS settings")
	case !s.serveCalls.begin():
		err = errStopping
	}
	if err != nil {
		_ = c.Close()
		return err
	}
	defer s.serveCalls.running.Done()
	s.open.Add(1)
	from := origin{client.String(), relayed}
	if tcp, ok := c.(*net.TCPConn); ok && !overTLS {
		err = s.enroll(tcp, from)
	} else {
		err = s.serveStream(c, from, overTLS)
	}
	if err != nil {
		s.failedAccepts.Add(1)
		s.open.Add(-1)
		s.poke()
	}
	return err
}
