package client

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq"
	"github.com/leasemq/leasemq/client/internal/locator"
	"github.com/leasemq/leasemq/protocol"
)

// RegisterOptions configure Client.Register. Most programs set only Create.
type RegisterOptions struct {
	// ConsumerID identifies the consumer in its group, with at most 255 bytes. A later registration of the same id
	// fences the earlier one. Default: random.
	ConsumerID string
	// ClientInfo describes the consumer to operators. Default: Options.ClientInfo.
	ClientInfo string
	// Create creates the group with the default rules if it is missing.
	Create bool

	// After is an ended session that the new session replaces. Its consumer id overrides ConsumerID. If another process
	// has registered that id in the meantime, Register fails with ErrSessionFenced instead of fencing that process.
	After *Session
	// Reclaim holds up to 4,096 receipts of leases that ended with their session. Each message that has not been
	// delivered since is leased to the new session; see Session.Reclaimed.
	Reclaim [][]byte
	// ReclaimFor is the length of the reclaimed leases. Default: the group's invisible time.
	ReclaimFor time.Duration

	// OnOutage selects how Session.AliveUntil and Delivery.Deadline behave while the broker is unreachable. With
	// StopInOutage, they keep their last values. Otherwise both advance while the broker is known to be down.
	OnOutage OutageRule

	// CloseGrace ends the session when its connection has been closed or reset for this long without a reconnect. With
	// 0, only the session timeout applies. See ConsumerOptions.CloseGrace.
	CloseGrace time.Duration

	// Shared is for gateways and proxies. Every process that registers the same ConsumerID with Shared joins one
	// session instead of fencing it, and can ack or change its leases by their receipts. The session lives while any of
	// them sends heartbeats. Client.Close and Session.Detach leave it running; Session.Close ends it for all.
	//
	// Pops of a shared session have no pop ids, so the messages of a lost answer return only when their leases end.
	// Shared needs a ConsumerID and cannot be combined with CloseGrace. A Client must detach from a session before it
	// joins that session again.
	Shared bool

	// ownedByConsumer means that a Consumer unregisters the session itself, so Client.Close must not.
	ownedByConsumer bool
	// will is set by a Consumer, unless it has NoWill. Other sessions have none, because their work can outlive the process.
	will bool
	// provisional is protocol.RegisterRequest.Provisional.
	provisional bool
	// nonce identifies the registration, so that a retry after an unknown outcome gets the same session. If it is zero,
	// Register picks a random one.
	nonce [protocol.NonceBytes]byte
}

// Session is a consumer's registration in a group. The client keeps it alive with heartbeats, across reconnects, until
// it is closed or lost. A Session is safe for concurrent use.
//
// Once the session is lost, every call returns the error of Err. Stop working on its messages then, because other
// consumers will get them. After ErrSessionNotFound, register again. After ErrSessionFenced, stop: another process has
// taken over the consumer id, or an operator has fenced the session.
type Session struct {
	client *Client

	// The broker's answer to REGISTER sets the first of these fields. The rest are constant, atomic or channels.
	id               uint64
	generation       uint64
	group            string
	consumerID       string
	interval         time.Duration // the time between heartbeats
	timeout          time.Duration // the time without a heartbeat after which the broker ends the session
	invisible        time.Duration
	maxInvisible     time.Duration // the longest lease that the group allows
	maxInFlight      int           // the group's lease limit per queue; 0 if the broker does not report it
	byKey            atomic.Bool   // the group orders or limits messages by key
	mayHaveRates     atomic.Bool   // the group is fair, it or a key has a rate, or the broker does not say
	collecting       atomic.Bool   // a free worker of its consumer waits for a batch to fill
	reclaimed        []Reclaimed
	slots            popSlots
	ctx              context.Context // cancelled when the session ends
	cancel           context.CancelFunc
	lost             chan struct{}
	answered         chan struct{} // signals that a heartbeat was answered
	restarted        chan struct{} // signals that the broker has restarted
	redeclare        chan struct{} // signals the same to consumerRun.keepDeclared
	brokerEpoch      atomic.Uint32 // the broker's epoch after that restart
	shortest         atomic.Int64  // the shortest lease seen, in ns, if it was short; see awake
	outage           OutageRule
	grace            time.Duration               // see RegisterOptions.CloseGrace
	wantsWill        bool                        // the grace depends on a will; see link_will.go
	disconnected     chan struct{}               // signals that disconnectedAt was set
	queuesChanged    chan struct{}               // see QueuesChanged
	firstBeatPending atomic.Bool                 // sendFirstHeartbeat has an unanswered call
	isLeaving        atomic.Bool                 // see announceLeaving
	isCrashing       atomic.Bool                 // Client.Close was called during a panic, which overrides isLeaving
	isShared         bool                        // see RegisterOptions.Shared
	ownedByConsumer  bool                        // see RegisterOptions
	run              atomic.Pointer[consumerRun] // the Run that uses the session, or nil
	assignedRun      atomic.Pointer[assignedRun] // the RunAssigned that uses the session, or nil
	startedTopics    sync.Map                    // the topics for which the broker has pushed START_OUTCOME
	handling         atomic.Int32                // the number of running handlers in RunAssigned
	handledAt        atomic.Int64                // their latest start or progress, in ns since 1970
	downtimeNs       atomic.Int64                // see downtime; in ns

	// mu guards the fields below, and the lease state of the session's deliveries.
	mu             sync.Mutex
	err            error
	closing        bool          // Close was called, so any end of the session is reported as ErrClosed
	beating        *call         // the unanswered heartbeat
	mayBeat        time.Time     // from then on, the next heartbeat is sent along with those of other sessions
	mustBeat       time.Time     // when the next heartbeat is due
	aliveAt        time.Time     // when the latest answered heartbeat was sent, or the broker was last known to be down
	moveGrace      time.Duration // is added to the timeout that began at aliveAt; see noteMove
	disconnectedAt time.Time     // when the connection was lost; zero again once a later heartbeat is answered
	clock          leaseClock
	groupVersion   uint64
	leasesLost     uint32
	draining       bool
	numLeases      int       // the number of messages that are leased to the session
	progressAt     time.Time // the latest progress on those messages; see markProgress and addLeases
	notes          map[*Delivery]*progressNote
	notesEpoch     uint32 // the broker epoch in which the notes were sent
	notesScheduled bool   // a timer will send the notes
	sendingNotes   bool   // a PROGRESS request is in flight
	stalls         stallReports
	outputs        outputSender

	failureLimit failureLimit // has a lock of its own
	catchUp      catchUp      // has a lock of its own

	identity string // of the cluster that has the session; it never changes
}

