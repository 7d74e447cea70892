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

	"github.com/leasemq/leasemq/internal/logline"
	"github.com/leasemq/leasemq/protocol"
)

// link owns every call from submit to its end, over any number of connections.
//
// A call is queued and holds up nobody but its caller. The writer of the connection (conn.go) takes calls as far as the
// credit reaches that HELLO granted (credit.go), and puts those of several callers into one write. The reader matches
// answers by request id, in any order. When a connection is lost the link makes another one in the background
// (reconnect.go); what becomes of unanswered calls is in call.go and retry.go.
//
// A call whose context ends returns at once, and counts against the credit until its answer comes. What a late answer
// brings is given back: messages are released, a session is unregistered.
//
// Deadlines are by the monotonic clock of this process. The broker tells durations, and they are counted from a moment
// before the broker's own, so that this side takes a lease or a session for over before the broker does.
//
// Order of locks: Client.mu and async.mu come before link.mu, consumerRun.mu before Session.mu. Nothing of the user's
// is called under a lock.
//
// Invariants:
//
//  1. A call is in exactly one of the lists (queued, parked) or in pending (in flight), or in neither (idle,
//     finished). Each submitted call is finished once, unless its owner takes it out of a list.
//  2. unanswered is the sum of the frame lengths in pending, abandoned calls included: at most the credit, or
//     one frame. The same holds for ofSessions, which has the calls of sessions where these have a credit of their own.
//  3. pending holds calls of the current connection only. A lost connection is detached after its reader and
//     its writer have ended, so that no goroutine reads a frame that a new connection puts a header into.
//  4. Within a list calls leave in the order in which they came; urgent ones leave before others. A call that
//     is sent again keeps its place: what is parked goes before ordinary, in the order of submission.
//
// mu guards the fields below it and the states of calls. Nothing is called and nothing blocks under it.
type link struct {
	addr      string // addrs, separated by commas
	addrs     []string
	opts      Options
	pushed    func(protocol.SessionEnded) // by the reader; must not block
	cancelled func(protocol.Cancelled)    // the same
	changed   func(protocol.LeaseChanged) // the same
	filtered  func(protocol.FilterDiffers)
	byKey     func(protocol.GroupByKey)
	revoked   func(protocol.PrefetchRevoked)
	shared    func(protocol.QueuesChanged)
	began     func(epoch uint32) // a connection to another start of the broker was made; must not block

	outage  func(at time.Time, still time.Duration) // the broker was down; must not block; see outage.go
	lost    func(at time.Time)                      // the connection was lost; must not block; see closegrace.go
	greeted func()                                  // there is another one, and nothing was sent over it; must not block

	lookups chan struct{} // one for each that is under way; see lookups.go

	login  authenticator
	logins sync.WaitGroup // over connections that are in use, see loginagain.go

	log   *slog.Logger // for which nothing waits but close
	lines *logline.Handler

	// The supervisor's.
	epoch  uint32        // of the newest connection
	downAt time.Time     // the last moment at which the broker was known to be down; zero: it is not known to be
	lostAt time.Time     // the newest connection was lost then
	took   time.Duration // what it took to make it

	firstAddr int // index of the address that is tried first

	id          uint64 // see supersede.go
	connections uint64 // the number of the newest connection

	ctx      context.Context // ends with close
	cancel   context.CancelFunc
	stopped  chan struct{} // closed when the supervisor has ended
	limits   atomic.Pointer[limits]
	grace    atomic.Int64 // the shortest close grace of a live session, a time.Duration; 0: none has one
	patience atomic.Int64 // see watch; a time.Duration
	haste    atomic.Int64 // the shortest timeout of a live session, a time.Duration; 0: none lives
	draining atomic.Bool  // the broker of the newest connection said so
	cluster  atomic.Bool  // a broker has answered with FeatureCluster; it is never reset
	loggedIn atomic.Bool  // loggingIn, and the log-in has succeeded
	awake    awake
	calls    sync.Pool // of *call; one a link, since the channels in them must not outlive a test's bubble

	mu         sync.Mutex
	conn       *conn     // nil: none at the moment
	down       error     // why there is none
	awayAt     time.Time // since when
	closed     bool
	urgent     callList
	pops       callList
	ordinary   callList // the rest
	parked     callList // what waits for the next connection; see retry.go
	holding    bool     // what may be sent again is parked at once, until there is another connection
	loggingIn  bool     // conn logs in while calls go over it
	turns      uint64   // given out
	retryTimer *time.Timer
	retryAt    time.Time // when retryTimer runs; zero: it does not
	pending    map[uint64]*call
	unanswered int
	ofSessions int
	lastID     uint64

	// See throttled.go.
	throttled      *StatusError // why only urgent calls are sent; nil: all are
	isThrottled    atomic.Bool  // it is not nil
	throttledUntil time.Time
	resumes        bool // the next SEND has FlagResume
	mostUnanswered int  // request bytes of ordinary calls; 0: what the credit allows
}

