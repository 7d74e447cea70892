package broker

import (
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/access"
	"github.com/leasemq/leasemq/protocol"
)

// Limits of users (protocol.UserLimitTypes). A request above one is refused with THROTTLED before it is decoded. It had
// no effect, so the client repeats it. What keeps sessions and leases alive, or settles, counts and is never refused:
// else sessions would end, and work would be done twice.
//
// What a user uses is counted for all connections and event loops together, without a lock (usage). Limits are those of
// the rules in force (access.Rules), so a change holds from the next request on.

const (
	// leastComeBack is the shortest time after which a throttled client is told to come back: then there is room for
	// many requests at once, and few are sent in vain.
	leastComeBack = 100 * time.Millisecond
	// throttledAnew is for how long a user must have kept within his limits to be worth another log line.
	throttledAnew = time.Minute
)

// bucket limits a rate to that of a second, of which all may come at once. It has the moment of the monotonic clock at
// which nothing of it is used any more.
type bucket struct{ free atomic.Int64 }

// take uses n of so many a second. What is more than a second's worth passes when nothing is used, and is paid off
// afterwards. It returns when to come back; 0: it was taken. must: it is taken in any case; then not more than a
// second's worth is left to be paid off, so that requests which are never refused do not hold up the others for ever.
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

// giveBack is for a request that was not taken for another reason.
func (b *bucket) giveBack(n, perSecond uint64) {
	b.free.Add(-int64(n * uint64(time.Second) / perSecond))
}

// usage is what one user uses.
type usage struct {
	requests, bytes bucket
	underWay        atomic.Int64 // requests that were counted since there is a limit on them
	connections     atomic.Int64
	throttled       atomic.Int64 // when he was refused last, of the monotonic clock
}

// usages has the usage of each user who has logged in, by his id.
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

// forget is for a user who is deleted. His id is not used again.
func (u *usages) forget(id uint32) {
	u.mu.Lock()
	defer u.mu.Unlock()
	delete(u.byID, id)
}

// neverThrottled tells whether a request only counts.
func neverThrottled(code protocol.Opcode) bool {
	return code == protocol.OpHello || code == protocol.OpLogin || code.OfSession() && !asksForWork(code)
}

// throttle counts a request of a user who has limits. It is false when he is above one: then the request is answered.
func (l *Loop) throttle(c *connState, u *access.User, h protocol.Header, r *call) bool {
	send := h.Opcode == protocol.OpSend
	number, wait := c.heldBy, leastComeBack
	if !send || number == 0 || h.Flags&protocol.FlagResume != 0 {
		number, wait = l.count(c, u, r, neverThrottled(h.Opcode))
	}
	if send && (number == 0 || c.features&protocol.FeatureResume != 0) {
		c.heldBy = number
	}
	if number == 0 {
		return true
	}
	l.tellThrottled(c, u, number)
	ms := uint64((max(wait, leastComeBack) + time.Millisecond - 1) / time.Millisecond)
	o := l.take(c, h, *r)
	o.refuse(protocol.Throttled, ms, fmt.Sprintf("user %s is above his limit %s: come back in %d ms", u.Name, u.LimitText(number), ms))
	l.answerNow(c, o)
	return false
}

// countKnown counts a HELLO or a LOGIN of a connection that is logged in. Before that nobody knows whose they are.
func (l *Loop) countKnown(c *connState, r *call) {
	if c.usage == nil {
		return
	}
	if u := c.userOf(l.e.users.Rules()); u != nil && len(u.Limits) > 0 {
		l.count(c, u, r, true)
	}
}

// count counts a request against the limits of its user. It returns the number of the one that refuses it, 0 if none
// does, and when to come back.
func (l *Loop) count(c *connState, u *access.User, r *call, must bool) (number uint8, wait time.Duration) {
	use := c.usage
	if most := u.Limit(protocol.LimitUnderWay); most > 0 {
		if n := use.underWay.Add(1); n > int64(most) && !must {
			use.underWay.Add(-1)
			return protocol.LimitUnderWay, leastComeBack
		}
		r.underWay = use
	}
	if c.paid { // before it had to wait for room
		c.paid = false
		return 0, 0
	}
	requests, bytes := u.Limit(protocol.LimitRequests), u.Limit(protocol.LimitBytes)
	if requests > 0 {
		if wait = use.requests.take(l.readAt, 1, requests, must); wait > 0 {
			r.notUnderWay()
			return protocol.LimitRequests, wait
		}
	}
	if bytes > 0 {
		if wait = use.bytes.take(l.readAt, uint64(r.size), bytes, must); wait > 0 {
			r.notUnderWay()
			if requests > 0 {
				use.requests.giveBack(1, requests)
			}
			return protocol.LimitBytes, wait
		}
	}
	return 0, 0
}

