package broker

import (
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/xdg-go/scram"

	"github.com/leasemq/leasemq/access"
	"github.com/leasemq/leasemq/heartbeat"
	"github.com/leasemq/leasemq/internal/fairqueue"
	"github.com/leasemq/leasemq/protocol"
)

// Loop is the engine's half of one event loop of the network front: requests on their way into the
// section, answers that wait for the log. Every exported method runs on that loop; put may be called
// from anywhere.
//
// The frames of one network batch become ops, in order; Flush takes them through the section and answers
// them. Nothing is allocated for an op: they and what hangs on them are reused.
type Loop struct {
	e      *Engine
	wakeUp func()
	ops    []*op
	spare  []*op
	freed  []*op
	idle   []*waiter
	conns  map[*connState]struct{}
	// strangers are the connections that have to log in, the oldest first; strange of them have not.
	strangers []*connState
	strange   int
	full      []*connState // their pops are held back: see heldback.go
	still     []*connState // the same, and their clients take nothing
	ticked    atomic.Bool  // those are to be looked at
	parked    parkedRing
	turns     fairqueue.Queue[*connState] // have answers that are ready: see largeanswers.go
	ready     int                         // how many such answers there are
	made      int                         // bytes of answers since the last Wake

	// Of the monotonic clock; 0: not read yet.
	readAt   time.Duration // when the requests that are taken up were read
	answerAt time.Duration // when the answers leave that are being sent
	calls    [256]callCounts
	refusals [protocol.StatusLimit]atomic.Uint64 // by status

	// pending is read after the log has moved: does anything here wait for it?
	pending atomic.Int64
	stalled atomic.Bool
	marked  atomic.Uint64 // newest marker round that it has gone through
	marking int           // of the next one, how many sessions it has looked at

	inboxMu   sync.Mutex
	inbox     []inboxItem
	taken     []inboxItem // of these the first takenDone are handled
	takenDone int
	speakers  map[uint64]*connState // the newest connection that speaks for each session
}

// inboxItem is something for a loop from another goroutine: an answered pop, a session that has ended,
// or, from a worker, what is to be done with what it has read.
type inboxItem struct {
	waiter *waiter
	full   *connState // a pop of it is held back
	ended  uint64
	reason protocol.Reason
	gate   uint64
	call   func()
}

// connState is what the engine knows of one connection. Its loop owns it, but for waiters and some of output, which the
// section owns.
type connState struct {
	peer       Peer
	loop       *Loop
	closed     bool
	gone       atomic.Bool  // closed, for workers
	peeks      atomic.Int32 // PEEKs that workers have still to answer
	greeted    bool
	clientInfo string        // of HELLO
	features   uint64        // agreed on by the first HELLO
	refusedAt  time.Duration // when the frame began that waits for room; 0: none does
	unanswered int           // request bytes not answered yet
	ofSessions int           // the same of requests of sessions, where these have a credit of their own
	// sessions are those that the connection speaks for: see speakers.go.
	sessions map[uint64]speaker
	beats    heartbeat.Conn // the sessions that end with the connection
	// backlogged: it had something unread when the marker round asked came through the loop.
	backlogged bool
	asked      uint64
	output     output
	kept       int           // bytes of answers that are not in its output yet
	ready      []readyAnswer // wait for its turn
	waiters    []*waiter
	foreign    bool                      // it comes from another machine, which needs a log-in also where there are no users
	user       uint32                    // that the connection is logged in as; 0: none
	login      *scram.ServerConversation // the log-in that is under way
	loginFails bool                      // one has failed and is not answered yet
	stranger   bool                      // it has to log in, and has not
	usage      *usage                    // of the user; nil: there is none
	paid       bool                      // the frame that waits for room counts already
	heldBy     uint8                     // the limit that a SEND was above: others wait for FlagResume; 0: none
}

// used is what is used of the credit that requests of a kind count against.
func (c *connState) used(code protocol.Opcode) *int {
	if c.features&protocol.FeatureSessionCredit != 0 && code.OfSession() {
		return &c.ofSessions
	}
	return &c.unanswered
}

