package netserver

import (
	"errors"
	"net"
	"slices"
	"sync"

	"github.com/leasemq/leasemq/internal/socketpair"
)

// streams are the connections of a Server that have goroutines of their own: those of the TLS port, and those that
// Connect makes.
type streams struct {
	server *Server

	mu      sync.Mutex
	turns   []*turns // nil until the first connection
	next    int      // of turns
	open    map[*stream]struct{}
	greeted map[*stream]struct{} // of open: those that their loop knows
	closed  bool                 // no more are taken
	running sync.WaitGroup
}

var errStopping = errors.New("the server stops")

// add takes a connection for the next loop, which does not know it yet. After an error c is closed.
func (a *streams) add(c net.Conn, addr string) (*stream, error) {
	socket, err := newRawSocket(c)
	if err != nil {
		_ = c.Close()
		return nil, err
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.closed {
		_ = c.Close()
		return nil, errStopping
	}
	if a.turns == nil {
		for range a.server.opts.Loops {
			t := startTurns(a.server)
			a.turns = append(a.turns, t)
			a.server.addLoop(t.loop)
		}
	}
	t := a.turns[a.next%len(a.turns)]
	a.next++
	st := &stream{turns: t, socket: socket, data: socket}
	st.peer = &peer{loop: t.loop, wire: st, addr: addr}
	a.open[st] = struct{}{}
	a.running.Add(1)
	return st, nil
}

// serve has the loop of a stream know it, and returns when the connection has ended.
func (a *streams) serve(st *stream, opened func()) {
	st.turns.mu.Lock()
	opened()
	a.mu.Lock()
	a.greeted[st] = struct{}{}
	a.mu.Unlock()
	st.turns.mu.Unlock()
	st.serve()
}

// remove ends what add began.
func (a *streams) remove(st *stream) {
	_ = st.socket.Close()
	a.mu.Lock()
	delete(a.open, st)
	delete(a.greeted, st)
	a.mu.Unlock()
	a.running.Done()
}

// closeUngreeted ends the connections whose loop does not know them yet, and lets no more come.
func (a *streams) closeUngreeted() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.closed = true
	for st := range a.open {
		if _, known := a.greeted[st]; !known {
			_ = st.socket.Close()
		}
	}
}

// stop closes all connections, and returns when their loops have ended.
func (a *streams) stop() {
	a.closeUngreeted()
	for _, t := range a.turns {
		t.execute(func() { // behind the last words of the loop
			for _, p := range slices.Clone(t.loop.peers) {
				p.wire.close()
			}
		})
	}
	a.running.Wait()
	for _, t := range a.turns {
		t.stop()
	}
}

// Connect returns a connection to the Handlers from within the process, which needs no port. It does not count against
// the cap on connections. name stands where others have their address. It is an address where the connection is for
// somebody who has one: who is at another machine must log in.
func (s *Server) Connect(name string) (net.Conn, error) {
	own, other, err := socketpair.New()
	if err != nil {
		return nil, err
	}
	st, err := s.streams.add(own, name)
	if err != nil {
		_ = other.Close()
		return nil, err
	}
	st.peer.own = true
	s.open.Add(1)
	s.served.Add(1)
	go func() {
		defer s.streams.remove(st)
		s.streams.serve(st, func() { st.turns.loop.opened(st.peer, 0, "") })
	}()
	return other, nil
}
