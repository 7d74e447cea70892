package netserver

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

const (
	// mostArriving is how many accepted connections are on their way to event loops at a time. Each has two descriptors
	// until it is there.
	mostArriving = 64
	// After a failed accept there is a pause, twice as long each time.
	shortestPause, longestPause = 5 * time.Millisecond, time.Second
)

// listen binds the port. Where the kernel has no IPv6, an address without a host is that of IPv4.
func listen(addr string) (net.Listener, error) {
	c := net.ListenConfig{KeepAliveConfig: net.KeepAliveConfig{
		Enable: true, Idle: keepAliveIdle, Interval: keepAliveInterval, Count: keepAliveCount,
	}}
	return c.Listen(context.Background(), "tcp", addr)
}

// port is a listener and who serves its connections.
type port struct {
	server   *Server
	listener net.Listener
	serve    func(c *net.TCPConn, addr string) error // which closes c after an error
	failed   atomic.Bool                             // an accept, since the last one
	ended    chan struct{}
}

func (s *Server) addPort(addr string, serve func(c *net.TCPConn, addr string) error) error {
	l, err := s.opts.listen(addr)
	if err != nil {
		return fmt.Errorf("netserver: %w", err)
	}
	s.ports = append(s.ports, &port{server: s, listener: l, serve: serve, ended: make(chan struct{})})
	return nil
}

func (s *Server) closePorts() {
	for _, p := range s.ports {
		_ = p.listener.Close()
	}
}

// accept has connections served until the listener is closed. What the system lacks for one of them, descriptors or
// memory for example, it will have again: the others wait in its queue meanwhile.
func (p *port) accept() {
	defer close(p.ended)
	var arriving sync.WaitGroup
	defer arriving.Wait()
	s := p.server
	places := make(chan struct{}, mostArriving)
	for pause := shortestPause; ; {
		if p.failed.Swap(false) {
			select {
			case <-time.After(pause):
			case <-s.stopAccept:
			}
			pause = min(2*pause, longestPause)
		} else {
			pause = shortestPause
		}
		c, err := p.listener.Accept()
		switch {
		case err == nil:
		case s.stopping.Load() || s.void.Load():
			return
		case isBroken(err):
			s.finish(fmt.Errorf("%w: no connection can be accepted any more: %w", ErrEnded, err))
			return
		default:
			p.noteFailure(err)
			continue
		}
		places <- struct{}{}
		s.open.Add(1)
		arriving.Go(func() {
			if err := p.serveAccepted(c); err != nil {
				p.noteFailure(err)
				s.open.Add(-1)
				s.poke()
			}
			<-places
		})
	}
}

func (p *port) serveAccepted(c net.Conn) error {
	addr, ok := c.RemoteAddr().(*net.TCPAddr)
	if !ok {
		_ = c.Close()
		return errNoAddress
	}
	return p.serve(c.(*net.TCPConn), addr.String())
}

// enroll gives a connection to one event loop after the other.
func (s *Server) enroll(c *net.TCPConn, addr string) error {
	turn := s.enrolled.Add(1) - 1
	return s.engines[turn%uint64(len(s.engines))].enroll(c, addr)
}

// isBroken tells whether no accept will succeed any more.
func isBroken(err error) bool {
	for _, broken := range []error{net.ErrClosed, syscall.EBADF, syscall.EINVAL, syscall.ENOTSOCK} {
		if errors.Is(err, broken) {
			return true
		}
	}
	return false
}

func (p *port) noteFailure(err error) {
	p.server.failedAccepts.Add(1)
	p.failed.Store(true)
	p.server.log.Warn("a connection could not be accepted; trying again", "error", err)
}
