package client

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/client/internal/locator"
	"github.com/leasemq/leasemq/protocol"
)

const (
	// readBufferBytes is the size of the read buffer. Larger answers are read into separate memory.
	readBufferBytes = 32 << 10
	// smallFrameBytes is the largest frame that is copied into the write buffer. Up to this size, a copy is cheaper
	// than another element in the vectored write.
	smallFrameBytes  = 4 << 10
	writeBufferBytes = 64 << 10
	// goodbyeWait is how long the reader keeps reading after a write has failed, to receive the broker's GOODBYE.
	goodbyeWait = time.Second
	// proofOfLife is how long a write must have blocked to prove that the peer is reading. A faster write proves only
	// that the local socket buffer had room.
	proofOfLife = 10 * time.Millisecond
)

// conn is one connection to a broker, after HELLO. The supervisor's goroutine reads from it, and a second goroutine
// writes. A lone caller may borrow both roles (link_lone.go).
type conn struct {
	link         *link // nil until the connection is attached
	endpoint     locator.Endpoint
	broker       locator.Broker
	number       uint64 // among the client's connections; see connector.supersede
	net          net.Conn
	socket       net.Conn // the connection below TLS; the same as net without TLS
	limits       limits
	hasUsers     bool // the broker requires a login
	born         time.Time
	lastActivity atomic.Int64 // the peer's latest sign of life, in ns after born
	handling     atomic.Bool  // the reader has read bytes, and does not wait for more yet

	watchdog *time.Timer
	probed   atomic.Int64    // when the latest probe was submitted, in ns after born
	caughtUp [2]atomic.Int64 // the latest and previous check at which no bytes waited for the reader, in ns after born

	wake chan struct{} // signals that there may be something to write
	dead chan struct{} // closed by fail
	once sync.Once
	err  error // why the connection ended; set before dead is closed

	loan       loan
	unwritable atomic.Bool // a write has failed

	// Only the reader uses these fields.
	in      *bufio.Reader
	skip    int       // the bytes of the previous frame that are still in the buffer
	scratch []byte    // for answers that are larger than the buffer
	proof   time.Time // the latest send time among the answered requests

	yields yieldBudget // only the writer uses it

	// Guarded by writing, which is held from taking frames until they are written.
	writing  sync.Mutex
	frames   []*frame
	small    []byte
	vector   [][]byte
	left     net.Buffers // the part of vector that is not yet written
	open     int         // the number of unanswered requests after the latest take
	writeErr error
}

// newConn returns a connection that has yet to exchange HELLO.
func newConn(nc, socket net.Conn, e locator.Endpoint) *conn {
	c := &conn{
		endpoint: e, net: nc, socket: socket, born: time.Now(),
		wake: make(chan struct{}, 1), dead: make(chan struct{}),
		small: make([]byte, 0, writeBufferBytes),
	}
	c.initLoan()
	c.in = bufio.NewReaderSize(reads{c}, readBufferBytes)
	c.watchdog = time.AfterFunc(time.Hour, c.checkAlive)
	c.watchdog.Stop()
	return c
}

// run starts the writer and reads until the connection ends. It returns the cause after the writer has exited.
func (c *conn) run() error {
	var writer sync.WaitGroup
	writer.Go(c.write)
	c.watchdog.Reset(c.link.watchEvery())
	err := c.read()
	c.fail(err)
	c.watchdog.Stop()
	writer.Wait()
	c.writing.Lock() // other goroutines may write too, but none blocks on the closed socket
	defer c.writing.Unlock()
	var timeout net.Error
	if c.writeErr != nil && errors.As(c.err, &timeout) && timeout.Timeout() {
		return c.writeErr // no GOODBYE arrived
	}
	return c.err
}

// checkAlive is the watchdog. A network can drop a connection silently, which the kernel takes about 15 minutes to
// notice. checkAlive therefore closes the connection if a request has been unanswered for the link's stall timeout, and
// the peer has shown no sign of life for as long.
func (c *conn) checkAlive() {
	select {
	case <-c.dead:
		return
	default:
	}
	if now := time.Since(c.born); !hasUnreadBytes(c.socket) && !c.handling.Load() {
		c.caughtUp[1].Store(c.caughtUp[0].Swap(int64(now)))
	}
	if err := c.checkPeer(); err != nil {
		c.discardUnsent()
		c.fail(err)
		return
	}
	c.watchdog.Reset(c.link.watchEvery())
}