// newLink connects to one of addrs for owner, which is told of what concerns its sessions.
func newLink(ctx context.Context, addrs []string, opts Options, owner *Client) (*link, error) {
	l := &link{
		addr: strings.Join(addrs, ","), addrs: addrs,
		opts: opts, stopped: make(chan struct{}), pending: make(map[uint64]*call),
		revoked: owner.prefetchRevoked,
		pushed:  owner.sessionEnded, cancelled: owner.messageCancelled, changed: owner.leaseChanged, filtered: owner.filterDiffers, byKey: owner.groupByKey, shared: owner.queuesChanged, began: owner.brokerBegan, outage: owner.brokerDown,
		lost: owner.connectionLost, greeted: owner.greeted, lookups: make(chan struct{}, protocol.MaxLookups),
	}
	l.id = newClientID()
	l.login.login = opts.Login
	l.login.certificate = opts.TLS != nil && (len(opts.TLS.Certificates) > 0 || opts.TLS.GetClientCertificate != nil)
	l.log, l.lines = withoutWaiting(opts.Logger)
	l.calls.New = func() any { return &call{done: make(chan struct{}, 1)} }
	l.patience.Store(int64(opts.StallTimeout))
	l.ctx, l.cancel = context.WithCancel(context.Background())
	c, err := l.firstConn(ctx)
	if err != nil {
		l.cancel()
		return nil, err
	}
	l.took = time.Since(c.born)
	l.epoch = c.epoch
	l.attach(c)
	go l.supervise(c)
	return l, nil
}

// newCall makes a call for a frame that the caller fills.
func (l *link) newCall(op protocol.Opcode, flags protocol.Flags, room int) *call {
	return l.callWith(protocol.Header{Opcode: op, Flags: flags}, newFrame(op, flags, room))
}

func (l *link) callWith(h protocol.Header, f *frame) *call {
	c := l.calls.Get().(*call)
	c.header, c.frame = h, f
	return c
}

// free gives c and its frame back. The caller owns c.
func (l *link) free(c *call) {
	c.frame.release()
	if c.lookup {
		<-l.lookups
	}
	*c = call{done: c.done, send: protocol.SendAnswer{Results: c.send.Results[:0]}}
	l.calls.Put(c)
}

// submit queues c. It never blocks. On an error c is still the caller's and was not sent.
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
	}
	l.queue(c)
	l.mu.Unlock()
	if to != nil {
		to.wakeWriter()
	}
	return nil
}

// submitAll queues calls that have notify and fit into a frame, so that they leave in one write. What was withdrawn
// meanwhile does not leave, nor does any when the link is closed.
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

// queue puts c where the writer takes it from. The caller holds mu.
func (l *link) queue(c *call) {
	l.turns++
	c.turn = l.turns
	if l.holding && c.retryFor > 0 {
		l.park(c)
		l.waitsAway(c)
		return
	}
	c.state = callQueued
	if c.first {
		l.list(c).pushFront(c)
	} else {
		l.list(c).pushBack(c)
	}
	l.waitsAway(c)
}

// withdraw is for a call with notify whose end nobody wants to know any more: it is not sent, if it was not yet. The
// caller holds a lock that notify needs, so that c is not over meanwhile.
func (l *link) withdraw(c *call) {
	l.mu.Lock()
	waits := false
	switch c.state {
	case callQueued, callParked:
		l.list(c).remove(c)
		waits = true
	case callFinished:
		c.left = true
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
		return &StatusError{Op: c.op(), Status: protocol.TooLarge, Detail: uint64(limit),
			Message: fmt.Sprintf("frame of %d bytes, limit %d", n, limit)}
	}
	return nil
}

func (l *link) list(c *call) *callList {
	if c.state == callParked {
		return &l.parked
	}
	if c.op().Urgent() {
		return &l.urgent
	}
	if c.op().Waits() {
		return &l.pops
	}
	return &l.ordinary
}

