// Package conn is what a network server and whoever answers its requests know of each other.
package conn

import (
	"crypto/tls"

	"github.com/leasemq/leasemq/protocol"
)

// Peer is a connection as a Handler sees it; the network server implements it. Every method but Congested may be
// called only on the event loop that owns the connection.
type Peer interface {
	// Out is the connection's output buffer: append whole frames to it and hand the grown slice back with
	// SetOut before anything else runs on the loop. The server writes it out at the end of the network
	// batch, or of the wake-up, in which it grew: one write a connection.
	Out() []byte
	// Room is Out with room for at least n bytes more, taken from where the server keeps memory for that.
	Room(n int) []byte
	// SetOut replaces the output buffer. The slice belongs to the server afterwards: ask Out again.
	SetOut([]byte)
	// Unsent is how many bytes of output the system has not taken yet, Out included.
	Unsent() int
	// Keep tells that the Handler holds n bytes more for the connection, outside of its output buffer: answers that
	// are not ready to be sent. Negative: fewer. They are part of the memory that all connections share.
	Keep(n int)
	// Congested tells whether much of that memory is in use, or would be with more bytes. Large answers should then be
	// made only for clients that read. Any goroutine may call it.
	Congested(more int) bool
	// Fail sends what Out holds and a GOODBYE frame with status and reason, and closes the connection.
	Fail(status protocol.Status, reason string)
	// Backlogged tells whether bytes of the connection wait to be parsed: a frame was refused for now, its
	// answers are not read, or bytes lie in the socket.
	Backlogged() bool
	// ClosedByBroker tells, once the connection is gone, whether this side has ended it: with a GOODBYE, or because the
	// front stops.
	ClosedByBroker() bool
	// Context is what SetContext stored; the Handler keeps its state of the connection there.
	Context() any
	// SetContext stores the state of the connection.
	SetContext(any)
	// Addr is the remote address, for logs.
	Addr() string
	// InProcess tells whether the connection was made within this process, for whoever has Addr.
	InProcess() bool
	// TLS is what the handshake has established; nil: the connection is not encrypted. The client has proved who it is
	// where VerifiedChains is not empty: PeerCertificates[0] is its certificate then.
	TLS() *tls.ConnectionState
}

// Handler answers the requests of one event loop. All its methods run on that loop, one at a time, never
// one inside another.
type Handler interface {
	// Open tells of a new connection.
	Open(p Peer)
	// Frame hands over one complete frame: the first of a connection is HELLO, and the header is that of a
	// request. body stays as it is until Flush(p) has returned. false means: not now. The frame, and all
	// behind it, stay unparsed, and after the next Wake of the loop the same frame is handed over again.
	Frame(p Peer, h protocol.Header, body []byte) bool
	// Flush ends a batch: all frames of p since the last Flush came from one network read (or from what
	// earlier reads left), in order. It is called once for every run of accepted frames, in the middle of a
	// read when the batch is large, and not at all when Frame panicked.
	Flush(p Peer)
	// Wake runs after the loop's wake function was called, once for any number of calls before it. A call
	// that comes while Wake runs leads to one more run.
	Wake()
	// Close tells that p is gone. From then on p.Out is nil, and SetOut and Fail do nothing.
	Close(p Peer)
	// Drain tells that an orderly stop began.
	Drain()
	// Pending is the number of answers that the handler still owes to connections of this loop: gated
	// answers and parked pops.
	Pending() int
}
