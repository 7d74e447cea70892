package gateway

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/protocol"
)

const (
	// rulesTTL is how long the gateway uses a group's rules and filters before it reads them again.
	rulesTTL = 5 * time.Second
	// groupSessionTimeout is the session timeout of groups that the gateway creates. It bounds how long all gateways
	// may be down, or a client may take to reconnect, before the client loses its leases.
	groupSessionTimeout = 30 * time.Second
)

// newGroup has the rules of the groups that the gateway creates: RocketMQ's retries, and its unlimited renewals.
var newGroup = client.GroupOptions{
	MaxRenewals: client.UnlimitedRenewals, SessionTimeout: groupSessionTimeout,
	MaxFailures: 17, BackOff: protocol.BackOffLevels,
}

// upstream is the gateway's access to the broker as one user.
type upstream struct {
	g       *Gateway
	user    string // empty without access keys
	dialing *semaphore.Weighted
	conn    atomic.Pointer[connection]
	groups  sync.Map // of *cachedRules, by group name

	filters       sync.Map // of *matchedFilter, by subscription
	unordered     sync.Map // the groups for which warnAboutOrder has written its line
	unprioritized sync.Map // the topics for which warnAboutPriorities has written its line
	checkable     sync.Map // the topics whose open transactions the user may list
}

// connection reconnects by itself once it has been established.
type connection struct {
	*client.Client
	producer *client.Producer
}

type cachedRules struct {
	rules  client.GroupRules
	readAt time.Time
}

func (g *Gateway) upstreamOf(user string) *upstream {
	g.mu.Lock()
	defer g.mu.Unlock()
	u := g.upstreams[user]
	if u == nil {
		u = &upstream{g: g, user: user, dialing: semaphore.NewWeighted(1)}
		g.upstreams[user] = u
	}
	return u
}

// connect returns the user's connection, and dials if there is none yet.
func (u *upstream) connect(ctx context.Context) (*connection, error) {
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
	o := u.g.opts.Client
	o.DialFor = -1 // wait for the broker, as calls do once there has been a connection
	if u.user != "" {
		o.Login = func(context.Context) (user, password string, err error) {
			return u.user, u.g.keys.Load().passwords[u.user], nil
		}
	}
	dialed, err := client.Dial(ctx, u.g.opts.Addr, o)
	if err != nil {
		u.g.log.Warn("cannot connect to the broker", "user", u.user, "error", err)
		return nil, fmt.Errorf("%w: %w", client.ErrNotConnected, err)
	}
	// RocketMQ does not compress either, and a limit on the bytes of a pop then also limits the reply.
	options := client.ProducerOptions{Create: u.g.opts.Create, Compression: client.CompressNone}
	c := &connection{dialed, dialed.Producer(options)}
	u.conn.Store(c)
	return c, nil
}

// close ends the user's connection.
func (u *upstream) close() {
	u.dialing.Acquire(context.Background(), 1) // a dial ends with its call
	defer u.dialing.Release(1)
	if c := u.conn.Load(); c != nil {
		c.Close()
	}
}

// rules returns the rules of a group, and creates the group if it is missing and Options.Create is set.
func (u *upstream) rules(ctx context.Context, group string) (*client.GroupRules, error) {
	cached, known := u.groups.Load(group)
	if known && time.Since(cached.(*cachedRules).readAt) < rulesTTL {
		return &cached.(*cachedRules).rules, nil
	}
	c, err := u.connect(ctx)
	if err != nil {
		return nil, err
	}
	rules, err := c.GroupRules(ctx, group)
	if errors.Is(err, client.ErrGroupNotFound) && u.g.opts.Create {
		// A failure shows in the second read: another gateway may have been faster, or the user may lack the right.
		if c.CreateGroupWith(ctx, group, newGroup) == nil {
			u.g.log.Info("created a group", "group", group)
		}
		rules, err = c.GroupRules(ctx, group)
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

// lastRules returns the rules that were read last, or nil.
func (u *upstream) lastRules(group string) *client.GroupRules {
	if cached, known := u.groups.Load(group); known {
		return &cached.(*cachedRules).rules
	}
	return nil
}

func (u *upstream) warnAboutRules(group string, r *client.GroupRules) {
	if r.MaxRenewals != protocol.UnlimitedRenewals {
		u.g.log.Warn("the group limits renewals, which RocketMQ clients do not expect", "group", group,
			"fix", "leasemq group update "+group+" --max-renewals -1")
	}
	if milliseconds(r.SessionTimeoutMs) < groupSessionTimeout {
		u.g.log.Warn("the group's sessions may time out while a gateway restarts", "group", group,
			"fix", "leasemq group update "+group+" --session-timeout 30s")
	}
}

func (u *upstream) warnAboutOrder(group string) {
	if _, warned := u.unordered.LoadOrStore(group, true); !warned {
		u.g.log.Warn("the group receives FIFO messages but does not keep their order", "group", group,
			"fix", "leasemq group update "+group+" --ordered")
	}
}

func (u *upstream) warnAboutPriorities(topic string) {
	if _, warned := u.unprioritized.LoadOrStore(topic, true); !warned {
		u.g.log.Warn("the topic gets messages with priorities but ignores them", "topic", topic,
			"fix", "leasemq topic update "+topic+" --priorities")
	}
}

func milliseconds[T uint32 | uint64](ms T) time.Duration { return time.Duration(ms) * time.Millisecond }
