package netserver

import (
	"errors"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"

	"github.com/leasemq/leasemq/internal/logline"
	"github.com/leasemq/leasemq/protocol"
)

// ErrEnded is in the error of a server that ended by itself: its port or an event loop failed for good.
var ErrEnded = errors.New("netserver: the network front has failed")

// ErrVoid is in the error of a server whose Options.Fatal said that the process must end.
var ErrVoid = errors.New("netserver: the engine's state is void")

// Server listens on one port, or on one without TLS and one with it. All its methods may be called from any goroutine
// but an event loop's.
type Server struct {
	opts     Options
	log      *slog.Logger
	lines    *logline.Limiter // of log: connections come and fail in crowds
	ports    []*port          // with the one without TLS first, if there is one
	engines  []*engine
	enrolled atomic.Uint64 // connections given to engines
	streams  streams
	given    given
	tls      tlsCounters

	handshakes handshakes

	open, served                                 atomic.Int64 // connections now; those within the cap
	lingeringRefusals                            atomic.Int64
	accepted, refused, failedAccepts             atomic.Uint64
	closedByClient, closedByBroker, closedByStop atomic.Uint64

	draining atomic.Bool
	stopping atomic.Bool
	void     atomic.Bool

	kicked      chan struct{} // to the ticker
	stopTicker  chan struct{}
	tickerEnded chan struct{}
	stopAccept  chan struct{}
	stopOnce    sync.Once
	loopDied    chan struct{}
	diedOnce    sync.Once
	poked       chan struct{} // to Shutdown: something may have drained
	ended       chan struct{} // the engines have stopped
	done        chan struct{} // ended, broken or void
	doneOnce    sync.Once

	loops atomic.Pointer[[]*loop] // replaced under mu, read without

	mu       sync.Mutex
	goodbyes map[protocol.Status]uint64
	err      error

	budget budget
}

// Listen binds the port and serves. It returns when clients can connect. A port that is taken is an error
// that wraps syscall.EADDRINUSE.
func Listen(o Options) (*Server, error) {
	o, err := o.withDefaults()
	if err != nil {
		return nil, err
	}
	lines := logline.NewLimiter(o.Logger.Handler())
	s := &Server{
		opts: o, log: slog.New(lines), lines: lines,
		kicked: make(chan struct{}, 1), stopTicker: make(chan struct{}), tickerEnded: make(chan struct{}),
		stopAccept: make(chan struct{}), loopDied: make(chan struct{}), poked: make(chan struct{}, 1),
		ended: make(chan struct{}), done: make(chan struct{}),
		goodbyes: make(map[protocol.Status]uint64),
		budget:   budget{holders: make(map[*peer]struct{})},
	}
	s.streams = streams{server: s, open: make(map[*stream]struct{}), greeted: make(map[*stream]struct{})}
	s.tls.failed = make(map[HandshakeFailure]uint64)
	s.SetUnreadBytes(o.UnreadBytes)
	s.loops.Store(new([]*loop))
	if err := s.bind(); err != nil {
		s.stopEngines()
		s.closePorts()
		return nil, err
	}
	go func() {
		s.runTicker()
		close(s.tickerEnded)
	}()
	for _, p := range s.ports {
		go p.accept()
	}
	return s, nil
}

// bind opens the ports, and starts the event loops of the one without TLS.
func (s *Server) bind() error {
	if s.opts.Listen != "" {
		if err := s.addPort(s.opts.Listen, s.enroll); err != nil {
			return err
		}
	}
	if s.opts.Listen != "" || s.opts.portless {
		for range s.opts.Loops {
			e, err := startEngine(s)
			if err != nil {
				return fmt.Errorf("netserver: event loop: %w", err)
			}
			s.engines = append(s.engines, e)
		}
	}
	if s.opts.TLSListen != "" {
		return s.addPort(s.opts.TLSListen, s.serveTLS)
	}
	return nil
}

// SetUnreadBytes replaces Options.UnreadBytes. Any goroutine may call it. If more is held, connections are closed when
// the next one needs memory.
func (s *Server) SetUnreadBytes(n int) { s.budget.limit.Store(int64(n)) }

// engineDied ends the server: a part of the connections is not served any more.
func (s *Server) engineDied(why string) {
	s.stopping.Store(true) // its connections are closed by this side
	s.finish(fmt.Errorf("%w: %s", ErrEnded, why))
	s.diedOnce.Do(func() { close(s.loopDied) })
}

// finish closes Done, once, with the first reason.
func (s *Server) finish(err error) {
	s.doneOnce.Do(func() {
		s.mu.Lock()
		s.err = err
		s.mu.Unlock()
		close(s.done)
	})
}

// Addr is the address that is listened on without TLS, with the port in use. nil: there is none.
func (s *Server) Addr() net.Addr {
	if s.opts.Listen == "" {
		return nil
	}
	return s.ports[0].listener.Addr()
}

