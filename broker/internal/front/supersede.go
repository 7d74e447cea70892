package front

import (
	"sync"

	"github.com/leasemq/leasemq/broker/internal/leader"
	"github.com/leasemq/leasemq/protocol"
)

// A request can wait in a network or in a frozen follower long after its client has moved to another connection. It
// must not take effect after the client's later requests. A HELLO therefore names the client and numbers the
// connection. The broker closes the older connection, and answers the HELLO when nothing of that connection can append
// any more. The client sends no request before that answer.
//
// Nothing is stored, and a client is forgotten when its newest connection has ended. That is safe because a connection
// carries requests only after this engine has answered its HELLO, and no connection outlives the engine's lead. A
// former leader cannot commit what it reads later.

const superseded = "the client has opened a newer connection"

// clients holds the newest claim of each client. It is safe for concurrent use.
type clients struct {
	mu     sync.Mutex // guards the claims too
	newest map[uint64]*claim
}

// claim is the place of a connection among those of its client.
type claim struct {
	client uint64
	number uint64
	conn   *conn
	// holds counts what may still append: the open connection, each of its jobs that writes, and the previous claim.
	holds int
	// ended is set by the next claim, and is called when holds reaches 0.
	ended func()
}

// supersede makes c the newest connection of its client, and sends the prepared answer to its HELLO.
func (l *Loop) supersede(c *conn, hello *leader.Request, r *protocol.HelloRequest) {
	clients := &l.front.clients
	k := &claim{client: r.ClientID, number: r.Connection, conn: c, holds: 1}
	previous, ok := clients.add(k, func() {
		l.call(func() {
			if c.closed {
				l.end(c, &hello.Call, nil)
			} else {
				l.answerNow(c, hello)
			}
			clients.release(k)
		})
	})
	switch {
	case !ok:
		l.end(c, &hello.Call, nil)
		c.peer.Fail(protocol.Timeout, superseded)
	case previous == nil:
		c.claim = k
		l.answerNow(c, hello)
	default:
		c.claim = k
		previous.loop.call(previous.closeSuperseded)
	}
}

// closeSuperseded ends a connection at once. The network server would report its end only after waiting for the peer,
// which may be frozen.
func (c *conn) closeSuperseded() {
	if !c.closed {
		c.peer.Fail(protocol.Timeout, superseded)
		c.loop.Close(c.peer)
	}
}

// add registers a claim, unless its client has a newer one. If the client has an older claim, add returns its
// connection, and previousEnded is called when that claim has ended. previousEnded must release k once.
func (cs *clients) add(k *claim, previousEnded func()) (previous *conn, ok bool) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	if old := cs.newest[k.client]; old != nil {
		if old.number >= k.number {
			return nil, false
		}
		k.holds++
		previous, old.ended = old.conn, previousEnded
	}
	if cs.newest == nil {
		cs.newest = map[uint64]*claim{}
	}
	cs.newest[k.client] = k
	return previous, true
}

// find returns the newest connection of a client if it has the given number, and otherwise nil.
func (cs *clients) find(client, number uint64) *conn {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	if k := cs.newest[client]; k != nil && k.number == number {
		return k.conn
	}
	return nil
}

// hold keeps a claim from ending until release is called. k may be nil.
func (cs *clients) hold(k *claim) {
	if k != nil {
		cs.mu.Lock()
		k.holds++
		cs.mu.Unlock()
	}
}

// release ends one hold of a claim. k may be nil. The caller must not hold the journal lock.
func (cs *clients) release(k *claim) {
	if k == nil {
		return
	}
	var ended func()
	cs.mu.Lock()
	if k.holds--; k.holds == 0 {
		if ended, k.ended = k.ended, nil; cs.newest[k.client] == k {
			delete(cs.newest, k.client)
		}
	}
	cs.mu.Unlock()
	if ended != nil {
		ended()
	}
}
