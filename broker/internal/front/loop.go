package front

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/broker/internal/leader"
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/heartbeat"
	"github.com/leasemq/leasemq/internal/container/fairqueue"
	"github.com/leasemq/leasemq/internal/system/netconn"
	"github.com/leasemq/leasemq/protocol"
)

// Loop is the broker's half of one event loop of the network server. All exported methods must run on that event loop.
//
// Frame turns the frames of one network read into requests, in order, and Flush decides and answers them. Requests and
// their buffers are reused, so that the main paths do not allocate.
type Loop struct {
	front *Front
	waker node.Waker
	ops   []*leader.Request
	spare []*leader.Request
	freed []*leader.Request
	idle  []*leader.Pop
	conns map[*conn]struct{}
	// strangers lists the connections that needed a log-in, oldest first. strange counts those that still do.
	strangers  []*conn
	strange    int
	full       []*conn     // connections whose pops are held back: see output.go
	still      []*conn     // the same, for clients that have stopped reading
	ticked     atomic.Bool // a tick has passed since they were checked
	gated      gatedAnswers
	heartbeats gatedAnswers           // answers to heartbeats that wait for a round: see gate.go
	turns      fairqueue.Queue[*conn] // connections with queued large answers: see largeanswers.go
	ready      int                    // how many such answers there are
	made       int                    // bytes of answers since the last Wake
	lastPeer   Peer                   // of the last Flush

	// Cached readings of the monotonic clock; 0 means that it was not read yet.
	readAt   time.Duration // when the current requests were read
	answerAt time.Duration // when the current answers are sent
	calls    [256]callCounts
	refusals [protocol.StatusLimit]atomic.Uint64 // by status

	// pending is the number of gated answers. Committed reads it to decide whether to wake the loop.
	pending atomic.Int64
	stalled atomic.Bool
	marked  atomic.Uint64 // the newest marker round that the loop has finished
	marking int           // how many sessions of the next round it has checked

	inboxMu      sync.Mutex
	inbox        []inboxItem
	taken        []inboxItem // items moved out of inbox, of which takenDone are handled
	takenDone    int
	sessionConns map[uint64]*conn // the newest connection of each session
}

// inboxItem is work that another goroutine hands to a loop.
type inboxItem struct {
	conn *conn
	pop  *leader.Pop // a decided pop of conn
	call func()      // if pop is nil
}

// NewLoop returns the broker's half of an event loop. wake must arrange for Wake to be called on that loop soon, and
// must be safe to call from any goroutine.
func (fr *Front) NewLoop(wake func()) *Loop {
	fr.initSendShare()
	l := &Loop{front: fr, waker: node.Waker{Wake: wake}, conns: map[*conn]struct{}{}, sessionConns: map[uint64]*conn{}}
	fr.Lock()
	defer fr.Unlock()
	list := append(slices.Clone(fr.loops()), l)
	fr.loopList.Store(&list)
	return l
}

func (l *Loop) wake() { l.waker.Wake() }

// wakeSoon wakes the loop when the journal lock is released.
func (l *Loop) wakeSoon() { l.front.WakeAfterUnlock(&l.waker) }

// put hands an item to the loop from any goroutine. The caller must wake the loop.
func (l *Loop) put(item inboxItem) {
	l.inboxMu.Lock()
	l.inbox = append(l.inbox, item)
	l.inboxMu.Unlock()
}

// call has f run on the loop. Any goroutine may call it, but not under the journal lock.
func (l *Loop) call(f func()) {
	l.put(inboxItem{call: f})
	l.wake()
}

// Open registers a new connection.
func (l *Loop) Open(p Peer) {
	c := &conn{peer: p, loop: l}
	c.pops.Receiver = c
	// A console that serves other machines always needs a log-in, because no data directory predates that rule.
	c.foreign = (l.front.Options.LocalWithoutUsers || p.InProcess()) && !c.Local()
	c.beats.Opened = l.front.opened.Add(1)
	c.will.sessions = heartbeat.Conn{Opened: c.beats.Opened, Will: heartbeat.WillMissing}
	p.SetContext(c)
	l.conns[c] = struct{}{}
	if c.foreign || l.front.State.Users.Rules().Len() > 0 {
		l.isStranger(c)
	}
}

// Close forgets a connection and its waiting pops. Leases whose answer was not encoded yet are released. Leases in a
// gated answer stay with their session.
func (l *Loop) Close(p Peer) {
	c, ok := p.Context().(*conn)
	if !ok || c.closed {
		return
	}
	c.closed = true
	closedAt := l.front.Clock.Mono() // first, because a wait for the lock would distort the evidence of a will
	if c.carries != nil {
		l.closeCarrier(c, closedAt)
	}
	l.knows(c)
	c.gone.Store(true)
	delete(l.conns, c)
	c.disconnected()
	l.front.OutboxRelays.NoteClose(c.clientInfo, closedAt)
	l.untrackSessions(c)
	l.noteGatedActions(c)
	l.dropGated(c)
	l.front.connClosed(c)
	l.withLeader(func(ld *leader.Leader) { ld.DropPops(&c.pops) })
	if c.claim != nil {
		l.closeMain(c, closedAt)
	}
	l.dropReady(c)
	l.front.clients.release(c.claim)
}