// TLSAddr is the address that is listened on with TLS, with the port in use. nil: there is none.
func (s *Server) TLSAddr() net.Addr {
	if s.opts.TLSListen == "" {
		return nil
	}
	return s.ports[len(s.ports)-1].listener.Addr()
}

// Done is closed when nothing is served any more, wanted or not.
func (s *Server) Done() <-chan struct{} { return s.done }

// Err says why Done was closed: nil before that and after Shutdown or Close, ErrEnded when the network cannot be served
// any more, ErrVoid after a fatal panic. The last two end the broker.
func (s *Server) Err() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.err
}

// Close drops all connections and stops. It returns when everything has ended.
func (s *Server) Close() error {
	s.stop()
	return nil
}

// stop ends the engines and waits for them: every Handler has seen the Close of all its peers then. A
// void server is not waited for, its loops may hang in the engine.
func (s *Server) stop() {
	s.stopping.Store(true)
	s.beginStop()
	if s.void.Load() {
		return
	}
	<-s.ended
}

// beginStop stops everything in the background. Connections that were accepted reach their event loops first, since
// gnet does not bear one that comes when its loop has ended.
func (s *Server) beginStop() {
	s.stopOnce.Do(func() {
		go func() {
			close(s.stopAccept)
			s.closePorts()
			for _, p := range s.ports {
				select {
				case <-p.ended:
				case <-s.loopDied: // connections to that one never arrive
				}
			}
			select {
			case <-s.given.close():
			case <-s.loopDied:
			}
			s.streams.stop()
			s.stopEngines()
			close(s.stopTicker)
			<-s.tickerEnded
			s.lines.TellCounts()
			s.finish(nil)
			close(s.ended)
		}()
	})
}

func (s *Server) stopEngines() {
	var stopping sync.WaitGroup
	for _, e := range s.engines {
		stopping.Go(e.stop)
	}
	stopping.Wait()
}

// becomeVoid latches the server after a fatal panic. It runs on a loop.
func (s *Server) becomeVoid(v any) {
	if s.void.Swap(true) {
		return
	}
	s.finish(fmt.Errorf("%w: panic: %v", ErrVoid, v))
	s.sayGoodbye(protocol.StoreFailed, "the broker failed and is going down")
	s.beginStop()
}

func (s *Server) allLoops() []*loop { return *s.loops.Load() }

func (s *Server) addLoop(l *loop) {
	s.mu.Lock()
	list := append([]*loop{}, s.allLoops()...)
	list = append(list, l)
	s.loops.Store(&list)
	s.mu.Unlock()
	if s.draining.Load() { // Shutdown may have looked at the list before
		l.execute(l.onDrain)
	}
}

// admit counts a new connection in, and says why it is refused, if it is.
func (s *Server) admit() (protocol.Status, string) {
	switch {
	case s.draining.Load():
		s.refused.Add(1)
		return protocol.Draining, "the broker is stopping"
	case s.served.Add(1) > int64(s.opts.MaxConnections):
		s.served.Add(-1)
		s.refused.Add(1)
		// A tenth may stay, so that real clients that arrive together at a full broker do not evict each other.
		if s.handshakes.evictOldest(s.opts.MaxConnections / 10) {
			s.log.Warn("at the connection limit: closing the oldest connection that has not finished its TLS handshake",
				"limit", s.opts.MaxConnections)
			return 0, ""
		}
		s.log.Warn("a connection is refused", "status", protocol.TooManyConnections, "limit", s.opts.MaxConnections)
		return protocol.TooManyConnections,
			fmt.Sprintf("the broker is at its limit of %d connections", s.opts.MaxConnections)
	}
	return 0, ""
}

// said counts a GOODBYE.
func (s *Server) said(status protocol.Status) {
	s.mu.Lock()
	s.goodbyes[status]++
	s.mu.Unlock()
}

// mayLinger grants a refused connection the time to read why, to a few at a time: each holds a descriptor
// that the cap does not count.
func (s *Server) mayLinger(p *peer) bool {
	if s.lingeringRefusals.Add(1) > maxLingeringRefusals {
		s.lingeringRefusals.Add(-1)
		return false
	}
	p.refusal = true
	return true
}

// neverOpened counts the end of a connection for which admit has returned refused, and which no loop has seen.
func (s *Server) neverOpened(p *peer, refused protocol.Status) {
	if p.refusal {
		s.lingeringRefusals.Add(-1)
	}
	if refused == 0 {
		s.served.Add(-1)
	}
	s.open.Add(-1)
	s.poke()
}

// gone counts the end of a connection that was in state before.
func (s *Server) gone(p *peer, before state) {
	if p.refusal {
		s.lingeringRefusals.Add(-1)
	}
	if p.admitted {
		s.served.Add(-1)
		switch {
		case before != serving:
			s.closedByBroker.Add(1)
		case s.stopping.Load():
			s.closedByStop.Add(1)
		default:
			s.closedByClient.Add(1)
		}
	}
	s.open.Add(-1)
	s.poke()
}
