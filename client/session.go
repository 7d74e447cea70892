package client

import (
	"context"
	"crypto/rand"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// RegisterOptions configure Client.Register. The zero value suits most programs.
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

	// running: the session is that of a Consumer, which leaves in order by itself.
	running bool
	// nonce makes several calls attempts at one registration, for who tries again after an error that leaves
	// the outcome open. Zero: a random one.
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

	// Fixed by REGISTER.
	id          uint64
	generation  uint64
	group       string
	consumerID  string
	interval    time.Duration // between heartbeats
	timeout     time.Duration // of silence, after which the broker ends the session
	invisible   time.Duration
	most        time.Duration // the longest lease of the group
	inFlight    int           // leases that the group may have on one queue; 0: the broker does not tell
	byKey       atomic.Bool   // the group has order, or limits, by key
	reclaimed   []Reclaimed
	slots       popSlots
	ctx         context.Context // ends with the session
	cancel      context.CancelFunc
	lost        chan struct{}
	answered    chan struct{} // room for one signal: a heartbeat was answered
	restarted   chan struct{} // room for one signal: the broker has been started anew
	brokerEpoch atomic.Uint32 // of that start
	shortest    atomic.Int64  // the shortest lease that was seen, in ns, if it is short; see awake
	outage      OutageRule
	grace       time.Duration               // see RegisterOptions.CloseGrace
	cut         chan struct{}               // room for one signal: cutAt was set
	shared      chan struct{}               // room for one signal: see QueuesChanged
	saying      atomic.Bool                 // see sayFirst
	joint       bool                        // see RegisterOptions.Shared
	running     bool                        // see RegisterOptions
	run         atomic.Pointer[consumerRun] // of the Consumer that has it; nil: there is none
	assignedRun atomic.Pointer[assignedRun] // the same for RunAssigned
	handling    atomic.Int32                // messages of assigned queues that are being handled
	handledAt   atomic.Int64                // when the newest of them was begun, or told of progress, in ns since 1970
	still       atomic.Int64                // for how long the broker has been known to be down, in ns: leases stand still then

	// mu guards what follows, and the state of this session's deliveries.
	mu           sync.Mutex
	err          error
	closing      bool      // Close was called: whatever ends the session now, it was meant to end
	beating      *call     // the unanswered heartbeat
	mayBeat      time.Time // the next one goes along with others from then on
	mustBeat     time.Time // and is due then
	aliveAt      time.Time // the newest answered heartbeat was sent then, or the broker was down
	cutAt        time.Time // the connection was lost then, and no heartbeat sent since was answered; zero: it was not
	groupVersion uint64
	leasesLost   uint32
	draining     bool
	held         int       // messages taken and neither settled nor given back
	progressAt   time.Time // when the work on them last got on; see moved and takes
	notes        map[*Delivery]*progressNote
	notesEpoch   uint32 // of the broker that has those that were told
	telling      bool   // notes are on their way
	stalls       stallReports
}

// Register opens a session in group.
func (c *Client) Register(ctx context.Context, group string, o RegisterOptions) (*Session, error) {
	request := protocol.RegisterRequest{Group: group, ConsumerID: o.ConsumerID, ClientInfo: o.ClientInfo}
	if o.After != nil {
		request.Previous, request.ConsumerID = o.After.id, o.After.consumerID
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
		return nil, fmt.Errorf("leasemq: broken answer of the broker: %d results for %d receipts", len(answer.Reclaimed), len(request.Receipts))
	}
	s := newSession(c, &request, answer, sentAt)
	s.outage, s.running, s.grace, s.joint = o.OnOutage, o.running, o.CloseGrace, o.Shared
	if s.grace > 0 && c.link.cluster.Load() {
		s.grace = max(s.grace, clusterCloseGrace)
	}
	if now := time.Now(); s.grace == 0 { // else the broker does not know of the grace yet
		s.nextBeat(now, now)
	}
	if err := c.add(s); err != nil {
		s.cancel()
		return nil, err
	}
	if s.grace > 0 && !c.link.limits.Load().closeGrace {
		c.closeGraceUnknown()
	}
	return s, nil
}

// newSession is the session that answer tells of.
func newSession(c *Client, request *protocol.RegisterRequest, answer *protocol.RegisterAnswer, sentAt time.Time) *Session {
	s := &Session{
		client: c,
		id:     answer.Session, generation: answer.Generation,
		group: request.Group, consumerID: request.ConsumerID,
		interval:     max(milliseconds(answer.HeartbeatMs), protocol.MinHeartbeatMs*time.Millisecond),
		timeout:      max(milliseconds(answer.TimeoutMs), protocol.MinSessionTimeoutMs*time.Millisecond),
		invisible:    milliseconds(answer.InvisibleMs),
		most:         milliseconds(answer.MaxInvisibleMs),
		inFlight:     int(answer.MaxInFlight),
		slots:        newPopSlots(c.link.limits.Load()),
		lost:         make(chan struct{}),
		answered:     make(chan struct{}, 1),
		restarted:    make(chan struct{}, 1),
		cut:          make(chan struct{}, 1),
		shared:       make(chan struct{}, 1),
		aliveAt:      sentAt,
		groupVersion: answer.GroupVersion,
	}
	s.byKey.Store(answer.ByKey == protocol.KeysUsed)
	s.ctx, s.cancel = context.WithCancel(context.Background())
	s.reclaimed = reclaimed(s, request, answer, sentAt)
	return s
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
func (s *Session) MaxInvisible() time.Duration { return s.most }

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

// aliveUntil is AliveUntil for who holds mu.
func (s *Session) aliveUntil() time.Time {
	until := s.aliveAt.Add(s.timeout - max(200*time.Millisecond, s.timeout/10))
	if cut := s.cutUntil(); !cut.IsZero() && cut.Before(until) {
		return cut
	}
	return until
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
	return s.draining || s.client.Draining()
}

// closePatience is for how long Session.Close waits for a connection.
const closePatience = 5 * time.Second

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
	x := l.newCall(protocol.OpUnregister, 0, 1<<leastFrameClass)
	x.frame.b = request.Append(x.frame.b)
	x.mostAway = closePatience
	owned, err := l.do(ctx, x)
	if owned {
		l.free(x)
	}
	s.end(ErrClosed)
	if sessionOver(err) {
		return nil // by an earlier transmission of this request, or by itself
	}
	return err
}

// unregister ends a session that nobody uses, without waiting for it. over, which may be nil, is called when it has
// ended, or cannot be ended any more.
func (c *Client) unregister(session uint64, over func()) {
	request := protocol.UnregisterRequest{Session: session}
	x := c.link.newCall(protocol.OpUnregister, 0, 1<<leastFrameClass)
	x.frame.b = request.Append(x.frame.b)
	c.link.forgetful(x, over)
}

// forgetful submits a call that nobody waits for. over, which may be nil, is called when it has ended.
func (l *link) forgetful(x *call, over func()) {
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

// end makes the session over; only the first reason counts.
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

// heard looks at what a call of the session ended with: the end of the session is noticed by whichever call is
// told first.
func (s *Session) heard(err error) {
	if sessionOver(err) {
		s.end(err)
	}
}
