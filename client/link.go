package client

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/client/internal/locator"
	"github.com/leasemq/leasemq/internal/system/logline"
	"github.com/leasemq/leasemq/protocol"
)

// link carries calls to the broker over a series of connections. It owns each call from submit until the call ends.
//
// A submitted call is queued, and blocks only its own caller. The connection's writer (link_conn.go) sends queued calls
// within the credit that HELLO granted (link_credit.go), and combines the calls of several callers in one write.
// The reader matches answers by request id, in any order. When the connection is lost, the link's supervisor
// reconnects in the background (link_supervisor.go), and unanswered calls are retried or failed (link_retry.go).
//
// A call whose context ends returns at once, but counts against the credit until its answer arrives. The effects of
// such a late answer are undone: popped messages are released, and a new session is unregistered. An abandoned WAIT is
// ended with END_WAIT.
//
// Deadlines use this process's monotonic clock. The broker reports durations, and the client counts them from a time
// before the broker did. The client therefore considers a lease or session ended before the broker does.
//
// Lock order: Client.mu and async.mu come before link.mu, and consumerRun.mu comes before Session.mu. User code is
// never called under a lock.
//
// Invariants:
//
//  1. A call is in one of the lists (queued or deferred), in pending (in flight), or in neither (idle or finished).
//     Each submitted call is finished once, unless its owner removes it from a list.
//  2. unanswered is the total frame size of the calls in pending, including abandoned ones. It exceeds the credit only
//     if there is a single frame. If the broker gives sessions a separate credit, their calls count in
//     sessionUnanswered instead, with the same rule.
//  3. pending holds only calls of the current connection. A lost connection is detached after its reader and writer
//     have exited, so no goroutine reads a frame while a new connection rewrites its header.
//  4. The calls of one list are sent in the order of submission, and urgent calls are sent first. A retried call keeps
//     its place: deferred calls are requeued ahead of the others, in their original order.
//
// mu guards the fields below it and the states of calls. Code that holds it never blocks and runs no callback.
type link struct {
	addr      string // the addresses, separated by commas
	opts      Options
	connector *connector
	will      will

	// onPush gets each push, and a time before the broker sent it. It runs on the reader, and must not block.
	onPush      func(op protocol.Opcode, body []byte, sentAfter time.Time)
	onConnected func() // before the first call on a connection; must not block

	lookups, jobLookups chan struct{} // semaphores for the lookups in flight; see doInTurn

	asyncSends asyncSends

	logins sync.WaitGroup // logins on established connections; see link_login.go

	log   *slog.Logger // never blocks; close flushes it
	lines *logline.Handler

	ctx          context.Context // cancelled by close
	cancel       context.CancelFunc
	stopped      chan struct{} // closed when the supervisor has exited
	limits       atomic.Pointer[limits]
	stallTimeout atomic.Int64 // in ns; see setStallTimeout
	draining     atomic.Bool  // the broker has announced its shutdown on this connection
	hasStandby   atomic.Bool  // the broker may have a standby, which can be promoted while the broker is down
	loggedIn     atomic.Bool  // loggingIn is set, and the login has succeeded
	awake        awake
	calls        sync.Pool // of *call; one per link, because their channels must not leave a synctest bubble

	mu                sync.Mutex
	conn              *conn     // nil while there is no connection
	down              error     // why there is no usable connection
	offlineSince      time.Time // when the connection was lost
	closed            bool
	urgent            callList
	replies           callList // FINISH and OUTPUT, which are too large to be urgent, but must not wait behind sends
	pops              callList // calls that wait at the broker
	ordinary          callList // all other calls
	deferred          callList // calls that wait for a new connection, a login or the end of throttling; see link_retry.go
	holding           bool     // retryable calls are deferred at once, until there is a new connection or login
	loggingIn         bool     // a login is running on conn
	turns             uint64   // the latest value of call.turn
	retryTimer        *time.Timer
	retryAt           time.Time // when retryTimer fires; zero if it is not running
	pending           map[uint64]*call
	unanswered        int
	sessionUnanswered int
	lastID            uint64
	throttle          throttle
}

