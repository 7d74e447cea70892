package bridge

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/protocol"
)

const (
	// rulesTTL is how long the gateway uses a group's rules and filters before it reads them again.
	rulesTTL = 5 * time.Second
	// groupSessionTimeout is the session timeout of groups that the gateway creates. It bounds how long all gateways
	// may be down, or a client may take to reconnect, before the client loses its leases.
	groupSessionTimeout = 30 * time.Second
)

// NewGroup has the rules of the groups that the gateway creates: RocketMQ's retries, and its unlimited renewals.
var NewGroup = client.GroupOptions{
	MaxRenewals: client.UnlimitedRenewals, SessionTimeout: groupSessionTimeout,
	MaxFailures: 17, BackOff: client.BackOffLevels,
}

// Upstream is the gateway's access to the broker as one user.
type Upstream struct {
	b       *Bridge
	user    string // empty without access keys
	dialing *semaphore.Weighted
	conn    atomic.Pointer[Connection]
	groups  sync.Map // of *cachedRules, by group name
	queues  sync.Map // of cachedQueues, by topic

	filters       sync.Map // of *matchedFilter, by subscription
	replaced      sync.Map // of *matchedFilter, by subscription: the previous filter, and when it was last asked for
	unordered     sync.Map // the groups for which WarnAboutOrder has written its line
	unprioritized sync.Map // the topics for which WarnAboutPriorities has written its line
	checkable     sync.Map // the topics whose open transactions the user may list
	watched       sync.Map // the topics in which the gateway has seen transactions
}

// Connection reconnects by itself once it has been established.
type Connection struct {
	*client.Client
	// Sender stores the messages of clients. It is nil for an element of shards.
	Sender   Sender
	producer *client.Producer // of Client
	shards   []*Connection    // nil without Options.Shards
	shard    string           // the name of an element of shards
}

type cachedRules struct {
	rules  protocol.GroupRules
	readAt time.Time
}

// UpstreamOf returns the upstream of a user, whose name is empty without access keys.
func (b *Bridge) UpstreamOf(user string) *Upstream {
	b.mu.Lock()
	defer b.mu.Unlock()
	u := b.upstreams[user]
	if u == nil {
		u = &Upstream{b: b, user: user, dialing: semaphore.NewWeighted(1)}
		b.upstreams[user] = u
	}
	return u
}

// Connected returns the user's connection, or nil if there has been none yet.
func (u *Upstream) Connected() *Connection { return u.conn.Load() }

// Connect returns the user's connection, and dials if there is none yet.
func (u *Upstream) Connect(ctx context.Context) (*Connection, error) {
	if c := u.conn.Load(); c != nil {
		return c, nil
	}
	if err := u.dialing.Acquire(ctx, 1); err != nil {
		return nil, fmt.Errorf("%w: %w", client.ErrNotConnected, err)
	}
	defer u.dialing.Release(1)
	if c := u.conn.Load(); c != nil {
		return c, nil
	}
	o := u.b.Options.Client
	o.DialFor = -1 // wait for the broker, as calls do once there has been a connection
	if u.user != "" {
		o.Login = func(context.Context) (user, password string, err error) {
			return u.user, u.b.keys.Load().passwords[u.user], nil
		}
	}
	dialed, err := client.Dial(ctx, u.b.Options.Addr, o)
	if err != nil {
		u.b.Log.Warn("cannot connect to the broker", "user", u.user, "error", err)
		return nil, fmt.Errorf("%w: %w", client.ErrNotConnected, err)
	}
	options := client.ProducerOptions{Create: u.b.Options.Create, Compression: u.b.Options.Compression}
	producer := dialed.Producer(options)
	// A pop of large compressed bodies does not fit into one reply, so the gateway would have to release most of it.
	clienthook.Of(producer).CompressOnlySmallBodies()
	c := &Connection{Client: dialed, Sender: producer, producer: producer}
	if list := u.b.Options.Shards; list != "" {
		if err := c.routeOver(ctx, list, o, options); err != nil {
			dialed.Close()
			u.b.Log.Warn("cannot connect to the shards", "user", u.user, "error", err)
			return nil, fmt.Errorf("%w: %w", client.ErrNotConnected, err)
		}
	}
	u.conn.Store(c)
	return c, nil
}