// withLeader runs do under the journal lock, if the node leads.
func (l *Loop) withLeader(do func(*leader.Leader)) {
	if ld := l.front.Leader(); ld != nil {
		ld.Lock()
		defer ld.Unlock()
		do(ld)
	}
}

// Drain begins a graceful shutdown: it pushes DRAIN to the loop's connections and refuses their waiting pops. A node of
// a cluster and a site that has moved push nothing, because clients take DRAIN as proof that no other worker can get their
// messages.
func (l *Loop) Drain() {
	e := l.front
	e.ShuttingDown.Store(true)
	for c := range l.conns {
		if e.Options.Cluster || e.HandedOver.Load() {
			break
		}
		out := c.peer.Out()
		at := len(out)
		out = protocol.BeginFrame(out, protocol.Header{Opcode: protocol.OpDrain, Flags: protocol.FlagPush})
		protocol.EndFrame(out, at)
		c.peer.SetOut(out)
	}
	l.withLeader(func(ld *leader.Leader) {
		for c := range l.conns {
			ld.RefusePops(&c.pops)
		}
	})
	l.catchUp()
}

// Pending returns the number of answers that the loop still owes.
func (l *Loop) Pending() int {
	l.inboxMu.Lock()
	n := len(l.inbox) + len(l.taken) - l.takenDone
	l.inboxMu.Unlock()
	if ld := l.front.Leader(); ld != nil {
		n += ld.PendingJobs()
	}
	n += l.front.PeekWorkers.Pending() + l.front.FindWorkers.Pending() + l.front.ScanWorkers.Pending() +
		l.front.ClusterWorkers.Pending() + l.front.CensusWorkers.Pending()
	return n + int(l.pending.Load()) + l.ready
}

// take returns a request from the free list, or a new one.
func (l *Loop) take(c *conn, h protocol.Header, r request.Call) *leader.Request {
	var o *leader.Request
	if n := len(l.freed); n > 0 {
		o = l.freed[n-1]
		l.freed = l.freed[:n-1]
	} else {
		o = &leader.Request{}
	}
	o.Reset(r, &c.pops)
	o.Create, o.CreateDenied = h.Flags&protocol.FlagCreate != 0, false
	return o
}

// Frame decodes one frame. It returns false if there is no room for the request yet, and must then be called again.
func (l *Loop) Frame(p Peer, h protocol.Header, body []byte) bool {
	c := p.Context().(*conn)
	e := l.front
	if c.carries != nil {
		l.readWill(c, h, body)
		return true
	}
	r, ok := l.begin(c, h, body)
	if !ok {
		return true
	}
	switch h.Opcode {
	case protocol.OpHello:
		l.countKnown(c, &r)
		l.hello(c, h, r, body)
		return true
	case protocol.OpOpenWill:
		l.countKnown(c, &r)
		l.openWill(c, h, r, body)
		return true
	case protocol.OpLogin:
		l.countKnown(c, &r)
		l.login(c, h, r, body)
		return true
	}
	userChanges, session := e.UserChanges.Load(), sessionNamedBy(h.Opcode, body)
	user, refusal, why := l.admit(c, h.Opcode, session)
	if user != nil && (len(user.Limits) > 0 || c.heldBy != 0) && refusal == protocol.OK && !l.throttle(c, user, h, &r, body) {
		return true
	}
	handler, err := e.handler(h.Opcode)
	if refusal == protocol.OK && err != nil {
		refusal, why = protocol.Refusal(err)
	}
	if refusal == protocol.OK && h.Opcode == protocol.OpHeartbeat && l.heartbeat(c, &r, body) {
		return true
	}
	worst := 0
	if refusal == protocol.OK && handler.LogBytes != nil {
		worst = handler.LogBytes(body)
	}
	room, spare := int(e.maxRequestBytes(h.Opcode))-worst, 0
	oversize := room < 0
	if oversize {
		worst = 0
	} else if worst > 0 && handler.SpareLogBytes != nil {
		spare = min(handler.SpareLogBytes(body), room)
		worst += spare
	}
	if !e.reserve(h.Opcode, worst) {
		l.stalled.Store(true)
		if !e.reserve(h.Opcode, worst) { // the log may have advanced before stalled was set
			l.undo(c, &r)
			return false
		}
	}
	o := l.take(c, h, r)
	o.Reserved, o.SpareBytes, o.Handler = worst, spare, handler
	// Queue the request before decoding it, so that its reservation is returned even if decoding panics.
	o.Status = protocol.Internal
	l.ops = append(l.ops, o)
	o.User, o.Needs, o.NamedSession, o.UserChanges = user, request.Right{}, session, userChanges
	switch {
	case refusal != protocol.OK:
		o.RefuseBecause(refusal, why.Reason, why.Message)
	case oversize:
		o.Refuse(protocol.TooLarge, uint64(e.maxRequestBytes(h.Opcode)),
			"the request is too large for the log's buffer or for one segment")
	case !o.Refused(handler.Read(o, body)):
		o.Status = protocol.OK
		l.allowed(o)
	}
	// Requests without a log-in are not logged, or any client could push the real entries out of the action log.
	if action := o.Code.Action(); action != "" && refusal != protocol.LoginRequired {
		o.Action = c.NewAction(action)
		describeAction(o.Action, o.Code, o.Args)
	}
	return true
}

