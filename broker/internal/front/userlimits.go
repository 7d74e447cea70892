package front

import (
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/broker/internal/leader"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/internal/state/access"
	"github.com/leasemq/leasemq/protocol"
)

// A request that exceeds a limit of its user (protocol.UserLimitTypes) is refused with THROTTLED before it is decoded.
// It has no effect, so the client repeats it. Requests that settle messages or keep sessions and leases alive are
// counted but never refused, because otherwise sessions would end and work would be done twice. A WAIT that
// continues a stream is exempt from the rates, because the job's worker decides how many of those there are.
//
// Usage is counted across all connections and event loops, without a lock. Each request reads the current limits, so a
// change applies at once.

const (
	// minRetryAfter is the shortest wait in an answer to a throttled client. After it there is room for many requests,
	// so that few retries are pointless.
	minRetryAfter = 100 * time.Millisecond
	// throttleLogEvery is how long a user must stay within the limits before throttling is logged again.
	throttleLogEvery = time.Minute
)

// bucket is a rate limiter that allows a burst of one second's worth. free is the time, on the monotonic clock, at
// which the whole burst is available again.
type bucket struct{ free atomic.Int64 }

// take uses n units of a rate of perSecond. It returns 0 on success, or how long to wait. More than one second's worth
// is allowed when the bucket is unused, and becomes debt. With must, take always succeeds but adds at most one second
// of debt, so that requests that are never refused cannot block the others forever.
func (b *bucket) take(now time.Duration, n, perSecond uint64, must bool) time.Duration {
	cost := int64(n * uint64(time.Second) / perSecond)
	for {
		was := b.free.Load()
		used := max(was-int64(now), 0)
		next := used + cost
		switch over := used + min(cost, int64(time.Second)) - int64(time.Second); {
		case must:
			next = max(used, min(next, int64(2*time.Second)))
		case over > 0:
			return time.Duration(over)
		}
		if b.free.CompareAndSwap(was, int64(now)+next) {
			return 0
		}
	}
}

// refund reverts take for a request that another limit has refused.
func (b *bucket) refund(n, perSecond uint64) {
	b.free.Add(-int64(n * uint64(time.Second) / perSecond))
}

// usage is what one user consumes of the limits.
type usage struct {
	requests, bytes bucket
	inFlight        atomic.Int64 // counted only while the user has a limit on it
	connections     atomic.Int64
	throttled       atomic.Int64 // when the user was last throttled, on the monotonic clock

	// The values of Node.UserChanges after the latest change of the password, and after the latest one that another
	// user made.
	passwordSet, passwordReset atomic.Uint64
}

// usages holds the usage of each user who has logged in.
type usages struct {
	mu   sync.Mutex
	byID map[uint32]*usage
}

func (u *usages) of(id uint32) *usage {
	u.mu.Lock()
	defer u.mu.Unlock()
	x := u.byID[id]
	if x == nil {
		if u.byID == nil {
			u.byID = map[uint32]*usage{}
		}
		x = new(usage)
		u.byID[id] = x
	}
	return x
}

// forget removes a deleted user. User ids are never reused.
func (u *usages) forget(id uint32) {
	u.mu.Lock()
	defer u.mu.Unlock()
	delete(u.byID, id)
}

// throttle counts a request of a user who has limits. If it exceeds one, throttle answers it and returns false.
func (l *Loop) throttle(c *conn, u *access.User, h protocol.Header, r *request.Call, body []byte) bool {
	send := h.Opcode == protocol.OpSend
	number, wait := c.heldBy, minRetryAfter
	if !send || number == 0 || h.Flags&protocol.FlagResume != 0 {
		number, wait = l.count(c, u, r, h.Opcode.Unthrottled(), h.Opcode == protocol.OpWait && c.pops.ContinuesStream(body))
	}
	if send && (number == 0 || c.pops.Features&protocol.FeatureResume != 0) {
		c.heldBy = number
	}
	if number == 0 {
		return true
	}
	l.noteThrottled(c, u, number)
	ms := uint64((max(wait, minRetryAfter) + time.Millisecond - 1) / time.Millisecond)
	o := l.take(c, h, *r)
	o.Refuse(protocol.Throttled, ms,
		fmt.Sprintf("user %s has exceeded the limit %s: retry in %d ms", u.Name, u.LimitText(number), ms))
	l.answerNow(c, o)
	return false
}

