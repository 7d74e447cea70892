package grpcapi

import (
	"context"
	"errors"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/gateway/bridge"
	"github.com/leasemq/leasemq/internal/gateway/wire"
)

// Each consumer has one session at the broker, which all gateways share (client.RegisterOptions.Shared). A gateway is
// attached to the session, and sends its heartbeats, while the client is present: from any call of the client until its
// telemetry stream closes or it has been silent for silenceLimit. The gateway then detaches and waits for a grace
// period. It ends the session only if the broker has heard nothing of it since, so no other gateway is attached.

const (
	watchInterval = 250 * time.Millisecond
	// silenceLimit allows for a lost heartbeat of a client, which sends one every 10 s.
	silenceLimit = 25 * time.Second
	// The Java and Node.js clients reopen a closed stream after a second. Others show up with their next heartbeat.
	shortGrace = 6 * time.Second
	longGrace  = 13 * time.Second
	// silenceMargin allows for a heartbeat that was on its way when the gateway detached.
	silenceMargin = time.Second
)

var errTerminated = refuse(wire.Code_BAD_HANDLE, "the consumer has shut down, which released its messages")

type consumerKey struct {
	upstream  *bridge.Upstream
	group, id string
}

// consumer is what this gateway knows about one client in one group.
type consumer struct {
	consumerKey
	g           *Gateway
	registering *semaphore.Weighted
	pushed      pushedReplies

	// These fields are guarded by consumerTable.mu.
	session      *client.Session // nil while detached
	streams      map[*telemetryStream]bool
	users        int // calls that are using the entry
	presentUntil time.Time
	detachedAt   time.Time     // zero while the client is present
	grace        time.Duration // zero if the client itself never called: another client used its handle
	attaching    bool          // attachAndRelease is waiting for the broker
	ending       bool          // the gateway is checking whether to end the session
	terminated   bool
	info         string
	wait         time.Duration // of long polls; the Go client names it only in its settings
}

type consumerTable struct {
	g   *Gateway
	mu  sync.Mutex
	all map[consumerKey]*consumer
}

// acquire returns the entry of a consumer and keeps it attached until release. A call by the consumer itself counts as
// a sign of life.
func (t *consumerTable) acquire(c caller, group, id string) *consumer {
	t.mu.Lock()
	defer t.mu.Unlock()
	key := consumerKey{c.Upstream, group, id}
	x := t.all[key]
	if x == nil {
		x = &consumer{
			consumerKey: key, g: t.g, registering: semaphore.NewWeighted(1), streams: map[*telemetryStream]bool{},
			info: "RocketMQ client",
		}
		t.all[key] = x
	}
	x.users++
	x.detachedAt = time.Time{}
	if id == c.id {
		if x.grace == 0 {
			x.info, x.grace = describeClient(c.language)
		}
		x.presentUntil = time.Now().Add(silenceLimit)
		x.pushed.noteCall(c.via)
	}
	return x
}

// find returns the entry of a consumer, or nil.
func (t *consumerTable) find(key consumerKey) *consumer {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.all[key]
}

// presence reports whether x is still in the table, and whether its client is present.
func (t *consumerTable) presence(x *consumer) (known, present bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	known = t.all[x.consumerKey] == x
	return known, known && time.Now().Before(x.presentUntil)
}

func describeClient(language string) (info string, grace time.Duration) {
	switch language {
	case languageJava:
		return "RocketMQ client for Java", shortGrace
	case languageNode:
		return "RocketMQ client for Node.js", shortGrace
	}
	return "RocketMQ client", longGrace
}

func (t *consumerTable) release(x *consumer) { t.update(func() { x.users-- }) }

func (t *consumerTable) update(f func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	f()
}

func (t *consumerTable) attached() (n int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, x := range t.all {
		if x.session != nil && x.session.Err() == nil {
			n++
		}
	}
	return n
}

// attach returns the session of an acquired consumer. It joins the session at the broker, or begins a new one.
func (t *consumerTable) attach(ctx context.Context, x *consumer) (*client.Session, error) {
	if x.registering.Acquire(ctx, 1) != nil { // another call is waiting for the broker
		return nil, refuse(wire.Code_UNAVAILABLE, "there is no connection to the broker, or the broker does not answer")
	}
	defer x.registering.Release(1)
	t.mu.Lock()
	s, terminated, info := x.session, x.terminated, x.info
	t.mu.Unlock()
	switch {
	case terminated:
		return nil, errTerminated
	case s != nil && s.Err() == nil:
		return s, nil
	}
	if _, err := x.upstream.Rules(ctx, x.group); err != nil { // creates the group
		return nil, err
	}
	s, err := x.upstream.Connected().Register(ctx, x.group,
		client.RegisterOptions{ConsumerID: x.id, ClientInfo: info, Shared: true})
	if err == nil {
		t.update(func() { x.session = s })
	}
	return s, err
}

// use calls f with the session of an acquired consumer, and once more with a new session if that one has ended.
func (t *consumerTable) use(ctx context.Context, x *consumer, f func(*client.Session) error) (err error) {
	for range 2 {
		var s *client.Session
		if s, err = t.attach(ctx, x); err != nil {
			return err
		}
		if err = f(s); err == nil || s.Err() == nil {
			break
		}
	}
	return err
}