// checkPeer returns an error if the peer has been silent for too long. The peer is not to blame while bytes wait for the
// reader, which happens if this process was suspended or is short of CPU time. Closing the connection then would start
// the close grace of its sessions when the process is least able to reconnect.
func (c *conn) checkPeer() (err error) {
	if c.handling.Load() {
		return nil
	}
	lastActivity := c.lastActivity.Load()
	silent := time.Since(c.born) - time.Duration(lastActivity)
	if timeout := time.Duration(c.link.stallTimeout.Load()); silent >= timeout && c.link.stalled(time.Now().Add(-timeout)) {
		err = fmt.Errorf("leasemq: the broker has sent nothing for %v", silent.Round(time.Millisecond))
	} else if c.link.connector.locator.HasUsedCluster() {
		err = c.probe(silent)
	}
	if err != nil && (hasUnreadBytes(c.socket) || c.lastActivity.Load() != lastActivity) {
		return nil
	}
	return err
}

// readSince returns a time before the broker sent whatever is being read now. The current time would be wrong, because
// this process may have been suspended or short of CPU time while the bytes waited. The latest check may have missed
// bytes that were being passed to the reader, so the previous check counts.
func (c *conn) readSince() time.Time { return c.born.Add(time.Duration(c.caughtUp[1].Load())) }

// fail closes the connection with the cause err. Only the first cause is kept.
func (c *conn) fail(err error) {
	c.once.Do(func() {
		c.err = err
		close(c.dead)
		c.net.Close()
	})
}

// Close implements locator.Conn.
func (c *conn) Close() { c.fail(ErrClosed) }

// Broker implements locator.Conn.
func (c *conn) Broker() locator.Broker { return c.broker }

func (c *conn) wakeWriter() {
	select {
	case c.wake <- struct{}{}:
	default:
	}
}

func (c *conn) markActivity() { c.lastActivity.Store(int64(time.Since(c.born))) }

// reads is the source of the read buffer. It records each successful read as a sign of life.
type reads struct{ c *conn }

func (r reads) Read(b []byte) (int, error) {
	r.c.handling.Store(false)
	n, err := r.c.net.Read(b)
	if n > 0 {
		r.c.handling.Store(true)
		r.c.markActivity()
	}
	return n, err
}

// next returns the next frame. Its body is valid until the next call, or indefinitely if Opcode.AnswerAliasesFrame is
// true. A GOODBYE is returned as an error.
func (c *conn) next() (h protocol.Header, body []byte, err error) {
	c.in.Discard(c.skip)
	c.skip = 0
	head, err := c.in.Peek(protocol.HeaderBytes)
	if err != nil {
		return h, nil, ended(err)
	}
	if h, err = protocol.ParseHeader(head); err != nil {
		if bytes.HasPrefix(head, []byte("HTTP/")) {
			return h, nil, errHTTP
		}
		return h, nil, fmt.Errorf("leasemq: invalid frame from the broker: %w", err)
	}
	c.in.Discard(protocol.HeaderBytes)
	n := int(h.BodyLen)
	switch {
	case h.Opcode.AnswerAliasesFrame() && carriesAnswer(h.Status):
		body = newBody(n)
		_, err = io.ReadFull(c.in, body)
	case n <= c.in.Size():
		body, err = c.in.Peek(n)
		c.skip = len(body)
	default:
		if n > cap(c.scratch) {
			c.scratch = make([]byte, n)
		}
		body = c.scratch[:n]
		_, err = io.ReadFull(c.in, body)
	}
	if err != nil {
		return h, nil, endedWithin(err)
	}
	if h.Opcode == protocol.OpGoodbye {
		return h, nil, statusError(h, body)
	}
	if h.Flags&(protocol.FlagAnswer|protocol.FlagPush) == 0 {
		return h, nil, fmt.Errorf("leasemq: the broker sent a %s that is neither answer nor push", h.Opcode)
	}
	return h, body, nil
}

// endedWithin is like ended, for a read error in the middle of a frame, where the broker cannot send a GOODBYE.
func endedWithin(err error) error {
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return fmt.Errorf("leasemq: the connection ended in the middle of an answer: the broker was killed, or it closed the connection "+
			"because answers were not read (%s; its log has the reason): %w", protocol.SlowConsumer, err)
	}
	return ended(err)
}

func ended(err error) error {
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return fmt.Errorf("leasemq: the broker closed the connection: %w", err)
	}
	return fmt.Errorf("leasemq: read: %w", err)
}

// read handles answers and pushes until the connection ends.
func (c *conn) read() error {
	for {
		lone, err := c.readFrame()
		if err != nil {
			return err
		}
		c.lend(lone && c.in.Buffered() == c.skip)
	}
}