// op is one request from its frame to its answer.
type op struct {
	call
	create  bool
	worst   int // log bytes at worst
	conn    *connState
	user    *access.User // who asks; nil: there are no users
	session uint64       // that the connection speaks for afterwards

	sendRequest   *protocol.SendRequest
	ackRequest    *protocol.AckRequest
	changeRequest *protocol.ChangeInvisibleRequest
	popRequest    *protocol.PopRequest
	asked         any // the body of any other request

	messages []message
	tickets  []ticket
	results  []protocol.SendResult
	settled  []protocol.SettleResult
	register protocol.RegisterAnswer
	pop      *waiter

	status protocol.Status
	why    protocol.ErrorBody
	body   []byte
	gate   uint64
	parked bool // answered later
}

func (o *op) refuse(s protocol.Status, detail uint64, message string) {
	o.status, o.why = s, protocol.ErrorBody{Message: message, Detail: detail}
}

// overLimit says that a time is longer than the group's rules allow.
func overLimit(what string, ms int64, most uint32) string {
	return fmt.Sprintf("%s of %d ms, the group's limit is %d ms", what, ms, most)
}

// noQueue says that a topic has fewer queues.
func noQueue(queue, queues int) string {
	return fmt.Sprintf("the topic has no queue %d, only 0 to %d", queue, queues-1)
}

// NewLoop makes the engine's half of an event loop. wake has Wake called on it soon; it may be called
// from any goroutine.
func (e *Engine) NewLoop(wake func()) *Loop {
	l := &Loop{e: e, wakeUp: wake, conns: map[*connState]struct{}{}, speakers: map[uint64]*connState{}}
	sec := e.enter()
	defer sec.leave()
	sec.loops = append(sec.loops, l)
	list := append([]*Loop(nil), sec.loops...)
	e.loopList.Store(&list)
	return l
}

func (l *Loop) wake() { l.wakeUp() }

// wakeSoon wakes a loop when the section is left.
func (e *section) wakeSoon(l *Loop) {
	for _, x := range e.wakeSet {
		if x == l {
			return
		}
	}
	e.wakeSet = append(e.wakeSet, l)
}

func (e *Engine) wakeLoops() {
	for _, l := range *e.loopList.Load() {
		l.wake()
	}
}

// put hands an item to the loop. The caller sees to it that the loop is woken.
func (l *Loop) put(item inboxItem) {
	l.inboxMu.Lock()
	l.inbox = append(l.inbox, item)
	l.inboxMu.Unlock()
}

// Open begins a connection.
func (l *Loop) Open(p Peer) {
	c := &connState{peer: p, loop: l}
	// A page that serves other machines always needs a log-in: it has no directories from before that rule.
	c.foreign = (l.e.o.LocalWithoutUsers || p.InProcess()) && !c.local()
	c.beats.Opened = l.e.opened.Add(1)
	p.SetContext(c)
	l.conns[c] = struct{}{}
	if c.foreign || l.e.users.Rules().Len() > 0 {
		l.isStranger(c)
	}
}

// Close ends a connection. Pops that wait on it are forgotten. What was granted to it and not yet encoded
// goes back when that is tried; what was encoded and waits for its gate stays with its session.
func (l *Loop) Close(p Peer) {
	c, ok := p.Context().(*connState)
	if !ok || c.closed {
		return
	}
	c.closed = true
	l.knows(c)
	c.gone.Store(true)
	delete(l.conns, c)
	c.disconnected()
	l.silence(c)
	l.dropParked(c)
	l.e.connClosed(c)
	l.forgetPops(c)
	l.dropReady(c)
}

// forgetPops drops the pops that wait on a connection that was closed.
func (l *Loop) forgetPops(c *connState) {
	sec := l.e.enter()
	defer sec.leave()
	for len(c.waiters) > 0 {
		w := c.waiters[0]
		sec.unpark(w)
		w.notUnderWay()
	}
	if c.output.full {
		c.output.full = false
		sec.fullConns--
	}
}

// Drain answers the pops that wait on this loop's connections: the broker is stopping in order.
func (l *Loop) Drain() {
	e := l.e
	e.Drain()
	for c := range l.conns {
		out := c.peer.Out()
		at := len(out)
		out = protocol.BeginFrame(out, protocol.Header{Opcode: protocol.OpDrain, Flags: protocol.FlagPush})
		protocol.EndFrame(out, at)
		c.peer.SetOut(out)
	}
	func() {
		sec := e.enter()
		defer sec.leave()
		for c := range l.conns {
			sec.refuseWaiters(c.waiters, protocol.Draining, protocol.ErrorBody{Message: "the broker is stopping"})
		}
	}()
	l.catchUp()
}

