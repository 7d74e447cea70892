// Package netconn defines the interfaces between the network server and the code that answers requests, so that
// neither depends on the other.
package netconn

import (
	"crypto/tls"
	"net"
	"net/netip"

	"github.com/leasemq/leasemq/protocol"
)

// Peer is a connection as a Handler sees it. The network server implements it. All methods except Congested may be
// called only on the event loop that owns the connection.
type Peer interface {
	// Out returns the connection's output buffer. Append whole frames to it, and pass the result to SetOut before
	// anything else runs on the loop. The server writes the buffer at the end of the batch or wake in which it grew,
	// with one write per connection.
	Out() []byte
	// Room is like Out, but ensures capacity for at least n more bytes, using the server's buffer pool.
	Room(n int) []byte
	// SetOut replaces the output buffer. The server then owns the slice, so call Out again before appending more.
	SetOut([]byte)
	// Unsent returns the bytes of output that the kernel has not accepted yet, including those in Out.
	Unsent() int
	// Keep reports that the Handler holds n more bytes for the connection outside its output buffer, such as answers
	// that cannot be sent yet. A negative n releases bytes. They count toward the memory that all connections share.
	Keep(n int)
	// Congested reports whether much of the shared memory is in use, or would be with more bytes. Large answers should
	// then be produced only for clients that read. Any goroutine may call it.
	Congested(more int) bool
	// Fail sends the buffered output and a GOODBYE frame with status and reason, and then closes the connection.
	Fail(status protocol.Status, reason string)
	// Backlogged reports whether the connection has unparsed input, because a frame was refused for now, the client is
	// not reading its answers, or bytes are waiting in the socket.
	Backlogged() bool
	// ClosedByBroker reports, after the connection has ended, whether the broker ended it, with a GOODBYE or by
	// stopping the server.
	ClosedByBroker() bool
	// Context returns the value that SetContext stored.
	Context() any
	// SetContext stores the Handler's state for the connection.
	SetContext(any)
	// Addr returns the client's address, or the name of an in-process connection.
	Addr() string
	// InProcess reports whether the connection was made within this process. It may still act for the client at Addr.
	InProcess() bool
	// TLS returns the result of the handshake, or nil if the connection is not encrypted. If VerifiedChains is not
	// empty, the client has proved its identity, and PeerCertificates[0] is its certificate.
	TLS() *tls.ConnectionState
}

// IsRelayed reports whether p has reached this process through another node of a cluster. A Peer states that with the
// optional method Relayed.
func IsRelayed(p Peer) bool {
	r, ok := p.(interface{ Relayed() bool })
	return ok && r.Relayed()
}

// HasLocalAddr reports whether addr, an IP address with a port, is this process's end of p. A Peer states its end with the
// optional method LocalAddr.
func HasLocalAddr(p Peer, addr string) bool {
	l, hasMethod := p.(interface{ LocalAddr() net.Addr })
	want, err := netip.ParseAddrPort(addr)
	if !hasMethod || err != nil {
		return false
	}
	local, _ := l.LocalAddr().(*net.TCPAddr)
	got := local.AddrPort()
	return got.Port() == want.Port() && got.Addr().Unmap().WithZone("") == want.Addr().Unmap().WithZone("")
}

// EndedByFIN reports, after p has ended, whether the other side closed it in the ordinary way, and not with a reset or
// by falling silent. A Peer states that with the optional method EndedByFIN.
func EndedByFIN(p Peer) bool {
	e, ok := p.(interface{ EndedByFIN() bool })
	return ok && e.EndedByFIN()
}

// IsReceiving reports whether only a part of a frame has arrived on p. A Peer states that with the optional method
// Receiving.
func IsReceiving(p Peer) bool {
	r, ok := p.(interface{ Receiving() bool })
	return ok && r.Receiving()
}

// NumLanes is the number of lanes into which a Handler may divide the requests of a connection.
const NumLanes = 4

// Handler answers the requests of one event loop. Its methods run on that loop, one at a time and never nested.
//
// A Handler may also have the method Lane(protocol.Opcode) int, which returns 0 to NumLanes-1. Only the requests of one
// lane then keep their order. If Frame refuses a request, the server sets it aside with the later ones of its lane, and goes
// on with the connection's other lanes. After each Wake, the lanes of all connections take turns. A refused request that
// may have a large answer still stops its whole connection, as does the first HELLO.
//
// With the method AsideBytes() int, a Handler lets the requests that the whole server has set aside take so many bytes
// before they count toward the server's limit on memory.
type Handler interface {
	// Open is called for a new connection.
	Open(p Peer)
	// Frame is called with each complete frame. The header is a valid request header, and a connection's first frame is
	// HELLO. body stays valid until Flush(p) returns. If Frame returns false, the server presents the same frame again
	// after the loop's next Wake. Unless the Handler has lanes, it stops parsing the connection until then.
	Frame(p Peer, h protocol.Header, body []byte) bool
	// Flush ends a batch: the frames of p that Frame has accepted since the last Flush. They come from one network
	// read, or were left over from earlier ones. A large read is split into several batches. Flush is not called if
	// Frame panicked.
	Flush(p Peer)
	// Wake runs after the loop's wake function was called, once for any number of calls. A call during Wake causes one
	// more run.
	Wake()
	// Close is called when p has ended. From then on, p.Out returns nil, and p.SetOut and p.Fail do nothing.
	Close(p Peer)
	// Drain is called when a graceful shutdown begins.
	Drain()
	// Pending returns the number of answers that the Handler still owes to this loop's connections: those that wait for
	// the log, and waiting pops.
	Pending() int
}
