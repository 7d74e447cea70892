package leader

import (
	"sync/atomic"

	"github.com/leasemq/leasemq/broker/internal/leader/waitlist"
	"github.com/leasemq/leasemq/broker/internal/leader/waits"
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/protocol"
)

// Receiver is a client that can receive messages. Any goroutine may call its methods, unless they say otherwise.
type Receiver interface {
	request.Client
	// NewPop returns an unused Pop, which may still have the buffers of an earlier one. It is called by Handler.Read.
	NewPop() *Pop
	// Room returns how many of n bytes the next answer to a pop may have; 0 means that the pop must wait.
	Room(n int) int
	// Granted adds n, which may be negative, to the bytes of the answers that are on their way to the client.
	Granted(n int)
	// Congested reports whether all clients together have much unread output.
	Congested() bool
	// Reading reports whether the client is known to read its output.
	Reading() bool
	// Answer hands over a pop that has waited and is decided now. It is called under the journal lock.
	Answer(w *Pop)
	// WatchRoom asks for a call of Leader.ResumePops when Room is no longer 0. It is called under the journal lock.
	WatchRoom()
	// Reply sends the frame that answers a WAIT when the log is stable up to gate. It is called without the lock.
	Reply(call request.Call, frame []byte, gate uint64)
}

// Conn is what the leader keeps for one client.
type Conn struct {
	Receiver
	Features uint64 // negotiated with the client
	Version  uint8  // of the protocol, negotiated with the client

	waits         waits.Conn // for jobs
	waiting       waitlist.Conn[*Pop]
	suspectHolder uint64      // the session that last received a suspect over this connection
	sawOwnLengths atomic.Bool // see encoder.Pop
}

// HasWaits reports whether a WAIT of c is unanswered. It needs no lock.
func (c *Conn) HasWaits() bool { return c.waits.HasWaits() }

// ContinuesStream reports whether the body of a WAIT asks for the output after an earlier answer to c. It needs no lock.
func (c *Conn) ContinuesStream(body []byte) bool {
	var r protocol.WaitRequest
	return r.Decode(body) == nil && c.waits.Continues(&r)
}

// ResumePops retries the pops and waits of c that have found no room in its output. Serve must follow.
func (ld *Leader) ResumePops(c *Conn) {
	ld.waiting.OutputDrained(&c.waiting)
	ld.waits.Resume(&c.waits)
}

// RefusePops answers the waiting pops and waits of c with DRAINING.
func (ld *Leader) RefusePops(c *Conn) {
	ld.pops.refuseWith(c.waiting.Pops(), node.ErrStopping)
	ld.waits.WakeAll(&c.waits)
}

// DropPops forgets the waiting pops and waits of a client that has disconnected.
func (ld *Leader) DropPops(c *Conn) {
	ld.waits.WakeAll(&c.waits)
	for len(c.waiting.Pops()) > 0 {
		w := c.waiting.Pops()[0]
		ld.waiting.Remove(w)
		w.EndInFlight()
	}
	ld.waiting.OutputDrained(&c.waiting)
}

// awaitOutput arranges for w to be retried when its connection has room for output. It ignores a closed connection, whose
// pop a worker may still have.
func (ps *pops) awaitOutput(w *Pop) {
	if c := w.conn; !c.Gone() && ps.waiting.AwaitOutput(&c.waiting, w.sub, w.Began) {
		c.WatchRoom()
	}
}