// close ends the user's connections.
func (u *Upstream) close() {
	u.dialing.Acquire(context.Background(), 1) // a dial ends with its call
	defer u.dialing.Release(1)
	c := u.conn.Load()
	if c == nil {
		return
	}
	var closing sync.WaitGroup
	for _, c := range append([]*Connection{c}, c.shards...) {
		closing.Go(func() {
			// The senders retry what is unanswered, so the gateway does not wait for a broker that is down.
			abort := time.AfterFunc(time.Second, func() { clienthook.Of(c.Client).Abort() })
			defer abort.Stop()
			c.Close()
		})
	}
	closing.Wait()
}

// Rules returns the rules of a group, and creates the group if it is missing and Options.Create is set.
func (u *Upstream) Rules(ctx context.Context, group string) (*protocol.GroupRules, error) {
	return u.readRules(ctx, group, false)
}

// OrderedRules is Rules for a consumer that depends on the order. It creates an ordered group, and refuses any other.
func (u *Upstream) OrderedRules(ctx context.Context, group string) (*protocol.GroupRules, error) {
	rules, err := u.readRules(ctx, group, true)
	if err == nil && !rules.Ordered {
		return nil, Refuse(BadGroup, "the listener is orderly, but the group does not keep the order; "+
			"run: leasemq group update %s --ordered", group)
	}
	return rules, err
}

func (u *Upstream) readRules(ctx context.Context, group string, createOrdered bool) (*protocol.GroupRules, error) {
	cached, known := u.groups.Load(group)
	if known && time.Since(cached.(*cachedRules).readAt) < rulesTTL {
		return &cached.(*cachedRules).rules, nil
	}
	c, err := u.Connect(ctx)
	if err != nil {
		return nil, err
	}
	rules, err := clienthook.Of(c.Client).GroupRules(ctx, group)
	if errors.Is(err, client.ErrGroupNotFound) && u.b.Options.Create {
		options := NewGroup
		options.Ordered = createOrdered
		// A failure shows in the second read: another gateway may have been faster, or the user may lack the right.
		if c.CreateGroupWith(ctx, group, options) == nil {
			u.b.Log.Info("created a group", "group", group)
		}
		rules, err = clienthook.Of(c.Client).GroupRules(ctx, group)
	}
	if err != nil {
		return nil, err
	}
	if !known {
		u.warnAboutRules(group, &rules)
	}
	u.groups.Store(group, &cachedRules{rules, time.Now()})
	return &rules, nil
}

// LastRules returns the rules that were read last, or nil.
func (u *Upstream) LastRules(group string) *protocol.GroupRules {
	if cached, known := u.groups.Load(group); known {
		return &cached.(*cachedRules).rules
	}
	return nil
}

func (u *Upstream) warnAboutRules(group string, r *protocol.GroupRules) {
	if r.MaxRenewals != protocol.UnlimitedRenewals {
		u.b.Log.Warn("the group limits renewals, which RocketMQ clients do not expect", "group", group,
			"fix", "leasemq group update "+group+" --max-renewals -1")
	}
	if Milliseconds(r.SessionTimeoutMs) < groupSessionTimeout {
		u.b.Log.Warn("the group's sessions may time out while a gateway restarts", "group", group,
			"fix", "leasemq group update "+group+" --session-timeout 30s")
	}
}

// WarnAboutOrder logs once that a group ignores the order of its messages.
func (u *Upstream) WarnAboutOrder(group string) {
	if _, warned := u.unordered.LoadOrStore(group, true); !warned {
		u.b.Log.Warn("the group receives FIFO messages but does not keep their order", "group", group,
			"fix", "leasemq group update "+group+" --ordered")
	}
}

// WarnAboutPriorities logs once that a topic ignores the priorities of its messages.
func (u *Upstream) WarnAboutPriorities(topic string) {
	if _, warned := u.unprioritized.LoadOrStore(topic, true); !warned {
		u.b.Log.Warn("the topic gets messages with priorities but ignores them", "topic", topic,
			"fix", "leasemq topic update "+topic+" --priorities")
	}
}

// LongestLease returns the longest lease that a pop may ask for.
func LongestLease(rules *protocol.GroupRules) time.Duration {
	if rules.MaxTotalMs > 0 {
		return min(Milliseconds(rules.MaxInvisibleMs), Milliseconds(rules.MaxTotalMs))
	}
	return Milliseconds(rules.MaxInvisibleMs)
}

// Milliseconds converts a time in a group's rules.
func Milliseconds[T uint32 | uint64](ms T) time.Duration { return time.Duration(ms) * time.Millisecond }
