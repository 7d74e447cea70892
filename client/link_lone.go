package client

import (
	"context"
	"net"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// A call normally passes through three goroutines: its caller, the writer and the reader. Each hand-over wakes a
// thread, and together they cost more than a round trip on the loopback. So while one caller sends one small request
// after another, the reader lends it the connection, and the caller writes the request and reads the answer itself.
//
// The borrower handles only the answer to its own request. The reader takes the connection back as soon as anything
// else is sent or received, or the borrower's context ends.
//
// Whatever arrives between two calls stays unread until the next answer arrives. The loan therefore expires lendFor
// after the latest answer, and a push or the end of the connection is noticed at most that late. A client without
// sessions has no urgent pushes, so each of its calls extends the loan by lendForCall. The loan then survives the
// slower answers of a busy broker.

const (
	lendAfter   = 4 // lone calls in a row
	lendFor     = 5 * time.Millisecond
	lendForCall = 100 * time.Millisecond
)

// loan is the state of a connection's lending.
type loan struct {
	possible bool            // a small write to the idle connection cannot block
	socket   syscall.RawConn // nil unless the connection uses TCP
	free     chan struct{}   // holds a token while the connection is lent and no caller uses it
	recalled chan struct{}   // signals that the reader must take the connection back
	recall   func()
	expiry   *time.Timer // calls recall
	uses     atomic.Uint32
	streak   int // only the reader uses it

	// Only the borrower uses these fields. See writeAndAwait.
	onReadable func(fd uintptr) (done bool)
	unwritten  *call
	written    bool

	// Consecutive calls with the same context share one hook that calls recall. The holder of the token uses these fields.
	lastDone <-chan struct{} // of the latest borrower's context
	unhook   func() bool     // nil while there is no shared hook
}

func (c *conn) initLoan() {
	o := &c.loan
	if tcp, ok := c.socket.(*net.TCPConn); ok {
		o.socket, _ = tcp.SyscallConn()
		o.possible = true
	}
	o.free, o.recalled = make(chan struct{}, 1), make(chan struct{}, 1)
	o.recall = func() {
		select {
		case o.recalled <- struct{}{}:
		default:
		}
	}
	o.expiry = time.AfterFunc(time.Hour, o.recall)
	o.expiry.Stop()
	o.onReadable = func(uintptr) (done bool) {
		x := o.unwritten
		if x == nil {
			return true
		}
		o.unwritten, o.written = nil, c.writeOwn(x)
		return !o.written
	}
}

// offer makes the connection available to the next lone caller.
func (o *loan) offer() {
	o.expiry.Reset(lendFor)
	o.free <- struct{}{}
}

// switchContext removes the shared hook, and notes the Done channel of the next context.
func (o *loan) switchContext(done <-chan struct{}) {
	if o.unhook != nil {
		o.unhook()
	}
	o.lastDone, o.unhook = done, nil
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
	o.offer()
	select {
	case <-o.recalled:
	case <-c.dead:
	}
	defer o.expiry.Stop()
	defer o.switchContext(nil)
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
		if !c.link.connector.schedule.hasSessions() {
			c.loan.expiry.Reset(lendForCall)
		}
		c.loan.uses.Add(1)
		return true
	default:
		return false
	}
}

// exchange writes x on the borrowed connection and finishes it with its answer. If it cannot, it leaves x to the writer
// and the reader.
func (c *conn) exchange(ctx context.Context, x *call) {
	o := &c.loan
	defer o.offer()
	switch done := ctx.Done(); {
	case done == nil:
	case done != o.lastDone: // a context for one call is cancelled afterwards, which must not end the loan
		o.switchContext(done)
		defer context.AfterFunc(ctx, o.recall)()
	case o.unhook == nil:
		o.unhook = context.AfterFunc(ctx, o.recall)
	}
	if !c.writeAndAwait(x) {
		c.wakeWriter()
	} else if c.readOwn() {
		return
	}
	o.recall()
}

// writeAndAwait is like writeOwn, but then waits until the socket is readable. That saves the system call in which
// net.Conn.Read would find that the answer has not arrived yet. The write happens inside RawConn.Read, because the
// runtime forgets that a socket became readable before that call.
func (c *conn) writeAndAwait(x *call) (written bool) {
	o := &c.loan
	c.handling.Store(false)
	if o.socket == nil {
		return c.writeOwn(x)
	}
	o.unwritten, o.written = x, false
	_ = o.socket.Read(o.onReadable) // the next read meets the same error
	o.unwritten = nil
	return o.written
}

// writeOwn writes x if it is still the only call.
func (c *conn) writeOwn(x *call) (written bool) {
	if !c.writing.TryLock() {
		return false
	}
	defer c.writing.Unlock()
	c.frames = c.link.take(c, c.frames[:0], x)
	return len(c.frames) > 0 && c.writeFrames()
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