// Register opens a session in group.
func (c *Client) Register(ctx context.Context, group string, o RegisterOptions) (*Session, error) {
	request := protocol.RegisterRequest{Group: group, ConsumerID: o.ConsumerID, ClientInfo: o.ClientInfo, Provisional: o.provisional}
	if o.After != nil {
		request.Previous, request.ConsumerID = o.After.id, o.After.consumerID
		if !locator.SameCluster(o.After.identity, c.link.limits.Load().identity) {
			request.Previous = 0 // this cluster would take the consumer's own earlier session for a successor
		}
	}
	if request.ConsumerID == "" {
		request.ConsumerID = newConsumerID()
	}
	if request.ClientInfo == "" {
		request.ClientInfo = c.link.opts.ClientInfo
	}
	if request.Nonce = o.nonce; o.nonce == [protocol.NonceBytes]byte{} {
		rand.Read(request.Nonce[:])
	}
	if err := shareSession(&request, &o); err != nil {
		return nil, err
	}
	if err := reclaims(&request, &o); err != nil {
		return nil, err
	}
	if err := checkCloseGrace(o.CloseGrace); err != nil {
		return nil, err
	}
	if err := request.Validate(); err != nil {
		return nil, refused(protocol.OpRegister, err)
	}
	var flags protocol.Flags
	if o.Create {
		flags = protocol.FlagCreate
	}
	answer := new(protocol.RegisterAnswer)
	x := c.link.newCall(protocol.OpRegister, flags, 1<<10)
	x.frame.b = request.Append(x.frame.b)
	x.answer = answer
	if o.provisional {
		x.version3Bytes = 1
	}
	if !o.Shared { // other processes may be using the session
		x.orphan = func(*call) { c.unregister(answer.Session, nil) }
	}
	owned, err := c.link.do(ctx, x)
	if !owned {
		return nil, err
	}
	sentAt := x.sentAt
	c.link.free(x)
	if err != nil {
		return nil, err
	}
	if len(answer.Reclaimed) != len(request.Receipts) {
		c.unregister(answer.Session, nil)
		return nil, fmt.Errorf("leasemq: invalid answer from the broker: %d results for %d receipts", len(answer.Reclaimed), len(request.Receipts))
	}
	s := newSession(c, &request, answer, sentAt)
	s.outage, s.ownedByConsumer, s.grace, s.isShared = o.OnOutage, o.ownedByConsumer, o.CloseGrace, o.Shared
	if o.will && s.grace == 0 && !c.link.will.isImpossibleBehindProxy() {
		s.wantsWill, s.grace = true, willGrace
	}
	if s.grace > 0 && c.link.connector.locator.HasUsedCluster() {
		s.grace = max(s.grace, clusterCloseGrace)
	}
	if now := time.Now(); s.grace == 0 || s.wantsWill { // otherwise send a heartbeat at once, to declare the grace period
		s.nextBeat(now, now)
	}
	if err := c.add(s); err != nil {
		s.cancel()
		return nil, err
	}
	c.link.will.warnAboutHandOver(s)
	if s.wantsWill {
		c.link.will.await(ctx)
		s.sendFirstHeartbeat() // it must precede the first pop
	}
	return s, nil
}

