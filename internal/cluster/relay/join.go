package relay

import (
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/leasemq/leasemq/internal/system/socketpair"
)

const (
	// An idle connection holds only small buffers. io.Copy would hold a pipe in each direction, and so four descriptors.
	smallBytes, largeBytes = 2 << 10, 256 << 10
	// lingerTime is how long one direction may go on after the other has ended. A client needs it to read a GOODBYE.
	lingerTime = 2 * time.Second
	// writeTimeout frees the connection of a client that has stopped reading. The leader has closed its end long before.
	writeTimeout = time.Minute
)

var largeBuffers = sync.Pool{New: func() any { return new([largeBytes]byte) }}

// handOver gives a connection to the server of a route. A server needs a socket, so it gets one end of a pair if the
// connection is encrypted between the nodes. handOver then copies bytes until the connection ends.
func handOver(route *route, c Conn, client netip.AddrPort, overTLS, relayed bool) error {
	serve := route.server.Serve
	if relayed {
		serve = route.server.ServeRelayed
	}
	if _, isSocket := c.(syscall.Conn); isSocket {
		return serve(c, client, overTLS)
	}
	defer c.Close()
	own, other, err := socketpair.New()
	if err != nil {
		return err
	}
	defer own.Close()
	gotFIN := new(atomic.Bool)
	if err = serve(serverEnd{other, gotFIN}, client, overTLS); err == nil {
		join(route.ctx, c, relayEnd{own, gotFIN}, never)
	}
	return err
}

// A socket pair has no reset, so its ends share a flag that tells FIN from any other close.
type (
	relayEnd struct {
		*net.UnixConn
		sentFIN *atomic.Bool
	}
	serverEnd struct {
		*net.UnixConn
		gotFIN *atomic.Bool
	}
)

// CloseWrite implements Conn.
func (e relayEnd) CloseWrite() error {
	e.sentFIN.Store(true)
	return e.UnixConn.CloseWrite()
}

// EndedByFIN implements the optional method of Server.Serve's connection.
func (e serverEnd) EndedByFIN() bool { return e.gotFIN.Load() }

func never() bool { return false }

// join copies bytes both ways until either side or ctx ends, and then closes both connections. It also ends if isStale
// reports true after a read from the client.
//
// The leader gets FIN only if the client has sent one, because FIN after a will can mean that the client has died. Any
// other end is a reset, even the death of this process. The reset also discards the bytes that the leader has not
// received. After a partition, the operating system would otherwise deliver them at any later time.
func join(ctx context.Context, client, leader Conn, isStale func() bool) {
	if socket, ok := leader.(interface{ SetLinger(seconds int) error }); ok {
		_ = socket.SetLinger(0)
	}
	abort := func() {
		leader.Close()
		client.Close()
	}
	defer abort()
	defer context.AfterFunc(ctx, abort)()
	lingering := sync.OnceValue(func() *time.Timer { return time.AfterFunc(lingerTime, abort) })
	var other sync.WaitGroup
	other.Go(func() {
		_ = copyBytes(client, leader, never)
		_ = client.CloseWrite()
		lingering()
	})
	switch copyBytes(leader, client, isStale) {
	case io.EOF:
		_ = leader.CloseWrite()
	case errNotWritten: // the client has yet to read why the leader has closed the connection
	default:
		abort()
	}
	lingering()
	other.Wait()
	lingering().Stop()
}

var (
	errStale      = errors.New("the client may have given up")
	errNotWritten = errors.New("the other side takes no more bytes")
)

// copyBytes returns errStale, errNotWritten or the error of a read. It borrows a large buffer while reads fill the
// buffer that it has.
func copyBytes(dst, src Conn, isStale func() bool) error {
	small := make([]byte, smallBytes)
	for {
		full, err := copyOnce(dst, src, small, isStale)
		if full && err == nil {
			large := largeBuffers.Get().(*[largeBytes]byte)
			for full && err == nil {
				full, err = copyOnce(dst, src, large[:], isStale)
			}
			largeBuffers.Put(large)
		}
		if err != nil {
			return err
		}
	}
}

// copyOnce copies one read, and reports whether it has filled buf.
func copyOnce(dst, src Conn, buf []byte, isStale func() bool) (full bool, err error) {
	n, err := src.Read(buf)
	if n > 0 {
		_ = dst.SetWriteDeadline(time.Now().Add(writeTimeout))
		if isStale() {
			return false, errStale
		}
		if _, err := dst.Write(buf[:n]); err != nil {
			return false, errNotWritten
		}
	}
	return n == len(buf), err
}
