package client

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

const (
	// readBufferBytes: a large answer is read past the buffer, into its own memory.
	readBufferBytes = 32 << 10
	// smallFrameBytes is the length up to which a frame is copied into the writer's buffer: for fewer
	// bytes a copy is cheaper than one more element of the vector.
	smallFrameBytes  = 4 << 10
	writeBufferBytes = 64 << 10
	// lastWords is how long a connection that cannot be written to is still read, for its GOODBYE.
	lastWords = time.Second
	// proofOfLife is how long a write must have blocked to show that the peer made room for it. One that did
	// not block shows only that there was room here.
	proofOfLife = 10 * time.Millisecond
)

// conn is one connection, greeted. The supervisor's goroutine reads, and one more writes. A lone caller may borrow both
// roles (lone.go).
type conn struct {
	link     *link
	addr     string
	net      net.Conn
	socket   net.Conn // what net runs over; the same without TLS
	limits   limits
	hasUsers bool   // the broker: the connection has to log in
	numbered bool   // the broker has FeatureSupersede
	epoch    uint32 // of the broker
	born     time.Time
	moved    atomic.Int64 // ns after born at which the peer last gave a sign of life

	watchdog *time.Timer
	probed   atomic.Int64    // ns after born at which the newest probe was submitted
	looks    [2]atomic.Int64 // ns after born of the watchdog's last look and of the one before

	wake chan struct{} // room for one: there may be something to write
	dead chan struct{} // closed by fail
	once sync.Once
	err  error // why; set before dead is closed

	loan       loan
	unwritable atomic.Bool // a write has failed

	// The reader's.
	in      *bufio.Reader
	skip    int       // bytes of the frame handed out last that still lie in the buffer
	scratch []byte    // for answers longer than the buffer
	proof   time.Time // send time of the newest request that was answered

	hurried time.Time // the writer gathers nothing before

	// Guarded by writing, which is held from taking frames until they are written.
	writing  sync.Mutex
	frames   []*frame
	small    []byte
	vector   [][]byte
	left     net.Buffers // what a vectored write consumes
	open     int         // requests that were unanswered when it took the last ones
	writeErr error
}

// openAt makes a connection and greets the broker. The error is a *StatusError when the broker refused.
func (l *link) openAt(ctx context.Context, addr string) (*conn, error) {
	nc, err := l.opts.Dialer(ctx, addr)
	if err != nil {
		return nil, fmt.Errorf("leasemq: connect to %s: %w", addr, err)
	}
	raw := nc
	if l.opts.TLS != nil {
		if nc, err = l.secure(ctx, nc, addr); err != nil {
			return nil, fmt.Errorf("leasemq: connect to %s: %w", addr, err)
		}
	}
	c := &conn{
		link: l, addr: addr, net: nc, socket: raw, born: time.Now(),
		wake: make(chan struct{}, 1), dead: make(chan struct{}),
		small: make([]byte, 0, writeBufferBytes),
	}
	c.loan.init(raw)
	c.in = bufio.NewReaderSize(reads{c}, readBufferBytes)
	c.watchdog = time.AfterFunc(time.Hour, c.look)
	c.watchdog.Stop()
	release := context.AfterFunc(ctx, func() { nc.SetDeadline(time.Unix(1, 0)) })
	err = c.greet(l.helloRequest())
	if !release() && err == nil {
		err = ctx.Err()
	}
	if err != nil {
		nc.Close()
		err = whyNotSecure(err) // with TLS 1.3 a client learns only here that its certificate is refused
		if ctx.Err() != nil {
			err = fmt.Errorf("%w: %w", ctx.Err(), err)
		}
		return nil, fmt.Errorf("leasemq: HELLO to %s: %w", addr, err)
	}
	return c, nil
}

func (l *link) helloRequest() *protocol.HelloRequest {
	return &protocol.HelloRequest{
		MinVersion: protocol.Version, MaxVersion: protocol.Version,
		Features: protocol.Features, ClientInfo: l.opts.ClientInfo,
	}
}