// newLink returns a link without a connection, which a supervisor must start. It passes pushes to owner.
func newLink(addrs []string, lookupHost locator.LookupFunc, opts Options, owner *Client) *link {
	l := &link{
		addr: strings.Join(addrs, ","), opts: opts, onPush: owner.handlePush, onConnected: owner.greeted,
		stopped: make(chan struct{}), pending: make(map[uint64]*call),
		lookups: make(chan struct{}, protocol.MaxLookups), jobLookups: make(chan struct{}, protocol.MaxJobLookups),
	}
	l.will.init(l, owner.willChanged)
	l.log, l.lines = withoutWaiting(opts.Logger)
	l.calls.New = func() any { return &call{done: make(chan struct{}, 1)} }
	l.stallTimeout.Store(int64(opts.StallTimeout))
	l.ctx, l.cancel = context.WithCancel(context.Background())
	l.connector = newConnector(l.ctx, addrs, lookupHost, opts, l.log)
	return l
}

// newCall returns a call whose frame has a header and an initial capacity of room bytes. The caller appends the body.
func (l *link) newCall(op protocol.Opcode, flags protocol.Flags, room int) *call {
	return l.callWith(protocol.Header{Opcode: op, Flags: flags}, newFrame(op, flags, room))
}

func (l *link) callWith(h protocol.Header, f *frame) *call {
	c := l.calls.Get().(*call)
	c.header, c.frame = h, f
	return c
}

// free recycles c and its frame. The caller must own c.
func (l *link) free(c *call) {
	c.frame.release()
	if c.lookups != nil {
		<-c.lookups
	}
	*c = call{done: c.done, send: protocol.SendAnswer{Results: c.send.Results[:0]}}
	l.calls.Put(c)
}

// submit queues c. It never blocks. After an error, c was not sent and still belongs to the caller.
func (l *link) submit(c *call) error {
	if err := l.fits(c); err != nil {
		return err
	}
	l.mu.Lock()
	if l.closed {
		l.mu.Unlock()
		return ErrClosed
	}
	to := l.conn
	if to != nil && to.borrow(c) {
		c.borrowed, to = to, nil
	} else if c.sharesWrite {
		to = nil
	}
	l.queue(c)
	l.mu.Unlock()
	if to != nil {
		to.wakeWriter()
	}
	return nil
}

// wakeWriter has the queued calls sent, if there is a connection.
func (l *link) wakeWriter() {
	l.mu.Lock()
	to := l.conn
	l.mu.Unlock()
	if to != nil {
		to.wakeWriter()
	}
}

// submitAll queues several calls so that they are sent in one write. Each must have notify set and be within the frame
// limit. It frees calls that were withdrawn meanwhile, and all calls if the link is closed.
func (l *link) submitAll(calls []*call) {
	var dropped []*call
	l.mu.Lock()
	for _, c := range calls {
		if l.closed || c.abandoned {
			dropped = append(dropped, c)
		} else {
			l.queue(c)
		}
	}
	to := l.conn
	l.mu.Unlock()
	if to != nil {
		to.wakeWriter()
	}
	for _, c := range dropped {
		l.free(c)
	}
}

// queue adds c to the list for its opcode, or defers it. The caller holds mu.
func (l *link) queue(c *call) {
	l.turns++
	c.turn = l.turns
	if l.holding && c.retryFor > 0 {
		l.deferCall(c)
		l.limitOfflineWait(c)
		return
	}
	c.state = callQueued
	if c.first {
		l.list(c).pushFront(c)
	} else {
		l.list(c).pushBack(c)
	}
	l.limitOfflineWait(c)
}

// withdraw cancels a call with notify whose result is no longer needed. If the call is not sent yet, it never will be.
// The caller must hold a lock that notify takes, so that c cannot be freed meanwhile.
func (l *link) withdraw(c *call) {
	l.mu.Lock()
	waits := false
	switch c.state {
	case callQueued, callDeferred:
		l.list(c).remove(c)
		waits = true
	case callFinished:
		c.ownerGone = true
	default:
		c.abandoned = true
	}
	l.mu.Unlock()
	if waits {
		l.free(c)
	}
}

func (l *link) fits(c *call) error {
	if n, limit := len(c.frame.b), l.limits.Load().frame; n > limit {
		return &StatusError{Op: Op(c.op()), Status: StatusTooLarge, Detail: uint64(limit),
			Message: fmt.Sprintf("frame of %d bytes, limit %d", n, limit)}
	}
	return nil
}

func (l *link) list(c *call) *callList {
	if c.state == callDeferred {
		return &l.deferred
	}
	if c.op().Urgent() {
		return &l.urgent
	}
	if op := c.op(); op == protocol.OpFinish || op == protocol.OpOutput {
		return &l.replies
	}
	if c.op().Waits() {
		return &l.pops
	}
	return &l.ordinary
}

