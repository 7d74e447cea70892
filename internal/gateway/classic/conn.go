package classic

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/leasemq/leasemq/internal/gateway/bridge"
	"github.com/leasemq/leasemq/internal/gateway/remoting"
	"github.com/leasemq/leasemq/internal/system/loginlimit"
	"github.com/leasemq/leasemq/protocol"
)

const (
	// idleLimit is RocketMQ's. Clients send a heartbeat or ask for routes every 30 s.
	idleLimit = 2 * time.Minute
	// maxSendBytes limits the body of a send, or of a response. maxOtherBytes limits that of other requests.
	maxSendBytes  = protocol.MaxBodyBytes + 64<<10
	maxOtherBytes = 512 << 10
	// A signature covers the body, so the body must be read first. Over all connections that have shown no access key,
	// only maxUnprovenBodies above smallBodyBytes are read at a time, each within unprovenTimeout.
	smallBodyBytes    = 64 << 10
	maxUnprovenBodies = 16
	unprovenTimeout   = 10 * time.Second
	// The gateway stops reading from a connection with this many unwritten bytes, waiting requests, or queued sends.
	maxUnwrittenBytes = 1 << 20
	maxWaiting        = 8192
	maxQueuedSends    = 1024
	maxQueuedBytes    = 4 * maxSendBytes
)

// conn is the connection of a client, which may have many producers and consumers. One goroutine reads the requests and
// handles them in order. A second one passes sends to the broker, and a third writes.
type conn struct {
	g              *Gateway
	stream, socket net.Conn
	from           string
	peer           peer
	broadcasts     broadcasts

	reading     context.Context // ends when no more requests are read
	stopReading context.CancelFunc
	waiting     *semaphore.Weighted // the requests that will be answered later, except the pulls of consumers
	sends       chan *queuedSend
	queuedBytes *semaphore.Weighted
	// Until this time in Unix nanoseconds, the client may seem silent only because its requests wait behind its sends.
	unreadUntil atomic.Int64
	hasSent     atomic.Bool
	readsIPv6   atomic.Bool // the client can decode a message with an IPv6 address

	// These fields belong to the goroutine that reads.
	proven    loginlimit.Proven
	signed    bool // a request had a valid access key
	consumers map[consumerKey]*consumer

	mu        sync.Mutex
	changed   sync.Cond
	unwritten []byte
	closed    bool // nothing more is accepted for writing
}

func newConn(g *Gateway, stream, socket net.Conn) *conn {
	c := &conn{
		g: g, stream: stream, socket: socket, from: socket.RemoteAddr().String(),
		waiting: semaphore.NewWeighted(maxWaiting), consumers: map[consumerKey]*consumer{},
		sends: make(chan *queuedSend, maxQueuedSends), queuedBytes: semaphore.NewWeighted(maxQueuedBytes),
	}
	c.peer.init()
	c.broadcasts.peeks, c.broadcasts.starts = semaphore.NewWeighted(parallelPeeks), map[consumerKey]*broadcastStart{}
	c.changed.L = &c.mu
	c.reading, c.stopReading = context.WithCancel(g.Running)
	return c
}

func (c *conn) serve() {
	defer c.socket.Close()
	defer context.AfterFunc(c.g.Running, func() { c.socket.Close() })()
	context.AfterFunc(c.reading, func() { c.socket.SetReadDeadline(time.Now()) })
	// If the gateway is killed, a reset makes old Java clients give up their pulls. After a regular close, they wait
	// for their timeout.
	if tcp, ok := c.socket.(*net.TCPConn); ok {
		tcp.SetLinger(0)
		defer tcp.SetLinger(-1)
	}
	var workers sync.WaitGroup
	workers.Go(c.writeAll)
	workers.Go(c.forwardSends)
	if err := c.readAll(); errors.Is(err, remoting.ErrMalformed) {
		c.g.Metrics.RefusedConnections.WithLabelValues("malformed").Inc()
		c.g.Log.Warn("closed the connection of a classic client", "from", c.from, "error", err)
	}
	draining := c.reading.Err() != nil
	c.stopReading()
	close(c.sends)
	for _, x := range c.consumers {
		x.disconnect(c)
	}
	if draining {
		c.waiting.Acquire(c.g.Running, maxWaiting)
	}
	c.stopWriting()
	workers.Wait()
}

func (c *conn) readAll() error {
	in := bufio.NewReaderSize(c.stream, 16<<10)
	for {
		c.awaitRoom()
		if err := c.limitRead(idleLimit); err != nil {
			return err
		}
		f, bodyBytes, err := remoting.ReadHeader(in)
		if err != nil {
			return err
		}
		r := &request{Frame: f, conn: c, began: time.Now()}
		limit := maxOtherBytes
		if f.Response || r.isSend() {
			limit = maxSendBytes
		}
		if bodyBytes > limit || f.Response && !c.peer.awaits(f.ID) {
			if _, err := in.Discard(bodyBytes); err != nil {
				return err
			}
			if f.Response {
				continue
			}
			r.fail(bridge.Refuse(bridge.BodyTooLarge, "the body has %d bytes; the limit is %d",
				bodyBytes, min(limit, protocol.MaxBodyBytes)))
			continue
		}
		if f.Body, err = c.readBody(in, bodyBytes); err != nil {
			return err
		}
		if f.Response {
			c.peer.noteResponse(f)
		} else if err := r.handle(); err != nil {
			r.fail(err)
		}
	}
}

// limitRead sets the deadline of the next reads. It fails after stopReading, whose deadline it may have replaced.
func (c *conn) limitRead(timeout time.Duration) error {
	c.socket.SetReadDeadline(time.Now().Add(timeout))
	return c.reading.Err()
}

func (c *conn) readBody(in io.Reader, size int) ([]byte, error) {
	if size > smallBodyBytes && !c.signed && c.g.Keys() != nil {
		if err := c.limitRead(unprovenTimeout); err != nil {
			return nil, err
		}
		if err := c.g.unproven.Acquire(c.reading, 1); err != nil {
			return nil, err
		}
		defer c.g.unproven.Release(1)
	}
	body := make([]byte, size)
	_, err := io.ReadFull(in, body)
	return body, err
}

// write queues a frame without blocking, and reports whether the connection is still open.
func (c *conn) write(f *remoting.Frame) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.closed {
		c.unwritten = f.Append(c.unwritten)
		c.changed.Broadcast()
	}
	return !c.closed
}

func (c *conn) hasRoom() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.unwritten) < maxUnwrittenBytes
}

func (c *conn) awaitRoom() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for len(c.unwritten) >= maxUnwrittenBytes && !c.closed {
		c.changed.Wait()
	}
}

func (c *conn) stopWriting() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closed = true
	c.changed.Broadcast()
}

// writeAll writes the frames that have accumulated with one system call.
func (c *conn) writeAll() {
	var frames []byte
	for {
		c.mu.Lock()
		for len(c.unwritten) == 0 && !c.closed {
			c.changed.Wait()
		}
		frames, c.unwritten = c.unwritten, frames[:0]
		c.changed.Broadcast()
		c.mu.Unlock()
		if len(frames) == 0 {
			return
		}
		c.socket.SetWriteDeadline(time.Now().Add(bridge.CallTimeout))
		if _, err := c.stream.Write(frames); err != nil {
			c.stopWriting()
			// A client that has closed the connection may have left commits in it, which are still worth reading.
			if errors.Is(err, os.ErrDeadlineExceeded) {
				c.socket.Close()
			}
			return
		}
		if cap(frames) > maxUnwrittenBytes {
			frames = nil
		}
	}
}
