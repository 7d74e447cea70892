package netserver

import (
	"context"
	"errors"
	"net"
	"sync"

	"github.com/panjf2000/gnet/v2"
)

// engine translates the callbacks of one gnet event loop into calls of a loop. It uses a gnet.Client, because that is
// how gnet serves connections that were accepted elsewhere. Polling must be level-triggered: in edge-triggered mode,
// gnet continues to read after a failed write, from whichever file has reused the descriptor.
type engine struct {
	gnet.BuiltinEventEngine
	server *Server
	client *gnet.Client
	loop   *loop // created for the first connection; used only on the event loop
	// self is one end of a socket pair. The event loop polls the other end, whose context is the engine, if watchesSelf
	// is set. signalled means that a byte is in the pair.
	self                   net.Conn
	watchesSelf, signalled bool

	// Execute writes 8 bytes to the event loop's descriptor, whose number may be reused once a stopping engine has
	// closed it. Nothing is therefore executed after shut is set, which OnShutdown does before gnet closes anything.
	gate sync.RWMutex
	shut bool
}

var _ gnet.EventHandler = (*engine)(nil)

// startEngine starts a gnet event loop for s.
func startEngine(s *Server) (*engine, error) {
	e := &engine{server: s}
	var err error
	e.client, err = gnet.NewClient(e,
		gnet.WithNumEventLoop(1),
		gnet.WithReadBufferCap(readBufferBytes),
		gnet.WithTCPNoDelay(gnet.TCPDelay), // leaves the socket as accepted, with TCP_NODELAY set
		gnet.WithLogger(&gnetLog{log: s.log, died: s.engineDied}),
	)
	if err != nil {
		return nil, err
	}
	var watched net.Conn
	if e.self, watched, err = socketPair(); err != nil {
		return nil, err
	}
	defer watched.Close() // the event loop has its own copy of the descriptor
	if err := e.client.Start(); err != nil {
		_ = e.self.Close()
		return nil, err
	}
	if watched.LocalAddr() == nil || watched.RemoteAddr() == nil {
		return e, nil // gnet rejects a socket without addresses, so wakes use the ticker
	}
	if _, err := e.client.EnrollContext(watched, e); err != nil {
		e.stop()
		return nil, err
	}
	return e, nil
}

// wakeLater delivers the loop's wake through the socket pair, so that it runs after the next poll. A task could run
// before the poll, even if another goroutine queued it, because that goroutine may be scheduled immediately.
func (e *engine) wakeLater() {
	if e.watchesSelf && !e.signalled {
		e.signalled = signal(e.self)
	}
	if !e.signalled {
		e.loop.wakeViaTicker()
	}
}

// stop closes all connections, and waits until the event loop has ended.
func (e *engine) stop() {
	_ = e.client.Stop()
	_ = e.self.Close()
}

// arrival is the gnet context of a connection that is on its way to an event loop.
type arrival struct {
	from   origin
	opened bool
}

// These errors explain why a connection was closed before it was served.
var (
	errNoAddress  = errors.New("the connection has no address")
	errNotWatched = errors.New("the event loop could not register the connection")
)

// enroll passes a connection to the event loop, and waits until it is open there. It always closes c, because the event
// loop has its own copy of the descriptor.
func (e *engine) enroll(c *net.TCPConn, from origin) error {
	local, hasLocal := c.LocalAddr().(*net.TCPAddr)
	remote, hasRemote := c.RemoteAddr().(*net.TCPAddr)
	if !hasLocal || !hasRemote {
		_ = c.Close()
		return errNoAddress
	}
	a := &arrival{from: from}
	// When the connection ends, gnet puts the memory of the zone names into its buffer pool, although it is shared.
	local.Zone, remote.Zone = "", ""
	if _, err := e.client.EnrollContext(c, a); err != nil {
		return err
	}
	if !a.opened {
		return errNotWatched
	}
	return nil
}

// OnShutdown implements gnet.EventHandler. gnet calls it just before it stops, while the connections are still open.
func (e *engine) OnShutdown(gnet.Engine) {
	e.gate.Lock()
	e.shut = true
	e.gate.Unlock()
}

func (e *engine) OnOpen(c gnet.Conn) ([]byte, gnet.Action) {
	a, ok := c.Context().(*arrival)
	if !ok {
		e.watchesSelf = true
		return nil, gnet.None
	}
	a.opened = true
	if e.loop == nil {
		el := c.EventLoop()
		e.loop = newLoop(e.server, func(f func()) { e.execute(el, f) })
		e.loop.wakeLater = e.wakeLater
		e.server.addLoop(e.loop)
	}
	limitUnsent(c.Fd(), unsentBytes)
	s := &socket{conn: c}
	p := &peer{loop: e.loop, wire: s, origin: a.from}
	c.SetContext(p)
	refused, why := e.server.admit()
	p.loop.opened(p, refused, why)
	return nil, actionAfter(s)
}

func (e *engine) OnTraffic(c gnet.Conn) gnet.Action {
	if c.Context() == e {
		_, _ = c.Next(-1)
		e.signalled = false
		e.loop.onWake()
		return gnet.None
	}
	p, ok := c.Context().(*peer)
	if !ok {
		return gnet.Close
	}
	// Taking everything keeps gnet's inbound buffer empty, so data is its read buffer and is valid until we return.
	data, _ := c.Next(-1)
	p.loop.traffic(p, data)
	return actionAfter(p.wire.(*socket))
}

func (e *engine) OnClose(c gnet.Conn, _ error) gnet.Action {
	if p, ok := c.Context().(*peer); ok {
		p.gotFIN = hasReceivedFIN(c.Fd()) // gnet closes the descriptor after this call
		p.wire.(*socket).dead = true
		p.loop.closed(p)
	}
	return gnet.None
}

// actionAfter returns gnet.Close if the connection died during the callback, so that gnet does not use it again.
func actionAfter(s *socket) gnet.Action {
	if s.dead {
		return gnet.Close
	}
	return gnet.None
}

func (e *engine) execute(el gnet.EventLoop, f func()) {
	e.gate.RLock()
	defer e.gate.RUnlock()
	if !e.shut {
		_ = el.Execute(context.Background(), task(f))
	}
}

// task adapts a function to gnet's Runnable.
type task func()

func (t task) Run(context.Context) error {
	t()
	return nil
}