// hello answers a HELLO.
func (l *Loop) hello(c *conn, h protocol.Header, call request.Call, b []byte) {
	var r protocol.HelloRequest
	o := l.take(c, h, call)
	err := r.Decode(b)
	if err == nil {
		err = r.Validate()
	}
	users := l.front.State.Users.Rules().Len() > 0
	switch {
	case err != nil:
		o.Status, o.Why = protocol.Refusal(err)
	case !users && c.foreign:
		o.Refuse(protocol.LoginRequired, 0, noUsersYet)
	case users && r.Features&protocol.FeatureLogin == 0:
		o.Refuse(protocol.LoginRequired, 0, "the broker has users, and this client is too old to log in")
	case r.Connection != 0 && c.claim != nil:
		o.Refuse(protocol.Invalid, 0, "the connection already has a client id")
	default:
		if !c.greeted {
			c.greeted, c.pops.Features, c.clientInfo = true, r.Features&offeredFeatures(c.peer), r.ClientInfo
			c.pops.Version = min(r.MaxVersion, protocol.NewestVersion)
			l.front.OutboxRelays.NoteHello(c.clientInfo)
		}
		features := c.pops.Features
		if !users {
			features &^= protocol.FeatureLogin
		}
		if !l.front.Options.Cluster {
			features &^= protocol.FeatureCluster
		}
		if !netconn.IsRelayed(c.peer) {
			features &^= protocol.FeatureRelayed
		}
		a := protocol.HelloAnswer{
			Version: c.pops.Version, Features: features, BrokerID: l.front.Identity(), Epoch: l.front.Epoch(),
			CreditBytes: uint32(l.front.Limits.CreditBytes), MaxFrameBytes: protocol.MaxFrameBytes,
			MaxBodyBytes: uint32(l.front.Limits.MaxBodyBytes),
		}
		if features&protocol.FeatureWills != 0 {
			a.ClientPort = c.port()
		}
		if features&protocol.FeatureSites != 0 {
			a.Site = l.front.Site.Load()
		}
		if features&protocol.FeatureShard != 0 {
			a.Shard = l.front.ShardName()
		}
		o.Reply(&a)
		if r.Connection != 0 {
			l.supersede(c, o, &r)
			return
		}
	}
	l.answerNow(c, o)
}

// Peer is a connection as the engine sees it.
type Peer = netconn.Peer

// bufferShare returns how many bytes of the log's buffer an opcode may ever fill. SEND and STEP get three quarters, so
// that acks continue while they wait, and less while the log is slow (sendshare.go).
func (fr *Front) bufferShare(code protocol.Opcode) int64 {
	ring := int64(fr.Log.RingBytes())
	if isSend(code) {
		return ring / 4 * 3
	}
	return ring
}

// admissionLimit returns how full the log's buffer may be with a request of worst bytes in it. The last request may
// exceed its opcode's share, by up to half of the rest. Large and small requests thus wait for the same room, and a
// stream of small ones cannot starve a large one.
func (fr *Front) admissionLimit(code protocol.Opcode, worst int) int64 {
	share := fr.bufferShare(code)
	limit := share + min(int64(worst), (int64(fr.Log.RingBytes())-share)/2)
	if isSend(code) {
		return min(limit, fr.sendShare.bytes.Load()+int64(worst))
	}
	return limit
}

// maxRequestBytes returns the most log bytes that one request may need. It must fit its share of the buffer, and a SEND
// must also fit the one segment that is always allocated ahead.
func (fr *Front) maxRequestBytes(code protocol.Opcode) int64 {
	if code == protocol.OpSend {
		return min(fr.bufferShare(code), fr.Log.Recovery().SegmentBytes-node.SmallRecordBytes)
	}
	return fr.bufferShare(code)
}

// reserve promises space in the log's buffer to a request, so that it cannot find the buffer full under the lock.
func (fr *Front) reserve(code protocol.Opcode, worst int) bool {
	if worst == 0 || fr.HasFailed.Load() {
		return true
	}
	if !fr.Journal.Promise(worst, fr.admissionLimit(code, worst)) {
		return false
	}
	ready := true
	switch code {
	case protocol.OpSend:
		ready = fr.Index.DirtyFree() > 0 && fr.Delays.Room() && fr.SegmentReady(int64(worst), fr.Journal.Promised()-int64(worst))
	case protocol.OpStep:
		ready = fr.Index.DirtyFree() > 0
		fallthrough
	case protocol.OpFinish: // results must not outrun the allocation of segments either, but may exceed a tiny segment
		ready = ready && fr.SegmentReady(min(fr.Journal.Promised(), fr.Log.Recovery().SegmentBytes/2), 0)
	}
	if !ready {
		fr.Journal.Return(worst)
	}
	return ready
}