// greet exchanges HELLO.
func (c *conn) greet(request *protocol.HelloRequest) error {
	const id = 1<<64 - 1 // of no call
	hello := protocol.BeginFrame(nil, protocol.Header{Opcode: protocol.OpHello, RequestID: id})
	hello = request.Append(hello)
	protocol.EndFrame(hello, 0)
	if _, err := c.net.Write(hello); err != nil {
		return err
	}
	for {
		h, body, err := c.next()
		switch {
		case err != nil:
			return err
		case h.Flags&protocol.FlagPush != 0:
			continue
		case h.Opcode != protocol.OpHello || h.RequestID != id:
			return fmt.Errorf("the first answer is to %s, request %d", h.Opcode, h.RequestID)
		case h.Status != protocol.OK:
			return statusError(h, body)
		}
		var answer protocol.HelloAnswer
		if err := answer.Decode(body); err != nil {
			return err
		}
		if answer.Version != protocol.Version {
			return fmt.Errorf("the broker chose protocol version %d, this side speaks %d", answer.Version, protocol.Version)
		}
		c.epoch, c.hasUsers = answer.Epoch, answer.Features&protocol.FeatureLogin != 0
		c.numbered = answer.Features&protocol.FeatureSupersede != 0
		if answer.Features&protocol.FeatureCluster != 0 {
			c.link.cluster.Store(true)
		}
		c.limits = limits{
			credit: int(answer.CreditBytes),
			frame:  lowered(answer.MaxFrameBytes, protocol.MaxFrameBytes),
			body:   lowered(answer.MaxBodyBytes, protocol.MaxBodyBytes),

			sessionCredit: answer.Features&protocol.FeatureSessionCredit != 0,
			closeGrace:    answer.Features&protocol.FeatureCloseGrace != 0,
			unseen:        answer.Features&protocol.FeatureUnseen != 0,
			ruleList:      answer.Features&protocol.FeatureRuleList != 0,
			reject:        answer.Features&protocol.FeatureReject != 0,
			progress:      answer.Features&protocol.FeatureProgress != 0,
			ownLengths:    answer.Features&protocol.FeatureOwnLengths != 0,
			priorities:    answer.Features&protocol.FeaturePriorities != 0,
		}
		return nil
	}
}

// lowered is the limit that the broker told, where that is lower than the wire format's.
func lowered(told uint32, most int) int {
	if told == 0 || int64(told) > int64(most) {
		return most
	}
	return int(told)
}

// run reads until the connection ends, and says why it did. Both its goroutines have ended then.
func (c *conn) run() error {
	var writer sync.WaitGroup
	writer.Go(c.write)
	c.watchdog.Reset(c.link.watchEvery())
	err := c.read()
	c.fail(err)
	c.watchdog.Stop()
	writer.Wait()
	var timeout net.Error
	if c.writeErr != nil && errors.As(c.err, &timeout) && timeout.Timeout() {
		return c.writeErr // the broker had no last words
	}
	return c.err
}

// look is the watchdog. A network can swallow a connection without a trace, and the kernel needs a quarter of an
// hour to notice: so a connection on which a request has waited for as long as the link's patience, and on
// which the peer gave no sign of life in that time, is given up.
func (c *conn) look() {
	select {
	case <-c.dead:
		return
	default:
	}
	c.looks[1].Store(c.looks[0].Load())
	c.looks[0].Store(int64(time.Since(c.born)))
	patience := time.Duration(c.link.patience.Load())
	silent := time.Since(c.born) - time.Duration(c.moved.Load())
	if silent >= patience && c.link.stalled(time.Now().Add(-patience)) {
		c.discardUnsent()
		c.fail(fmt.Errorf("leasemq: the broker has sent nothing for %v", silent.Round(time.Millisecond)))
		return
	}
	if c.link.cluster.Load() {
		if err := c.probe(silent); err != nil {
			c.discardUnsent()
			c.fail(err)
			return
		}
	}
	c.watchdog.Reset(c.link.watchEvery())
}

// readSince is a moment before what is being read now was sent. It is not the present: this process may have been
// stopped while the bytes lay in the socket. Since it goes on the watchdog has looked once at most, so the look before
// counts.
func (c *conn) readSince() time.Time { return c.born.Add(time.Duration(c.looks[1].Load())) }

// fail ends the connection because of err; only the first reason counts.
func (c *conn) fail(err error) {
	c.once.Do(func() {
		c.err = err
		close(c.dead)
		c.net.Close()
	})
}

func (c *conn) close() { c.fail(ErrClosed) }

func (c *conn) wakeWriter() {
	select {
	case c.wake <- struct{}{}:
	default:
	}
}

func (c *conn) sign() { c.moved.Store(int64(time.Since(c.born))) }

// reads is the network side of the read buffer.
type reads struct{ c *conn }

func (r reads) Read(b []byte) (int, error) {
	n, err := r.c.net.Read(b)
	if n > 0 {
		r.c.sign()
	}
	return n, err
}