// do submits c and waits until it finishes or ctx ends. If owned is false, c was abandoned in flight and may have
// reached the broker, and the caller must not touch it again.
func (l *link) do(ctx context.Context, c *call) (owned bool, err error) {
	if err := ctx.Err(); err != nil {
		return true, fmt.Errorf("leasemq: %s: %w", c.op(), err)
	}
	if err := l.submit(c); err != nil {
		return true, err
	}
	return l.wait(ctx, c)
}

// doInTurn is like do, but makes a lookup wait while the broker's limit on concurrent lookups is reached. A lookup
// keeps its slot until the call is freed, because the broker keeps working on an abandoned one.
func (l *link) doInTurn(ctx context.Context, c *call) (owned bool, err error) {
	if !c.op().IsLookup() || ctx.Err() != nil {
		return l.do(ctx, c)
	}
	slots := l.lookups
	if c.op().IsJobLookup() {
		slots = l.jobLookups
	}
	select {
	case slots <- struct{}{}:
		c.lookups = slots
		return l.do(ctx, c)
	case <-ctx.Done():
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.down != nil {
		return true, fmt.Errorf("leasemq: %s: %w to %s (%w): %w", c.op(), ErrNotConnected, l.addr, l.down, ctx.Err())
	}
	return true, fmt.Errorf("leasemq: %s: %w", c.op(), ctx.Err())
}

// wait waits for a submitted call. Its results are those of do.
func (l *link) wait(ctx context.Context, c *call) (owned bool, err error) {
	if c.borrowed != nil {
		if c.borrowed.exchange(ctx, c); len(c.done) > 0 { // a select would also lock the context's channel
			<-c.done
			return true, c.err
		}
	}
	select {
	case <-c.done:
		return true, c.err
	case <-ctx.Done():
		return l.abandon(ctx.Err(), c)
	}
}

// abandon stops waiting for c, whose context has ended with the error why. Its results are those of do.
func (l *link) abandon(why error, c *call) (owned bool, err error) {
	op := c.op()
	l.mu.Lock()
	switch c.state {
	case callQueued, callDeferred:
		l.list(c).remove(c)
		c.state = callIdle
		owned = true
	case callInFlight:
		c.abandoned = true
		if op == protocol.OpWait {
			defer l.endWait(c.header.RequestID)
		}
	default:
		c.ownerGone = true
		l.mu.Unlock()
		<-c.done
		return true, c.err
	}
	// A call in flight may take effect. A call that waits for a retry may have, if c.doubt is set.
	doubt, setback, down := c.doubt || !owned, c.lastErr, l.down
	var throttled error
	if l.throttle.refusal != nil && !op.Urgent() {
		throttled = l.throttle.refusal
	} else if errors.Is(setback, ErrThrottled) { // it was throttled, and has not been sent again
		throttled = setback
	}
	l.mu.Unlock()
	switch {
	case doubt && setback != nil:
		err = fmt.Errorf("leasemq: %s: %w (%w): %w", op, ErrOutcomeUnknown, setback, why)
	case doubt && !op.Repeatable():
		err = fmt.Errorf("leasemq: %s: %w: %w", op, ErrOutcomeUnknown, why)
	case owned && down == nil && throttled != nil:
		err = fmt.Errorf("leasemq: %s: %w (%w)", op, why, throttled)
	case owned && down != nil:
		err = fmt.Errorf("leasemq: %s: %w to %s (%w): %w", op, ErrNotConnected, l.addr, down, why)
	case owned && errors.Is(setback, ErrDraining):
		err = fmt.Errorf("leasemq: %s: %w (%v)", op, why, setback)
	default:
		err = fmt.Errorf("leasemq: %s: %w", op, why)
	}
	return owned, err
}

// endWait has the broker answer an abandoned WAIT at once, so that it no longer counts against the user's limits. Request
// ids are never reused, so the request does no harm if it is sent on a later connection.
func (l *link) endWait(requestID uint64) {
	c := l.newCall(protocol.OpEndWait, 0, 1<<minFrameClass)
	c.frame.b = (&protocol.EndWaitRequest{RequestID: requestID}).Append(c.frame.b)
	c.notify = l.free
	if l.submit(c) != nil {
		l.free(c)
	}
}

// claim removes the call that h answers from pending, and returns it. The call's result is then this answer.
func (l *link) claim(from *conn, h protocol.Header) (*call, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	c := l.pending[h.RequestID]
	if c == nil {
		return nil, fmt.Errorf("leasemq: the broker answered request %d (%s), which is not open", h.RequestID, h.Opcode)
	}
	if c.op() != h.Opcode {
		return nil, fmt.Errorf("leasemq: the broker answered the %s request %d with %s", c.op(), h.RequestID, h.Opcode)
	}
	delete(l.pending, h.RequestID)
	*l.used(c.op()) -= len(c.frame.b)
	c.state = callFinished
	if h.Status != protocol.Throttled {
		l.throttle.raiseCredit(len(c.frame.b), l.limits.Load().credit)
	}
	if !l.urgent.empty() || !l.replies.empty() || !l.pops.empty() || !l.ordinary.empty() {
		from.wakeWriter()
	}
	return c, nil
}

// finish delivers a finished call to its owner or its notify function, or frees it if it was abandoned.
func (l *link) finish(c *call) {
	switch {
	case c.abandoned:
		if c.orphan != nil && c.err == nil && c.status == protocol.OK {
			c.orphan(c)
		}
		if c.onFinish != nil {
			c.onFinish(c)
		}
		l.free(c)
	case c.notify != nil:
		c.notify(c)
	default:
		if c.onFinish != nil {
			c.onFinish(c)
		}
		c.done <- struct{}{}
	}
}

func (l *link) connected() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.conn != nil
}

