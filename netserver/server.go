package netserver

import (
	"errors"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"

	"github.com/leasemq/leasemq/internal/system/logline"
	"github.com/leasemq/leasemq/protocol"
)

// ErrEnded is wrapped by Server.Err if a port or an event loop has failed permanently.
var ErrEnded = errors.New("netserver: the network front has failed")

// ErrVoid is wrapped by Server.Err if a Handler panicked and Options.Fatal returned true.
var ErrVoid = errors.New("netserver: the engine's state is void")

// Server serves connections on a plain port, a TLS port, or both. Its methods may be called from any goroutine, except
// from an event loop.
type Server struct {
	opts       Options
	log        *slog.Logger
	lines      *logline.Limiter // rate-limits log, because connections tend to fail in large numbers
	ports      []*port          // the plain port, if there is one, comes first
	engines    []*engine
	enrolled   atomic.Uint64 // connections passed to engines so far
	streams    streams
	serveCalls serveCalls
	tls        tlsCounters

	handshakes  handshakes
	expendables expendables

	// open counts all current connections, and served those that count toward the connection limit.
	open, served                                 atomic.Int64
	lingeringRefusals                            atomic.Int64
	accepted, refused, failedAccepts             atomic.Uint64
	closedByClient, closedByBroker, closedByStop atomic.Uint64

	draining atomic.Bool
	stopping atomic.Bool
	fatal    atomic.Bool

	kicked      chan struct{} // wakes the ticker
	stopTicker  chan struct{}
	tickerEnded chan struct{}
	stopAccept  chan struct{}
	stopOnce    sync.Once
	loopDied    chan struct{}
	diedOnce    sync.Once
	poked       chan struct{} // makes Shutdown check its condition again
	ended       chan struct{} // closed when everything has stopped
	done        chan struct{} // see Done
	doneOnce    sync.Once

	loops atomic.Pointer[[]*loop] // replaced under mu; read without it

	mu       sync.Mutex
	goodbyes map[protocol.Status]uint64
	err      error

	budget budget
}

// Listen binds the ports and starts to serve. Clients can connect when it returns. If a port is in use, the error wraps
// syscall.EADDRINUSE.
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
	s.streams = streams{server: s, open: make(map[*stream]struct{}), opened: make(map[*stream]struct{})}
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

// bind opens the ports, and starts the event loops for connections without TLS.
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

// SetUnreadBytes replaces Options.UnreadBytes. Any goroutine may call it. If connections hold more than the new limit,
// the slowest are closed when memory is next needed.
func (s *Server) SetUnreadBytes(n int) { s.budget.limit.Store(int64(n)) }

// engineDied fails the whole server when one event loop has failed, because its connections are no longer served.
func (s *Server) engineDied(why string) {
	s.stopping.Store(true) // its connections count as closed by the broker
	s.finish(fmt.Errorf("%w: %s", ErrEnded, why))
	s.diedOnce.Do(func() { close(s.loopDied) })
}

// finish closes Done and sets Err. Only the first call has an effect.
func (s *Server) finish(err error) {
	s.doneOnce.Do(func() {
		s.mu.Lock()
		s.err = err
		s.mu.Unlock()
		close(s.done)
	})
}

// Addr returns the bound address of the plain port, or nil if there is none.
func (s *Server) Addr() net.Addr {
	if s.opts.Listen == "" {
		return nil
	}
	return s.ports[0].listener.Addr()
}

// TLSAddr returns the bound address of the TLS port, or nil if there is none.
func (s *Server) TLSAddr() net.Addr {
	if s.opts.TLSListen == "" {
		return nil
	}
	return s.ports[len(s.ports)-1].listener.Addr()
}

// Done returns a channel that is closed when the server has stopped or failed.
func (s *Server) Done() <-chan struct{} { return s.done }

// Err returns the reason why Done was closed. It is nil before that, and after Shutdown or Close. Otherwise it wraps
// ErrEnded or ErrVoid, and the broker must stop.
func (s *Server) Err() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.err
}

// Close drops all connections, and waits until the server has stopped.
func (s *Server) Close() error {
	s.stop()
	return nil
}

// stop stops the server and waits until every Handler has seen Close for all its peers. After a fatal panic it does not
// wait, because the loops may be stuck in a Handler.
func (s *Server) stop() {
	s.stopping.Store(true)
	s.beginStop()
	if s.fatal.Load() {
		return
	}
	<-s.ended
}

// beginStop stops the server in the background. It first lets accepted connections reach their event loops, because
// gnet cannot handle a connection for a loop that has ended.
func (s *Server) beginStop() {
	s.stopOnce.Do(func() {
		go func() {
			close(s.stopAccept)
			s.closePorts()
			for _, p := range s.ports {
				select {
				case <-p.ended:
				case <-s.loopDied: // connections for a failed loop never arrive
				}
			}
			select {
			case <-s.serveCalls.close():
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

// failFatally stops the server after a fatal panic, and prevents further calls of Handlers. It runs on a loop.
func (s *Server) failFatally(v any) {
	if s.fatal.Swap(true) {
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
	if s.draining.Load() { // Shutdown may have read the list before this loop was added
		l.execute(l.onDrain)
	}
}

// admit counts a new connection toward the connection limit. If the connection must be refused, it returns the status
// and reason for the GOODBYE. Otherwise the status is 0.
func (s *Server) admit() (protocol.Status, string) {
	switch {
	case s.draining.Load():
		s.refused.Add(1)
		return protocol.Draining, "the broker is stopping"
	case s.served.Add(1) > int64(s.opts.MaxConnections):
		if s.expendables.evictOne() {
			return 0, ""
		}
		s.served.Add(-1)
		s.refused.Add(1)
		// Keep a tenth of the limit, so that real clients that reach a full broker together do not evict each other.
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

func (s *Server) countGoodbye(status protocol.Status) {
	s.mu.Lock()
	s.goodbyes[status]++
	s.mu.Unlock()
}

// mayLinger reports whether a refused connection may stay open until its client has read the GOODBYE, and counts it if
// so. Only a few may, because each holds a descriptor beyond the connection limit.
func (s *Server) mayLinger(p *peer) bool {
	if s.lingeringRefusals.Add(1) > maxLingeringRefusals {
		s.lingeringRefusals.Add(-1)
		return false
	}
	p.refusal = true
	return true
}

// neverOpened counts the end of a connection that never reached a loop. refused is the status that admit returned.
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

// countClosed counts the end of a connection. before is the peer's last state.
func (s *Server) countClosed(p *peer, before state) {
	s.expendables.remove(p)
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