// next returns the next frame. Its body is good until the next call, or for good if Opcode.AnswerAliasesFrame. GOODBYE
// is returned as the error that it carries.
func (c *conn) next() (h protocol.Header, body []byte, err error) {
	c.in.Discard(c.skip)
	c.skip = 0
	head, err := c.in.Peek(protocol.HeaderBytes)
	if err != nil {
		return h, nil, ended(err)
	}
	if h, err = protocol.ParseHeader(head); err != nil {
		return h, nil, fmt.Errorf("leasemq: broken frame from the broker: %w", err)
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

// endedWithin is ended for the middle of a frame. A broker has no way to say GOODBYE there.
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

// read takes answers and pushes until the connection ends.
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
	c.settle(x, h, body)
	c.link.answered(c, x)
	return lone, nil
}

// carriesAnswer tells whether the body of an answer is the one of its opcode; else it is an error's.
func carriesAnswer(s protocol.Status) bool { return s == protocol.OK || s == protocol.Empty }

// settle puts the answer into the call.
func (c *conn) settle(x *call, h protocol.Header, body []byte) {
	x.status = h.Status
	switch {
	case !carriesAnswer(h.Status):
		x.err = statusError(h, body)
	case h.Opcode.AnswerAliasesFrame():
		x.body, x.proof, x.awakeSince, x.arrivedAt = body, c.proof, c.link.awake.since(), time.Now()
	case x.answer != nil && (!x.abandoned || x.orphan != nil):
		if err := x.answer.Decode(body); err != nil {
			if !x.op().Repeatable() {
				err = fmt.Errorf("%w: %w", ErrOutcomeUnknown, err)
			}
			x.err = fmt.Errorf("leasemq: broken answer of the broker: %w", err)
		}
	}
	if x.sentAt.After(c.proof) {
		c.proof = x.sentAt
	}
}

// push handles what the broker sends unasked. Pushes of a newer broker are passed over.
func (c *conn) push(h protocol.Header, body []byte) {
	switch h.Opcode {
	case protocol.OpSessionEnded:
		pushed(body, c.link.pushed)
	case protocol.OpCancelled:
		pushed(body, c.link.cancelled)
	case protocol.OpLeaseChanged:
		pushed(body, c.link.changed)
	case protocol.OpFilterDiffers:
		pushed(body, c.link.filtered)
	case protocol.OpQueuesChanged:
		pushed(body, c.link.shared)
	case protocol.OpGroupByKey:
		pushed(body, c.link.byKey)
	case protocol.OpPrefetchRevoked:
		pushed(body, c.link.revoked)
	case protocol.OpDrain:
		c.link.draining.Store(true)
		c.link.outage(c.readSince(), 0)
	}
}

// pushed hands over what a push says; one that is broken is passed over.
func pushed[M any, B interface {
	*M
	protocol.Body
}](body []byte, to func(M)) {
	var m M
	if B(&m).Decode(body) == nil {
		to(m)
	}
}

const (
	// slowYield is how long letting others run may take before it is not done for restFor times as long: then
	// goroutines that compute are among them, and a request would stand behind each.
	slowYield = 2 * time.Millisecond
	restFor   = 100
	// gatherFrom is how many requests are unanswered where many goroutines make them.
	gatherFrom = 4
)

// gather lets goroutines run that are about to hand over requests, so that one write takes those of many.
func (c *conn) gather() {
	if c.open < gatherFrom {
		return
	}
	began := time.Now()
	if began.Before(c.hurried) {
		return
	}
	runtime.Gosched()
	if took := time.Since(began); took > slowYield {
		c.hurried = began.Add(restFor * took)
	}
}

// write sends what take gives until the connection ends.
func (c *conn) write() {
	for {
		c.writing.Lock()
		c.gather()
		c.frames = c.link.take(c, c.frames[:0], nil)
		some := len(c.frames) > 0
		if some {
			c.loan.recall()
			c.writeFrames()
		}
		c.writing.Unlock()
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
		c.awaitLastWords()
	}
	return err == nil
}

// awaitLastWords leaves the reader a moment to end the connection: what the broker had to say may still be in the socket.
func (c *conn) awaitLastWords() { c.net.SetReadDeadline(time.Now().Add(lastWords)) }

// send writes c.frames: the small ones in one buffer, the large ones where they are.
func (c *conn) send() error {
	small, vector := c.small[:0], c.vector[:0]
	run := -1 // where in small the last element of vector begins; -1: it is a large frame
	for _, f := range c.frames {
		b := f.b
		if len(b) > smallFrameBytes || len(small)+len(b) > cap(small) {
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
	// In pieces, so that a long frame on a slow network gives signs of life.
	for b := vector[0]; len(b) > 0; {
		n := min(len(b), mostWriteBytes)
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
		c.sign()
	}
}
