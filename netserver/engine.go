package netserver

import (
	"context"
	"errors"
	"net"
	"sync"

	"github.com/panjf2000/gnet/v2"
)

// engine is the glue between gnet and one loop: gnet's callbacks, translated. Each engine has one event loop, and is a
// gnet.Client since that is how gnet serves connections that others have accepted. Level-triggered only: with
// edge-triggered events gnet reads on after a write has failed, from whatever has reused the descriptor.
type engine struct {
	gnet.BuiltinEventEngine
	server *Server
	client *gnet.Client
	loop   *loop // made with the first connection; the event loop's own
	// self is a socket whose other end the event loop watches, with the engine as its context. signalled: a byte is in it.
	self                   net.Conn
	watchesSelf, signalled bool

	// Execute writes 8 bytes to the loop's event descriptor, whose number belongs to somebody else once a
	// stopping engine has closed it. So nothing is executed after shut, which OnShutdown sets before gnet
	// closes anything.
	gate sync.RWMutex
	shut bool
}

var _ gnet.EventHandler = (*engine)(nil)

// startEngine starts an event loop.
func startEngine(s *Server) (*engine, error) {
	e := &engine{server: s}
	var err error
	e.client, err = gnet.NewClient(e,
		gnet.WithNumEventLoop(1),
		gnet.WithReadBufferCap(readBufferBytes),
		gnet.WithTCPNoDelay(gnet.TCPDelay), // as the listener has set it, which is without a delay
		gnet.WithLogger(&gnetLog{log: s.log, died: s.engineDied}),
	)
	if err != nil {
		return nil, err
	}
	var watched net.Conn
	if e.self, watched, err = socketPair(); err != nil {
		return nil, err
	}
	defer watched.Close() // the event loop has a descriptor of its own
	if err := e.client.Start(); err != nil {
		_ = e.self.Close()
		return nil, err
	}
	if watched.LocalAddr() == nil || watched.RemoteAddr() == nil {
		return e, nil // gnet takes no such socket: wakes are handed on
	}
	if _, err := e.client.EnrollContext(watched, e); err != nil {
		e.stop()
		return nil, err
	}
	return e, nil
}

// wakeLater has the loop's wake run as traffic, so after the next poll. A task could run before that, also one that
// another goroutine is asked to add: that goroutine may get the processor at once.
func (e *engine) wakeLater() {
	if e.watchesSelf && !e.signalled {
		e.signalled = signal(e.self)
	}
	if !e.signalled {
		e.loop.handWakeOn()
	}
}

// stop closes all connections, and returns when the event loop has ended.
func (e *engine) stop() {
	_ = e.client.Stop()
	_ = e.self.Close()
}

// arrival is a connection on its way from the listener to an event loop.
type arrival struct {
	addr   string
	opened bool
}

// Why a connection was closed before it was opened.
var (
	errNoAddress  = errors.New("the system does not tell the address of a connection")
	errNotWatched = errors.New("the system does not watch another connection")
)

// enroll gives a connection to the event loop and returns when it has been opened there. c is closed in any case: the
// event loop has a descriptor of its own.
func (e *engine) enroll(c *net.TCPConn, addr string) error {
	local, hasLocal := c.LocalAddr().(*net.TCPAddr)
	remote, hasRemote := c.RemoteAddr().(*net.TCPAddr)
	if !hasLocal || !hasRemote {
		_ = c.Close()
		return errNoAddress
	}
	a := &arrival{addr: addr}
	// gnet puts the memory of these names into a pool of buffers when the connection ends, and they are shared.
	local.Zone, remote.Zone = "", ""
	if _, err := e.client.EnrollContext(c, a); err != nil {
		return err
	}
	if !a.opened {
		return errNotWatched
	}
	return nil
}

// OnShutdown runs when the engine is about to stop; connections still stand.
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
	p := &peer{loop: e.loop, wire: s, addr: a.addr}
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
	// All is taken, so gnet's inbound buffer is always empty and this is its read buffer, good until return.
	data, _ := c.Next(-1)
	p.loop.traffic(p, data)
	return actionAfter(p.wire.(*socket))
}

func (e *engine) OnClose(c gnet.Conn, _ error) gnet.Action {
	if p, ok := c.Context().(*peer); ok {
		p.wire.(*socket).dead = true
		p.loop.closed(p)
	}
	return gnet.None
}

// actionAfter is Close for a connection that died in the callback, so that gnet touches it no more.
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

// task is a function as gnet's Runnable.
type task func()

func (t task) Run(context.Context) error {
	t()
	return nil
}