// do submits c and waits for its end or for that of ctx. When owned is false c was abandoned and is not to be
// touched any more; its bytes may have reached the broker.
func (l *link) do(ctx context.Context, c *call) (owned bool, err error) {
	if err := ctx.Err(); err != nil {
		return true, fmt.Errorf("leasemq: %s: %w", c.op(), err)
	}
	if err := l.submit(c); err != nil {
		return true, err
	}
	return l.wait(ctx, c)
}

// wait is the second half of do.
func (l *link) wait(ctx context.Context, c *call) (owned bool, err error) {
	if c.borrowed != nil {
		c.borrowed.exchange(ctx, c)
	}
	select {
	case <-c.done:
		return true, c.err
	case <-ctx.Done():
		return l.abandon(ctx.Err(), c)
	}
}

// abandon ends the owner's wait for c because of why.
func (l *link) abandon(why error, c *call) (owned bool, err error) {
	op := c.op()
	l.mu.Lock()
	switch c.state {
	case callQueued, callParked:
		l.list(c).remove(c)
		c.state = callIdle
		owned = true
	case callInFlight:
		c.abandoned = true
	default:
		c.left = true
		l.mu.Unlock()
		<-c.done
		return true, c.err
	}
	// A call that waits to be sent again has left doubt or not; one in flight does.
	doubt, setback, down := c.doubt || !owned, c.setback, l.down
	var throttled error
	if l.throttled != nil && !op.Urgent() {
		throttled = l.throttled
	} else if errors.Is(setback, ErrThrottled) { // it was, and has not been sent again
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
	default:
		err = fmt.Errorf("leasemq: %s: %w", op, why)
	}
	return owned, err
}

// claim takes the call that h answers out of pending. From then on it ends with this answer.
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
	*l.used(l.limits.Load(), c.op()) -= len(c.frame.b)
	c.state = callFinished
	if l.mostUnanswered > 0 && h.Status != protocol.Throttled {
		if l.mostUnanswered += len(c.frame.b); l.mostUnanswered >= l.limits.Load().credit {
			l.mostUnanswered = 0
		}
	}
	if !l.urgent.empty() || !l.pops.empty() || !l.ordinary.empty() {
		from.wakeWriter()
	}
	return c, nil
}

// finish hands the finished c back to whoever waits for it.
func (l *link) finish(c *call) {
	switch {
	case c.abandoned:
		if c.orphan != nil && c.err == nil && c.status == protocol.OK {
			c.orphan(c)
		}
		if c.over != nil {
			c.over(c)
		}
		l.free(c)
	case c.notify != nil:
		c.notify(c)
	default:
		if c.over != nil {
			c.over(c)
		}
		c.done <- struct{}{}
	}
}

func (l *link) connected() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.conn != nil
}

// setPatience says how long a request that the broker answers at once may be unanswered while nothing is
// heard from the broker.
func (l *link) setPatience(d time.Duration) {
	l.patience.Store(int64(d))
	l.mu.Lock()
	c := l.conn
	l.mu.Unlock()
	if c != nil {
		c.watchdog.Reset(l.watchEvery())
	}
}

// watchEvery is how often the watchdog of a connection looks.
func (l *link) watchEvery() time.Duration {
	patience := time.Duration(l.patience.Load())
	if l.cluster.Load() {
		patience = min(patience, probeAfter)
	}
	return patience / 8
}

// stalled tells whether a request that the broker answers without waiting for anything has been
// unanswered since before the moment given.
func (l *link) stalled(before time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, c := range l.pending {
		if !c.op().Waits() && c.sentAt.Before(before) {
			return true
		}
	}
	return false
}

// close ends the connection and every call, and returns when the goroutines of the link have ended.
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
	l.lines.Rest(logPatience)
}

// simple is a call whose answer is decoded into answer (nil: it has no body), with nothing else to it.
// answer is not touched after an error.
func (l *link) simple(ctx context.Context, op protocol.Opcode, flags protocol.Flags, request, answer protocol.Body) error {
	c := l.newCall(op, flags, 1<<leastFrameClass)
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

// whole is simple for an answer that points into its body: see Opcode.AnswerAliasesFrame.
func (l *link) whole(ctx context.Context, op protocol.Opcode, request, answer protocol.Body) error {
	c := l.newCall(op, 0, 1<<leastFrameClass)
	c.frame.b = request.Append(c.frame.b)
	owned, err := l.doInTurn(ctx, c)
	if !owned {
		return err
	}
	defer l.free(c)
	if err != nil {
		return err
	}
	if err := answer.Decode(c.body); err != nil {
		return fmt.Errorf("leasemq: broken answer of the broker: %w", err)
	}
	return nil
}