// notUnderWay ends the count of a request that is answered, or refused.
func (r *call) notUnderWay() {
	if r.underWay != nil {
		r.underWay.underWay.Add(-1)
		r.underWay = nil
	}
}

// tellThrottled counts a refusal. The log has one line for a user until he has kept within his limits for a while.
func (l *Loop) tellThrottled(c *connState, u *access.User, number uint8) {
	l.e.stats.overUserLimit[number].Add(1)
	now := max(int64(l.readAt), 1)
	if last := c.usage.throttled.Swap(now); last == 0 || now-last > int64(throttledAnew) {
		l.e.logger.Warn("a user is above a limit: his clients are told to come back later", "user", u.Name,
			"limit", u.LimitText(number), "addr", c.peer.Addr())
	}
}

// connectAs counts c as a connection of u. It is false when he has too many.
func (l *Loop) connectAs(c *connState, o *op, u *access.User) bool {
	use := l.e.usages.of(u.ID)
	if use == c.usage {
		return true
	}
	if most := u.Limit(protocol.LimitConnections); use.connections.Add(1) > int64(most) && most > 0 {
		use.connections.Add(-1)
		l.e.stats.overUserLimit[protocol.LimitConnections].Add(1)
		l.e.logger.Warn("a log-in is refused: the user has too many connections", "user", u.Name, "limit", most, "addr", c.peer.Addr())
		o.refuse(protocol.LimitExceeded, most, fmt.Sprintf("user %s may have %d connections, and has them", u.Name, most))
		return false
	}
	c.disconnected()
	c.usage = use
	return true
}

// disconnected is for a connection that is closed, or logs in as somebody else.
func (c *connState) disconnected() {
	if c.usage != nil {
		c.usage.connections.Add(-1)
		c.usage = nil
	}
}

// topicsLeft refuses a topic that its user may not make since he has enough of them.
func (e *section) topicsLeft(u *access.User) (protocol.Status, protocol.ErrorBody) {
	if u == nil || u.Limit(protocol.LimitTopics) == 0 {
		return protocol.OK, protocol.ErrorBody{}
	}
	most, n := u.Limit(protocol.LimitTopics), uint64(0)
	e.done += e.State.Topics.Count() / looksPerEntry
	for _, slot := range e.State.Topics.Sorted() {
		name := e.State.Topics.Name(slot)
		if !strings.HasPrefix(name, protocol.DeadLetterPrefix) && u.May(protocol.MayManage, protocol.NamesOfTopics, name) {
			n++
		}
	}
	if n < most {
		return protocol.OK, protocol.ErrorBody{}
	}
	e.stats.overUserLimit[protocol.LimitTopics].Add(1)
	return protocol.LimitExceeded, protocol.ErrorBody{Message: fmt.Sprintf("user %s may have %d topics, and has %d", u.Name, most, n), Detail: most}
}

// mayMakeDeadTopic tells whether a user may make a topic of dead letters. Those count for no limit, so who has one gets
// only those of groups that exist.
func (e *section) mayMakeDeadTopic(u *access.User, name string) bool {
	_, exists := e.State.Sessions.GroupNamed(strings.TrimPrefix(name, protocol.DeadLetterPrefix))
	return exists || u == nil || u.Limit(protocol.LimitTopics) == 0
}

// userLimitStats adds how many requests each limit of users has refused.
func (e *section) userLimitStats(add func(string, uint64)) {
	for i := range protocol.UserLimitTypes {
		t := &protocol.UserLimitTypes[i]
		add("user_limit_refusals_"+strings.ReplaceAll(t.Name, "-", "_"), e.stats.overUserLimit[t.Number].Load())
	}
}