// withSession calls f with the session of the consumer id.
func (g *Gateway) withSession(ctx context.Context, c caller, group, id string, f func(*client.Session) error) error {
	x := g.consumers.acquire(c, group, id)
	defer g.consumers.release(x)
	return g.consumers.use(ctx, x, f)
}

// watchConsumers detaches from the sessions of absent clients, and checks those whose grace period is over.
func (g *Gateway) watchConsumers() {
	t, now := &g.consumers, time.Now()
	t.mu.Lock()
	defer t.mu.Unlock()
	for key, x := range t.all {
		switch {
		case x.users > 0 || x.ending || now.Before(x.presentUntil):
		case x.detachedAt.IsZero():
			x.detachedAt = now
			if x.session != nil {
				x.session.Detach()
				x.session = nil
			}
		case x.grace == 0:
			delete(t.all, key)
		case now.Sub(x.detachedAt) < x.gracePeriod():
		case x.terminated:
			delete(t.all, key)
		default:
			x.ending = true
			detachedAt := x.detachedAt
			g.Background.Go(func() { g.endIfAbandoned(x, detachedAt) })
		}
	}
}

// gracePeriod is long enough for the client to reconnect, and for another gateway to send a heartbeat.
func (x *consumer) gracePeriod() time.Duration {
	if rules := x.upstream.LastRules(x.group); rules != nil {
		return max(x.grace, bridge.Milliseconds(rules.HeartbeatMs)+3*silenceMargin)
	}
	return x.grace
}

// endIfAbandoned ends the session of a consumer if the broker has heard nothing of it since this gateway detached, and
// forgets the consumer. If the broker cannot be asked, the session is left to its timeout.
func (g *Gateway) endIfAbandoned(x *consumer, detachedAt time.Time) {
	t := &g.consumers
	defer t.update(func() {
		if x.ending = false; x.detachedAt.Equal(detachedAt) {
			delete(t.all, x.consumerKey)
		}
	})
	conn := x.upstream.Connected()
	if conn == nil {
		return
	}
	ctx, cancel := context.WithTimeout(g.answering, shortGrace)
	defer cancel()
	leases, abandoned := silentSince(ctx, conn, x.group, x.id, detachedAt.Add(silenceMargin))
	if !abandoned || x.registering.Acquire(ctx, 1) != nil {
		return
	}
	defer x.registering.Release(1)
	if t.update(func() { abandoned = x.detachedAt.Equal(detachedAt) }); !abandoned { // the client has just returned
		return
	}
	s, err := conn.Register(ctx, x.group, client.RegisterOptions{ConsumerID: x.id, Shared: true})
	if err == nil && s.Close(ctx) == nil {
		g.ReportDisappeared(x.group, x.id, leases)
	}
}

// silentSince reports whether a consumer has a session that has been silent since a time, and how many leases it has.
func silentSince(ctx context.Context, c *bridge.Connection, group, id string,
	since time.Time) (leases int, silent bool) {
	for status, err := range c.Sessions(ctx, group) {
		if err != nil {
			break
		}
		if status.ConsumerID == id {
			return status.Leases, status.Silent >= time.Since(since)
		}
	}
	return 0, false
}

// heartbeat succeeds without the broker, because clients stop using an endpoint whose heartbeats fail.
func (g *Gateway) heartbeat(_ context.Context, c caller, r *wire.GroupRequest) (reply, error) {
	if r.Group.GetName() == "" {
		return replyOK, nil
	}
	group, err := groupName(r.Group)
	if err != nil {
		return nil, err
	}
	x := g.consumers.acquire(c, group, c.id)
	g.attachAndRelease(x)
	return replyOK, nil
}

// attachAndRelease attaches to the session of a client that has shown up, in at most one goroutine per consumer. It
// ignores errors: the client's next receive reports them. It waits for the broker while the client counts as present.
func (g *Gateway) attachAndRelease(x *consumer) {
	t := &g.consumers
	t.mu.Lock()
	defer t.mu.Unlock()
	if x.attaching {
		x.users--
		return
	}
	x.attaching = true
	g.Background.Go(func() {
		defer t.update(func() { x.attaching, x.users = false, x.users-1 })
		for again := true; again; {
			ctx, cancel := context.WithTimeout(g.answering, silenceLimit)
			t.attach(ctx, x)
			timedOut := errors.Is(ctx.Err(), context.DeadlineExceeded)
			cancel()
			t.update(func() { again = timedOut && time.Now().Before(x.presentUntil) })
		}
	})
}

// terminate ends the session of a consumer that shuts down, which releases its messages.
func (g *Gateway) terminate(ctx context.Context, c caller, r *wire.GroupRequest) (reply, error) {
	if r.Group.GetName() == "" {
		return replyOK, nil
	}
	group, err := groupName(r.Group)
	if err != nil {
		return nil, err
	}
	x := g.consumers.acquire(c, group, c.id)
	defer g.consumers.release(x)
	s, err := g.consumers.attach(ctx, x)
	if errors.Is(err, errTerminated) {
		return replyOK, nil
	} else if err != nil {
		return nil, err
	}
	g.consumers.update(func() { x.terminated = true }) // keeps its waiting receives from beginning a new session
	return replyOK, s.Close(ctx)
}