// newSession builds a session from the answer to REGISTER.
func newSession(c *Client, request *protocol.RegisterRequest, answer *protocol.RegisterAnswer, sentAt time.Time) *Session {
	s := &Session{
		client: c,
		id:     answer.Session, generation: answer.Generation,
		group: request.Group, consumerID: request.ConsumerID,
		interval:      max(milliseconds(answer.HeartbeatMs), protocol.MinHeartbeatMs*time.Millisecond),
		timeout:       max(milliseconds(answer.TimeoutMs), protocol.MinSessionTimeoutMs*time.Millisecond),
		invisible:     milliseconds(answer.InvisibleMs),
		maxInvisible:  milliseconds(answer.MaxInvisibleMs),
		maxInFlight:   int(answer.MaxInFlight),
		identity:      c.link.limits.Load().identity,
		slots:         newPopSlots(),
		lost:          make(chan struct{}),
		answered:      make(chan struct{}, 1),
		restarted:     make(chan struct{}, 1),
		redeclare:     make(chan struct{}, 1),
		disconnected:  make(chan struct{}, 1),
		queuesChanged: make(chan struct{}, 1),
		aliveAt:       sentAt,
		groupVersion:  answer.GroupVersion,
	}
	s.byKey.Store(answer.ByKey >= protocol.KeysUsed)
	s.mayHaveRates.Store(answer.ByKey == protocol.KeysUsed)
	s.ctx, s.cancel = context.WithCancel(context.Background())
	s.reclaimed = reclaimed(s, request, answer, sentAt)
	return s
}

// shareSession derives the nonce of a shared session from its name. The broker answers a registration that repeats the
// nonce of a live session with that session. The nonce is no secret: the broker checks the session's user.
func shareSession(r *protocol.RegisterRequest, o *RegisterOptions) error {
	switch {
	case !o.Shared:
		return nil
	case o.ConsumerID == "" && o.After == nil:
		return invalid(protocol.OpRegister, "a shared session needs a ConsumerID")
	case o.CloseGrace != 0:
		return invalid(protocol.OpRegister, "a shared session cannot have a CloseGrace, because it outlives connections")
	}
	sum := sha256.Sum256([]byte("shared session\x00" + r.Group + "\x00" + r.ConsumerID))
	copy(r.Nonce[:], sum[:])
	return nil
}

func milliseconds(ms uint32) time.Duration { return time.Duration(ms) * time.Millisecond }

// ID returns the broker's id for the session.
func (s *Session) ID() uint64 { return s.id }

// Generation returns a number that grows with each registration of the same consumer id.
func (s *Session) Generation() uint64 { return s.generation }

// Group returns the name of the session's group.
func (s *Session) Group() string { return s.group }

// ConsumerID returns the consumer id, which has the form host:pid:random unless RegisterOptions has set it.
func (s *Session) ConsumerID() string { return s.consumerID }

// Invisible returns the group's default lease length.
func (s *Session) Invisible() time.Duration { return s.invisible }

// MaxInvisible returns the longest lease or renewal that the group allowed when the session began.
func (s *Session) MaxInvisible() time.Duration { return s.maxInvisible }

// Timeout returns the time without a heartbeat after which the broker ends the session.
func (s *Session) Timeout() time.Duration { return s.timeout }

// Lost returns a channel that is closed when the session is lost or closed.
func (s *Session) Lost() <-chan struct{} { return s.lost }

// Err returns nil while the session is alive. Afterwards it returns ErrClosed, or a *StatusError that matches
// ErrSessionNotFound or ErrSessionFenced.
func (s *Session) Err() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.err
}

// AliveUntil returns the local monotonic time after which the broker may have ended the session unnoticed. Work that
// must not overlap with another consumer's has to stop by then.
//
// The result is the send time of the last answered heartbeat, plus the session timeout, minus a tenth of the timeout or
// 200 ms, whichever is more. It also advances while the broker is known to be down, subject to
// RegisterOptions.OnOutage. After a lost connection, it is at most three quarters of the CloseGrace away, if one is
// set, until a heartbeat is answered again.
func (s *Session) AliveUntil() time.Time {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.aliveUntil()
}

// aliveUntil is AliveUntil for a caller that holds mu.
func (s *Session) aliveUntil() time.Time {
	until := s.aliveAt.Add(s.moveGrace + s.timeout - max(200*time.Millisecond, s.timeout/10))
	if cut := s.graceDeadline(); !cut.IsZero() && cut.Before(until) {
		return cut
	}
	return until
}