// whyDown returns the error of the latest connection or attempt to connect, or nil if the link is connected.
func (l *link) whyDown() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.down
}

// setStallTimeout sets how long a request that does not wait at the broker may stay unanswered on a silent connection,
// before the watchdog closes that connection.
func (l *link) setStallTimeout(d time.Duration) {
	l.stallTimeout.Store(int64(d))
	l.mu.Lock()
	c := l.conn
	l.mu.Unlock()
	if c != nil {
		c.watchdog.Reset(l.watchEvery())
	}
}

// watchEvery returns the interval between two checks of a connection's watchdog.
func (l *link) watchEvery() time.Duration {
	timeout := time.Duration(l.stallTimeout.Load())
	if l.connector.locator.HasUsedCluster() {
		timeout = min(timeout, probeAfter)
	}
	return timeout / 8
}

// stalled reports whether a request is unanswered whose answer was due before the given time. Pops do not count, because
// the heartbeats of their session do. A WAIT may be the only request on its connection.
func (l *link) stalled(before time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, c := range l.pending {
		if op := c.op(); !op.Waits() && c.sentAt.Before(before) ||
			op == protocol.OpWait && c.sentAt.Add(protocol.MaxWaitMs*time.Millisecond).Before(before) {
			return true
		}
	}
	return false
}

// close closes the connection, fails all calls, and waits for the link's goroutines to exit.
func (l *link) close() {
	l.mu.Lock()
	l.closed = true
	c := l.conn
	l.mu.Unlock()
	l.cancel()
	if c != nil {
		if l.hasAbandonedChange() {
			c.discardUnsent()
		}
		c.fail(ErrClosed)
	}
	<-l.stopped
	l.logins.Wait()
	l.connector.locator.Wait()
}

// roundTrip sends request and decodes the result into answer. Either may be nil if it has no body. After an error,
// answer is not touched.
func (l *link) roundTrip(ctx context.Context, op protocol.Opcode, flags protocol.Flags, request, answer protocol.Body) error {
	c := l.newCall(op, flags, 1<<minFrameClass)
	if request != nil {
		c.frame.b = request.Append(c.frame.b)
	}
	c.answer = answer
	owned, err := l.doInTurn(ctx, c)
	if owned {
		l.free(c)
	}
	return err
}

// roundTripAliased is like roundTrip, for an answer that points into its frame. See Opcode.AnswerAliasesFrame.
func (l *link) roundTripAliased(ctx context.Context, op protocol.Opcode, request, answer protocol.Body) error {
	c := l.newCall(op, 0, 1<<minFrameClass)
	c.frame.b = request.Append(c.frame.b)
	return l.doAliased(ctx, c, answer)
}

// doAliased is roundTripAliased for a call that has its frame. It takes over c.
func (l *link) doAliased(ctx context.Context, c *call, answer protocol.Body) error {
	owned, err := l.doInTurn(ctx, c)
	if !owned {
		return err
	}
	defer l.free(c)
	if err != nil {
		return err
	}
	if err := protocol.DecodeAnswer(answer, c.body); err != nil {
		return fmt.Errorf("leasemq: invalid answer from the broker: %w", err)
	}
	return nil
}