// countKnown counts a HELLO, LOGIN or OPEN_WILL if the connection is already logged in.
func (l *Loop) countKnown(c *conn, r *request.Call) {
	if c.usage == nil {
		return
	}
	if u := c.userOf(l.front.State.Users.Rules()); u != nil && len(u.Limits) > 0 {
		l.count(c, u, r, true, false)
	}
}

// count charges a request to the limits of its user. It returns the number of the limit that refuses it, or 0, and how
// long the client should wait. With must, it refuses nothing. With free, the request counts only as under way.
func (l *Loop) count(c *conn, u *access.User, r *request.Call, must, free bool) (number uint8, wait time.Duration) {
	use := c.usage
	if most := u.Limit(protocol.LimitUnderWay); most > 0 {
		if n := use.inFlight.Add(1); n > int64(most) && !must {
			use.inFlight.Add(-1)
			return protocol.LimitUnderWay, minRetryAfter
		}
		r.InFlight = &use.inFlight
	}
	if c.paid || free { // a paid request was charged before it had to wait for room
		return 0, 0
	}
	requests, bytes := u.Limit(protocol.LimitRequests), u.Limit(protocol.LimitBytes)
	if requests > 0 {
		if wait = use.requests.take(l.readAt, 1, requests, must); wait > 0 {
			r.EndInFlight()
			return protocol.LimitRequests, wait
		}
	}
	if bytes > 0 {
		if wait = use.bytes.take(l.readAt, uint64(r.Size), bytes, must); wait > 0 {
			r.EndInFlight()
			if requests > 0 {
				use.requests.refund(1, requests)
			}
			return protocol.LimitBytes, wait
		}
	}
	return 0, 0
}

// noteThrottled counts a refusal, and logs it unless the user was throttled recently.
func (l *Loop) noteThrottled(c *conn, u *access.User, number uint8) {
	l.front.Stats.OverUserLimit[number].Add(1)
	now := max(int64(l.readAt), 1)
	if last := c.usage.throttled.Swap(now); last == 0 || now-last > int64(throttleLogEvery) {
		l.front.Logger.Warn("a user has exceeded a limit: the user's requests are throttled", "user", u.Name,
			"limit", u.LimitText(number), "addr", c.peer.Addr())
	}
}

// connectAs counts c as a connection of u. If u has too many, it refuses o and returns false.
func (l *Loop) connectAs(c *conn, o *leader.Request, u *access.User) bool {
	use := l.front.usages.of(u.ID)
	if use == c.usage {
		return true
	}
	if most := u.Limit(protocol.LimitConnections); use.connections.Add(1) > int64(most) && most > 0 {
		use.connections.Add(-1)
		l.front.Stats.OverUserLimit[protocol.LimitConnections].Add(1)
		l.front.Logger.Warn("a log-in is refused: the user has too many connections", "user", u.Name, "limit", most, "addr", c.peer.Addr())
		o.Refuse(protocol.LimitExceeded, most,
			fmt.Sprintf("user %s has reached the limit of %d connections", u.Name, most))
		return false
	}
	c.disconnected()
	c.usage = use
	return true
}

// disconnected stops counting a connection that was closed or logs in as another user.
func (c *conn) disconnected() {
	if c.usage != nil {
		c.usage.connections.Add(-1)
		c.usage = nil
	}
}

// userLimitStats adds how many requests each limit of users has refused.
func (fr *Front) userLimitStats(add func(string, uint64)) {
	for i := range protocol.UserLimitTypes {
		t := &protocol.UserLimitTypes[i]
		add("user_limit_refusals_"+strings.ReplaceAll(t.Name, "-", "_"), fr.Stats.OverUserLimit[t.Number].Load())
	}
}
