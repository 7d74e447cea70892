package client

import (
	"context"
	"net"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// A call normally passes through three goroutines: its caller, the writer and the reader. Each hand-over wakes a
// thread, and together they cost more than a round trip on the loopback. So while one caller sends one small request
// after another, the reader lends it the connection, and the caller writes the request and reads the answer itself.
//
// The borrower handles only the answer to its own request. The reader takes the connection back as soon as anything
// else is sent or received, the borrower's context ends, or no call has come for lendFor. A push or the end of the
// connection is therefore noticed at most two such periods late.

const (
	lendAfter = 4 // lone calls in a row
	lendFor   = 5 * time.Millisecond
)

// loan is the state of a connection's lending.
type loan struct {
	possible bool          // a small write to the idle connection cannot block
	free     chan struct{} // holds a token while the connection is lent and no caller uses it
	recalled chan struct{} // signals that the reader must take the connection back
	recall   func()
	uses     atomic.Uint32

	// Only the reader uses these fields.
	streak int
	timer  *time.Timer
}

func (o *loan) init(raw net.Conn) {
	_, o.possible = raw.(*net.TCPConn)
	o.free, o.recalled = make(chan struct{}, 1), make(chan struct{}, 1)
	o.recall = func() {
		select {
		case o.recalled <- struct{}{}:
		default:
		}
	}
	o.timer = time.NewTimer(time.Hour)
	o.timer.Stop()
}

// idle reports whether no call is queued or unanswered. The caller holds mu.
func (l *link) idle() bool {
	return len(l.pending) == 0 && l.urgent.empty() && l.replies.empty() && l.pops.empty() && l.ordinary.empty()
}

// lend is called by the reader after an answer. If lone calls have followed each other, it returns only when the reader
// is needed again.
func (c *conn) lend(lone bool) {
	o := &c.loan
	if o.streak++; !lone || !o.possible {
		o.streak = 0
	}
	if o.streak < lendAfter {
		return
	}
	o.streak = 0
	select { // discard a recall from before this loan
	case <-o.recalled:
	default:
	}
	c.link.mu.Lock()
	idle := c.link.idle()
	c.link.mu.Unlock()
	if !idle {
		return
	}
	o.free <- struct{}{}
	for used := true; used; {
		before := o.uses.Load()
		o.timer.Reset(lendFor)
		used = false
		select {
		case <-o.timer.C:
			used = o.uses.Load() != before
		case <-o.recalled:
		case <-c.dead:
		}
	}
	o.timer.Stop()
	select {
	case <-o.free:
	default: // a borrower waits for its answer
		c.net.SetReadDeadline(time.Unix(1, 0))
		<-o.free
		c.net.SetReadDeadline(time.Time{})
		if c.unwritable.Load() {
			c.awaitGoodbye()
		}
	}
}

// borrow takes the connection for a call that is about to be queued, if it is lent and idle. The caller holds link.mu.
func (c *conn) borrow(x *call) bool {
	if !x.awaited || len(x.frame.b) > smallFrameBytes || !c.link.idle() {
		return false
	}
	select {
	case <-c.loan.free:
		c.loan.uses.Add(1)
		return true
	default:
		return false
	}
}

// exchange writes x on the borrowed connection and finishes it with its answer. If it cannot, it leaves x to the writer
// and the reader.
func (c *conn) exchange(ctx context.Context, x *call) {
	defer func() { c.loan.free <- struct{}{} }()
	if ctx.Done() != nil {
		defer context.AfterFunc(ctx, c.loan.recall)()
	}
	if !c.writeOwn(x) || !c.readOwn() {
		c.loan.recall()
	}
}

// writeOwn writes x if it is still the only call.
func (c *conn) writeOwn(x *call) bool {
	if c.writing.TryLock() {
		c.frames = c.link.take(c, c.frames[:0], x)
		sent := len(c.frames) > 0 && c.writeFrames()
		c.writing.Unlock()
		if sent {
			return true
		}
	}
	c.wakeWriter()
	return false
}

// readOwn waits for the next frame, and handles it if it is a small answer to a SEND. It consumes nothing otherwise, so
// that the reader finds the frame or meets the error itself.
func (c *conn) readOwn() bool {
	c.in.Discard(c.skip)
	c.skip = 0
	head, err := c.in.Peek(protocol.HeaderBytes)
	if err != nil {
		return false
	}
	h, err := protocol.ParseHeader(head)
	if err != nil || h.Opcode != protocol.OpSend || h.Flags&protocol.FlagPush != 0 ||
		int(h.BodyLen) > c.in.Buffered()-protocol.HeaderBytes {
		return false
	}
	if _, err := c.readFrame(); err != nil {
		c.fail(err)
	}
	return c.in.Buffered() == c.skip
}