// Pending is the number of answers that this loop still owes.
func (l *Loop) Pending() int {
	l.inboxMu.Lock()
	n := len(l.inbox) + len(l.taken) - l.takenDone
	l.inboxMu.Unlock()
	return l.parked.len() + l.ready + n + int(l.e.work.pending.Load()+l.e.peeks.pending.Load()+l.e.recalls.pending.Load()+l.e.finds.pending.Load()+l.e.backups.work.pending.Load())
}

// take is an op from the free list, or a new one.
func (l *Loop) take(c *connState, h protocol.Header, r call) *op {
	var o *op
	if n := len(l.freed); n > 0 {
		o = l.freed[n-1]
		l.freed = l.freed[:n-1]
	} else {
		o = &op{}
	}
	o.call, o.create, o.conn = r, h.Flags&protocol.FlagCreate != 0, c
	o.worst, o.session, o.gate, o.parked = worstSmall, 0, 0, false
	o.status, o.why, o.body = protocol.OK, protocol.ErrorBody{}, o.body[:0]
	o.asked, o.pop = nil, nil
	o.messages, o.tickets = o.messages[:0], o.tickets[:0]
	return o
}

// Frame takes one frame. It is false when there is no room for what it asks for now.
func (l *Loop) Frame(p Peer, h protocol.Header, body []byte) bool {
	c := p.Context().(*connState)
	e := l.e
	r, ok := l.begin(c, h, body)
	if !ok {
		return true
	}
	switch h.Opcode {
	case protocol.OpHello:
		l.countKnown(c, &r)
		l.hello(c, h, r, body)
		return true
	case protocol.OpLogin:
		l.countKnown(c, &r)
		l.login(c, h, r, body)
		return true
	}
	user, refusal, why := l.admit(c, h.Opcode, body)
	if user != nil && (len(user.Limits) > 0 || c.heldBy != 0) && refusal == protocol.OK && !l.throttle(c, user, h, &r) {
		return true
	}
	if refusal == protocol.OK && h.Opcode == protocol.OpHeartbeat && l.heartbeat(c, &r, body) {
		return true
	}
	worst := 0
	if refusal == protocol.OK {
		worst = e.worstOf(h.Opcode, body)
	}
	oversize := int64(worst) > e.most(h.Opcode)
	if oversize {
		worst = 0
	}
	if !e.reserve(h.Opcode, worst) {
		l.stalled.Store(true)
		if !e.reserve(h.Opcode, worst) { // the log may have moved before it saw the flag
			l.undo(c, &r)
			return false
		}
	}
	o := l.take(c, h, r)
	o.worst = worst
	// Should decoding panic, the op is there all the same, and gives back what it was promised.
	o.status = protocol.Internal
	l.ops = append(l.ops, o)
	o.user = user
	switch {
	case refusal != protocol.OK:
		o.refuse(refusal, 0, why)
	case oversize:
		o.refuse(protocol.TooLarge, uint64(e.most(h.Opcode)), "the request may need more of the log at once than there is")
	default:
		l.read(o, body)
	}
	if action := e.requests[o.code].action; action != "" {
		o.action = e.newAction(c, action)
		describeAction(o.action, o.code, o.asked)
	}
	return true
}

// share is how much of the ring a kind of request may fill: SENDs three quarters, everything else all of it. So acks go
// on while sends wait. The ring is the only queue between requests and the disk: see docs/decisions/003.
func (e *Engine) share(code protocol.Opcode) int64 {
	ring := int64(e.log.RingBytes())
	if code == protocol.OpSend {
		return ring / 4 * 3
	}
	return ring
}

// most is the worst case of the largest request that is served: it must fit its share of the ring and, if
// it is a SEND, the one segment that is always kept ready.
func (e *Engine) most(code protocol.Opcode) int64 {
	if code == protocol.OpSend {
		return min(e.share(code), e.log.Recovery().SegmentBytes-worstSmall)
	}
	return e.share(code)
}

// reserve promises ring bytes to a request, so that it cannot find the ring full inside the section.
func (e *Engine) reserve(code protocol.Opcode, worst int) bool {
	if worst == 0 || e.failed.Load() {
		return true
	}
	if !e.journal.Promise(worst, e.share(code)) {
		return false
	}
	if code != protocol.OpSend || e.index.DirtyFree() > 0 && e.delays.Room() && e.segmentReady(e.journal.Promised()) {
		return true
	}
	e.journal.Return(worst)
	return false
}