// readFrame handles the next frame. lone reports that it answered a call that could have borrowed the connection.
func (c *conn) readFrame() (lone bool, err error) {
	h, body, err := c.next()
	if err != nil {
		return false, err
	}
	if h.Flags&protocol.FlagPush != 0 {
		c.push(h, body)
		return false, nil
	}
	x, err := c.link.claim(c, h)
	if err != nil {
		return false, err
	}
	lone = x.lone
	c.storeAnswer(x, h, body)
	c.link.answered(c, x)
	return lone, nil
}

// carriesAnswer reports whether an answer with status s has its opcode's body rather than an error body.
func carriesAnswer(s protocol.Status) bool { return s == protocol.OK || s == protocol.Empty }

// storeAnswer decodes an answer into its call.
func (c *conn) storeAnswer(x *call, h protocol.Header, body []byte) {
	x.status = h.Status
	switch {
	case !carriesAnswer(h.Status):
		refusal := statusError(h, body)
		refusal.suggestRemedy(x, c.limits.version)
		x.err = refusal
	case h.Opcode.AnswerAliasesFrame() && x.answer == nil: // the caller decodes it
		x.body, x.proof, x.awakeSince, x.arrivedAt = body, c.proof, c.link.awake.since(), time.Now()
	case x.answer != nil && (!x.abandoned || x.orphan != nil):
		if err := protocol.DecodeAnswer(x.answer, body); err != nil {
			if !x.op().Repeatable() {
				err = fmt.Errorf("%w: %w", ErrOutcomeUnknown, err)
			}
			x.err = fmt.Errorf("leasemq: invalid answer from the broker: %w", err)
		}
	}
	if x.sentAt.After(c.proof) {
		c.proof = x.sentAt
	}
}

// push handles a frame that the broker sent without a request.
func (c *conn) push(h protocol.Header, body []byte) {
	if h.Opcode == protocol.OpDrain {
		c.link.draining.Store(true)
	}
	c.link.onPush(h.Opcode, body, c.readSince())
}

// write is the writer goroutine. It sends queued calls until the connection ends.
func (c *conn) write() {
	for {
		some := c.writeQueued()
		if c.unwritable.Load() {
			return
		}
		if !some {
			select {
			case <-c.wake:
			case <-c.dead:
				return
			}
		}
	}
}

// writeQueued sends the next queued calls, and reports whether there were any. Any goroutine may call it.
func (c *conn) writeQueued() bool {
	c.writing.Lock()
	defer c.writing.Unlock()
	if c.unwritable.Load() {
		return false
	}
	c.gather()
	if len(c.frames) == 0 {
		return false
	}
	c.loan.recall()
	c.writeFrames()
	return true
}

// writeFrames sends and releases c.frames, and reports whether the connection can still be written to.
func (c *conn) writeFrames() bool {
	err := c.send()
	for i, f := range c.frames {
		f.release()
		c.frames[i] = nil
	}
	if err != nil {
		c.writeErr = fmt.Errorf("leasemq: write: %w", err)
		c.unwritable.Store(true)
		c.awaitGoodbye()
	}
	return err == nil
}

// awaitGoodbye gives the reader a short deadline after a failed write. The broker's GOODBYE may still be in the socket.
func (c *conn) awaitGoodbye() { c.net.SetReadDeadline(time.Now().Add(goodbyeWait)) }

// send writes c.frames. It combines small frames in one buffer, and writes large ones without copying.
func (c *conn) send() error {
	small, vector := c.small[:0], c.vector[:0]
	run := -1 // the offset in small of vector's last element; -1 if that element is a large frame
	for _, f := range c.frames {
		b := f.b
		if len(b) > smallFrameBytes || len(c.frames) == 1 || len(small)+len(b) > cap(small) {
			vector, run = append(vector, b), -1
			continue
		}
		at := len(small)
		small = append(small, b...)
		if run < 0 {
			run = at
			vector = append(vector, nil)
		}
		vector[len(vector)-1] = small[run:]
	}
	c.vector = vector
	if len(vector) > 1 {
		c.left = vector
		began := time.Now()
		_, err := c.left.WriteTo(c.net)
		c.wrote(began)
		clear(vector)
		return err
	}
	// Write in pieces, so that a large frame on a slow network still produces signs of life.
	for b := vector[0]; len(b) > 0; {
		n := min(len(b), maxWriteBytes)
		began := time.Now()
		_, err := c.net.Write(b[:n])
		c.wrote(began)
		if err != nil {
			return err
		}
		b = b[n:]
	}
	return nil
}

func (c *conn) wrote(began time.Time) {
	if time.Since(began) >= proofOfLife {
		c.markActivity()
	}
}
