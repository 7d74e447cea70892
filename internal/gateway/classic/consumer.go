package classic

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/gateway/bridge"
	"github.com/leasemq/leasemq/protocol"
)

const (
	// reconnectGrace is how long a consumer outlives its connection. The Java client closes its connection after any
	// timeout, and repeats its pulls 3 s later.
	reconnectGrace = 4 * time.Second
	watchInterval  = time.Second
)

type consumerKey struct {
	groupKey
	topic string
}

// consumer is one client's use of one topic in one group. It has a session of its own, and ends with it. Client ids are
// not always unique, so a consumer is identified by its connection, and after a reconnect by its offsets.
//
// The client's requests change the queues. One goroutine fills them (fetch), and another passes the resulting decisions
// to the broker (run).
type consumer struct {
	consumerKey
	g      *Gateway
	fromGo bool

	fetching            context.Context // once it ends, the consumer only waits for its open jobs
	stopFetching        context.CancelFunc
	alive               context.Context
	end                 context.CancelFunc
	done                chan struct{} // closed when the session has ended too
	mayFetch, maySettle signal
	session             atomic.Pointer[client.Session] // nil before the first pop

	mu     sync.Mutex
	conn   *conn
	set    queueSet
	pulls  [readQueues]*pull // that are waiting for a response
	latest *pull
	lease  time.Duration
}

// signal wakes one goroutine.
type signal chan struct{}

func (s signal) raise() {
	select {
	case s <- struct{}{}:
	default:
	}
}

// lockConsumer returns the locked consumer to which a request with an offset in a queue belongs, or nil.
func (c *conn) lockConsumer(key consumerKey, queue int, offset int64) *consumer {
	if x := c.consumers[key]; x != nil {
		if x.mu.Lock(); x.conn == c && x.alive.Err() == nil {
			return x
		}
		x.mu.Unlock()
		delete(c.consumers, key)
	}
	for _, x := range c.g.consumersOf(key.groupKey) {
		if x.mu.Lock(); x.topic == key.topic && x.alive.Err() == nil && x.set.queues[queue].knows(offset) {
			x.dismissPulls()
			x.conn, c.consumers[key] = c, x
			return x
		}
		x.mu.Unlock()
	}
	return nil
}

func (g *Gateway) consumersOf(key groupKey) []*consumer {
	g.mu.Lock()
	defer g.mu.Unlock()
	return slices.Clone(g.consumers[key])
}

// startConsumer returns a new consumer, which is locked.
func (c *conn) startConsumer(key consumerKey, fromGo bool) (*consumer, error) {
	if err := cmp.Or(bridge.CheckGroup(key.group), bridge.CheckTopic(key.topic)); err != nil {
		return nil, err
	}
	maps.DeleteFunc(c.consumers, func(_ consumerKey, x *consumer) bool { return x.alive.Err() != nil })
	if len(c.consumers) >= maxPerConn {
		return nil, errTooManySubscriptions
	}
	g := c.g
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.Serving.Err() != nil {
		return nil, errShuttingDown
	}
	x := &consumer{
		consumerKey: key, g: g, fromGo: fromGo, conn: c,
		done: make(chan struct{}), mayFetch: make(signal, 1), maySettle: make(signal, 1),
	}
	x.fetching, x.stopFetching = context.WithCancel(g.Serving)
	x.alive, x.end = context.WithCancel(g.Running)
	c.consumers[key], g.consumers[key.groupKey] = x, append(g.consumers[key.groupKey], x)
	x.mu.Lock()
	g.Background.Go(x.run)
	return x, nil
}

func (g *Gateway) removeConsumer(x *consumer) {
	g.mu.Lock()
	defer g.mu.Unlock()
	others := slices.DeleteFunc(g.consumers[x.groupKey], func(other *consumer) bool { return other == x })
	if g.consumers[x.groupKey] = others; len(others) == 0 {
		delete(g.consumers, x.groupKey)
	}
}

// unlock releases the lock, and has the decisions that were made under it carried out.
func (x *consumer) unlock() {
	if len(x.set.acks) > 0 || len(x.set.changes) > 0 {
		x.maySettle.raise()
	}
	x.mu.Unlock()
}

func (x *consumer) currentConn() *conn {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.conn
}

