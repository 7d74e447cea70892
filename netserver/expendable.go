package netserver

import (
	"sync"

	"github.com/leasemq/leasemq/protocol"
)

// expendables holds the connections that give up their places when the server is at its connection limit. It is safe for
// concurrent use.
type expendables struct {
	mu    sync.Mutex
	peers map[*peer]struct{}
}

// IsCrowded reports whether less than a tenth of the server's connection limit is free.
func (p *peer) IsCrowded() bool {
	s := p.loop.server
	return 10*s.served.Load() > 9*int64(s.opts.MaxConnections)
}

// MakeExpendable lets the server close p to make room for a new connection. It returns false if the server is crowded,
// because a client whose connection was evicted would otherwise return and evict the next one.
func (p *peer) MakeExpendable() bool {
	if p.IsCrowded() {
		return false
	}
	p.loop.server.expendables.add(p)
	return true
}

func (e *expendables) add(p *peer) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.peers == nil {
		e.peers = map[*peer]struct{}{}
	}
	e.peers[p] = struct{}{}
}

func (e *expendables) remove(p *peer) {
	e.mu.Lock()
	defer e.mu.Unlock()
	delete(e.peers, p)
}

// take removes and returns any of the connections, or nil.
func (e *expendables) take() *peer {
	e.mu.Lock()
	defer e.mu.Unlock()
	for p := range e.peers {
		delete(e.peers, p)
		return p
	}
	return nil
}

// evictOne has one of the connections closed soon, and reports whether there was one.
func (e *expendables) evictOne() bool {
	p := e.take()
	if p == nil {
		return false
	}
	l := p.loop
	l.execute(func() {
		l.enter()
		defer l.leave()
		l.fail(p, protocol.TooManyConnections, "the broker needs the place of this connection for another one")
	})
	return true
}