// segmentReady tells whether bytes fit into what is allocated on disk. When the next segment is only late
// SENDs wait for it; when there is no space for it they are refused in the section.
func (e *Engine) segmentReady(bytes int64) bool {
	return e.log.DiskFull() || e.log.DiskFree() > bytes
}

// touch notes a sign of life of a session, and that the connection speaks for it.
func (l *Loop) touch(c *connState, session uint64) {
	live, ok := l.e.sessions.Live(session)
	if !ok || !live.Refresh(l.e.lease.Fine(l.e.clock.Mono())) {
		return
	}
	l.speaksFor(c, session)
}

// heartbeat answers a HEARTBEAT of a live session on the spot, without a lock and without a gate. Any other
// goes through the section and is told why.
func (l *Loop) heartbeat(c *connState, call *call, b []byte) bool {
	var r protocol.HeartbeatRequest
	if r.Decode(b) != nil || r.ValidateWith(c.features) != nil || l.e.failed.Load() {
		return false
	}
	nowMs := l.e.lease.Fine(l.e.clock.Mono())
	live, ok := l.e.sessions.Live(r.Session)
	if !ok || !live.Refresh(nowMs) {
		return false
	}
	if l.e.sessions.Beat(live, nowMs) {
		l.tellTooFast(c, live)
	}
	live.Tell(r.Held, r.ProgressMs)
	l.speaksFor(c, r.Session)
	l.e.sessions.Bind(live, &c.beats, r.CloseGraceMs)
	a := protocol.HeartbeatAnswer{
		GroupVersion: live.GroupVersion(), LeasesLost: live.LeasesLost(),
		Draining: l.e.draining.Load(), Timestamp: r.Timestamp,
	}
	out := c.peer.Out()
	at := len(out)
	out = protocol.BeginFrame(out, protocol.Header{Opcode: call.code, Flags: protocol.FlagAnswer, RequestID: call.request})
	out = a.Append(out)
	protocol.EndFrame(out, at)
	c.peer.SetOut(out)
	l.end(c, call, out[at:])
	l.e.stats.heartbeats.Add(1)
	return true
}

// tellTooFast warns of a session whose client does not keep to the interval that it was told.
func (l *Loop) tellTooFast(c *connState, live *heartbeat.Live) {
	consumer, everyMs := "", uint32(0)
	func() {
		sec := l.e.enter()
		defer sec.leave()
		if s, ok := sec.State.Sessions.Session(live.ID); ok {
			consumer, _ = sec.State.Sessions.Names(s.Slot)
			everyMs = s.HeartbeatMs
		}
	}()
	l.e.logger.Warn("a consumer sends heartbeats much more often than it was told: they are answered, and cost the broker time",
		"group", live.GroupName(), "consumer", consumer, "session", live.ID,
		"told", time.Duration(everyMs)*time.Millisecond, "addr", c.peer.Addr())
}

// hello answers a HELLO.
func (l *Loop) hello(c *connState, h protocol.Header, call call, b []byte) {
	var r protocol.HelloRequest
	o := l.take(c, h, call)
	err := r.Decode(b)
	if err == nil {
		err = r.Validate()
	}
	users := l.e.users.Rules().Len() > 0
	switch {
	case err != nil:
		o.status, o.why = protocol.Refusal(err)
	case !users && c.foreign:
		o.refuse(protocol.LoginRequired, 0, noUsersYet)
	case users && r.Features&protocol.FeatureLogin == 0:
		o.refuse(protocol.LoginRequired, 0, "the broker has users, and this client is too old to log in")
	default:
		if !c.greeted {
			c.greeted, c.features, c.clientInfo = true, r.Features&protocol.Features, r.ClientInfo
		}
		features := c.features
		if !users {
			features &^= protocol.FeatureLogin
		}
		a := protocol.HelloAnswer{
			Version: protocol.Version, Features: features, BrokerID: "leasemq", Epoch: l.e.Epoch(),
			CreditBytes: uint32(l.e.limits.CreditBytes), MaxFrameBytes: protocol.MaxFrameBytes,
			MaxBodyBytes: uint32(l.e.limits.MaxBodyBytes),
		}
		o.body = a.Append(o.body[:0])
	}
	l.answerNow(c, o)
}