// disconnect ends the consumer, unless its client returns on another connection in time.
func (x *consumer) disconnect(c *conn) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.conn != c {
		return
	}
	x.dismissPulls()
	time.AfterFunc(reconnectGrace, func() {
		x.mu.Lock()
		defer x.mu.Unlock()
		if x.conn == c && x.alive.Err() == nil {
			x.abandon(x.set.releaseAll())
		}
	})
}

// abandon ends a consumer whose client has disappeared. Go clients always leave in this way, so it is reported only if
// jobs were open. The caller holds the lock.
func (x *consumer) abandon(released int) {
	if x.end(); released > 0 {
		x.g.ReportDisappeared(x.group, x.conn.name(), released)
	}
}

func (x *consumer) run() {
	defer close(x.done)
	defer x.g.removeConsumer(x)
	context.AfterFunc(x.alive, x.stopFetching)
	var fetcher sync.WaitGroup
	fetcher.Go(x.fetch)
	if !x.fromGo {
		fetcher.Go(x.watchThreads)
	}
	ticker := time.NewTicker(watchInterval)
	defer ticker.Stop()
	for x.alive.Err() == nil {
		select {
		case <-x.maySettle:
		case <-x.alive.Done():
		case <-ticker.C:
			x.watch()
		}
		x.settle()
		x.mu.Lock()
		if _, batches := x.set.count(); batches == 0 && x.fetching.Err() != nil {
			x.end()
		}
		x.mu.Unlock()
	}
	fetcher.Wait()
	x.mu.Lock()
	x.dismissPulls()
	x.mu.Unlock()
	if s := x.session.Load(); s != nil {
		x.settle()
		// The jobs are worth releasing even after a shutdown has run out of time.
		ctx, cancel := context.WithCancel(context.Background())
		defer cancel()
		defer context.AfterFunc(x.g.Running, func() { time.AfterFunc(time.Second, cancel) })()
		s.Close(ctx)
		x.g.sessions.Add(-1)
	}
}

// watch renews the leases, and ends the consumer if its client or its session is gone. The next pull begins a new one.
func (x *consumer) watch() {
	x.mu.Lock()
	defer x.mu.Unlock()
	now := time.Now()
	if now.UnixNano() > x.conn.unreadUntil.Load() {
		if released, alive := x.set.releaseSilent(now); !alive {
			x.abandon(released)
		}
	}
	for _, d := range x.set.newlyOverdue(now) {
		x.g.Log.Warn("a classic consumer has neither committed nor failed a job for a long time",
			"group", x.group, "topic", x.topic, "consumer", x.conn.name(), "message", d.ID, "age", overdueAge)
	}
	if s := x.session.Load(); s != nil && s.Err() != nil {
		x.g.Log.Warn("a consumer has lost its session, so its running jobs are delivered again",
			"group", x.group, "consumer", s.ConsumerID(), "error", s.Err())
		x.end()
	}
	x.set.renew(x.lease, now)
}

// settle passes the decisions to the broker. Leases stand still while the broker is down, so it waits without a limit.
func (x *consumer) settle() {
	x.mu.Lock()
	acks, changes := x.set.acks, x.set.changes
	x.set.acks, x.set.changes = nil, nil
	x.mu.Unlock()
	s, ctx := x.session.Load(), x.g.Running
	for {
		var acked int
		acks, acked = trySettling(acks, func(part []*client.Delivery) ([]client.SettleResult, error) {
			return s.Ack(ctx, part...)
		})
		x.g.Metrics.Acked.Add(float64(acked))
		changes, _ = trySettling(changes, func(part []client.Change) ([]client.SettleResult, error) {
			return s.ChangeInvisible(ctx, part)
		})
		if len(acks)+len(changes) == 0 || !sleep(x.alive, retryPause) {
			return
		}
		x.watch()
	}
}

// trySettling sends entries once. It returns those that are worth another try, and how many have succeeded.
func trySettling[T any](entries []T, send func([]T) ([]client.SettleResult, error)) (again []T, succeeded int) {
	for part := range slices.Chunk(entries, protocol.MaxAckEntries) {
		results, err := send(part)
		for i, entry := range part {
			if i < len(results) {
				err = results[i].Err
			}
			if err == nil {
				succeeded++
			} else if code := bridge.CodeOf(err); !code.IsRefusal() || code == bridge.Throttled || code == bridge.Forbidden {
				again = append(again, entry)
			}
		}
	}
	return again, succeeded
}

// sleep returns false if ctx ends first.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
		return false
	}
}