// ExpiresAt is like AliveUntil, but leaves no margin for work to stop. It returns the end of the session timeout, or of
// the CloseGrace after a lost connection, whichever is earlier.
func (s *Session) ExpiresAt() time.Time {
	s.mu.Lock()
	defer s.mu.Unlock()
	end := s.aliveAt.Add(s.moveGrace + s.timeout)
	if graceEnd := s.disconnectedAt.Add(s.grace); !s.disconnectedAt.IsZero() && graceEnd.Before(end) {
		return graceEnd
	}
	return end
}

// GroupVersion returns the latest known version of the group, which grows whenever a session starts or ends.
func (s *Session) GroupVersion() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.groupVersion
}

// LeasesLost returns the number of this session's leases that had expired at the last heartbeat.
func (s *Session) LeasesLost() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return int(s.leasesLost)
}

// Draining reports whether the broker has announced a graceful shutdown.
func (s *Session) Draining() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.draining || s.client.isDraining()
}

// closeTimeout is how long Session.Close waits for a connection.
const closeTimeout = 5 * time.Second

// Close unregisters the session, which releases all of its leases, and stops its heartbeats. Without a connection,
// Close gives up when ctx ends, or after 5 s with ErrNotConnected. The heartbeats still stop, so the session times out.
// Closing a session that has already ended returns nil.
func (s *Session) Close(ctx context.Context) error {
	s.mu.Lock()
	over := s.err != nil
	s.closing = true
	s.mu.Unlock()
	if over {
		return nil
	}
	request := protocol.UnregisterRequest{Session: s.id}
	l := s.client.link
	x := l.newCall(protocol.OpUnregister, 0, 1<<minFrameClass)
	x.frame.b = request.Append(x.frame.b)
	x.maxOffline = closeTimeout
	owned, err := l.do(ctx, x)
	if owned {
		l.free(x)
	}
	s.end(ErrClosed)
	if sessionOver(err) {
		return nil // it had expired, or an earlier transmission of this request ended it
	}
	return err
}

// Detach stops the heartbeats of the session without unregistering it. Later calls fail with ErrClosed. The session
// keeps its leases until its timeout, or for longer if another process has joined it (RegisterOptions.Shared).
func (s *Session) Detach() { s.end(ErrClosed) }

// mayRunHandlers reports whether the consumer that owns s has a running handler, or may still start one.
func (s *Session) mayRunHandlers() bool {
	if r := s.run.Load(); r != nil {
		return !isClosed(r.workersDone)
	}
	r := s.assignedRun.Load()
	return r == nil || !isClosed(r.stopping) || len(r.all()) > 0 || s.handling.Load() > 0
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// unregister ends an unused session without waiting for the answer. over, if not nil, is called when the request has
// succeeded or failed.
func (c *Client) unregister(session uint64, over func()) {
	request := protocol.UnregisterRequest{Session: session}
	x := c.link.newCall(protocol.OpUnregister, 0, 1<<minFrameClass)
	x.frame.b = request.Append(x.frame.b)
	c.link.submitDetached(x, over)
}

// submitDetached submits a call whose result is ignored, and frees it afterwards. over, if not nil, is called when the
// call has ended.
func (l *link) submitDetached(x *call, over func()) {
	x.notify = func(x *call) {
		l.free(x)
		if over != nil {
			over()
		}
	}
	if l.submit(x) != nil {
		x.notify(x)
	}
}

// end marks the session as ended and stops its heartbeats. Only the first reason is kept.
func (s *Session) end(why error) {
	s.mu.Lock()
	first := s.err == nil
	if first {
		if s.err = why; s.closing {
			s.err = ErrClosed
		}
		close(s.lost)
		s.cancel()
		if s.beating != nil {
			s.client.link.withdraw(s.beating)
		}
	}
	s.mu.Unlock()
	if first {
		s.client.forget(s)
	}
}

// endIfLost ends the session if err, the result of one of its calls, says that the broker has ended it.
func (s *Session) endIfLost(err error) {
	if sessionOver(err) {
		s.end(err)
	}
}

// processInfo describes this process, so that an operator can find a stuck worker. It is the default ClientInfo.
var processInfo = sync.OnceValue(func() string {
	program := "unknown program"
	if len(os.Args) > 0 {
		program = filepath.Base(os.Args[0])
	}
	return fmt.Sprintf("%s at %s, process %d, leasemq-go %s", program, hostName(), os.Getpid(), leasemq.Version())
})

var hostName = sync.OnceValue(func() string {
	host, err := os.Hostname()
	if err != nil {
		return "unknown host"
	}
	return host
})

// newConsumerID returns a unique id that names the host and the process. The id is all that the history of a job keeps
// of a consumer. The random part has 60 bits, because containers can share both host name and process id.
func newConsumerID() string {
	return fmt.Sprintf("%.64s:%d:%.12s", hostName(), os.Getpid(), rand.Text())
}
