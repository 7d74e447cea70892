package classic

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/gateway/bridge"
	"github.com/leasemq/leasemq/internal/gateway/remoting"
	"github.com/leasemq/leasemq/protocol"
)

const (
	popWait    = 20 * time.Second
	retryPause = time.Second
	// closeGrace is how long the broker keeps the jobs of a gateway whose connection has closed.
	closeGrace = 5 * time.Second
	// fullResponseBytes is the size beyond which a response takes no second message.
	fullResponseBytes = 1 << 20
)

// plan says how the jobs of the next pop are divided among the queues.
type plan struct {
	subscription
	threads int
	perCall int
	ordered bool
}

// fetch fills the consumer's queues until stopFetching is called or the gateway shuts down.
func (x *consumer) fetch() {
	defer x.maySettle.raise()
	ctx := x.fetching
	for {
		select {
		case <-x.mayFetch:
		case <-ctx.Done():
			return
		}
		if err := x.fetchOnce(ctx); err != nil && ctx.Err() == nil {
			x.reportFetchError(err)
			sleep(ctx, retryPause)
			x.mayFetch.raise()
		}
	}
}

// reportFetchError passes a refusal on to the pulls of the free queues. After a failure of the broker, they just wait.
func (x *consumer) reportFetchError(err error) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.g.ReportRefusal(x.upstream, x.conn.name(), x.group, x.topic, err)
	switch {
	case errors.Is(err, errUndeclared): // the next pulls name the current version of the subscription
		err = nil
	case !bridge.CodeOf(err).IsRefusal():
		return
	}
	for _, queue := range x.freeQueues(readQueues) {
		x.dismissPull(queue, err)
	}
}

// freeQueues returns the queues that can take a batch now. A consumer gets at most one batch for each of its threads,
// so that it does not hoard long jobs. The caller holds the lock.
func (x *consumer) freeQueues(threads int) (free []int) {
	busy, _ := x.set.count()
	for queue, p := range x.pulls {
		if p != nil && !x.set.queues[queue].busy() && busy+len(free) < threads {
			free = append(free, queue)
		}
	}
	return free
}

// batchSize is what keeps the threads busy, and more while jobs are quick. The caller holds the lock.
func (x *consumer) batchSize(p plan) int {
	if p.ordered { // a slow job would block the keys of the other jobs in its batch
		return 1
	}
	queues := min(p.threads, readQueues)
	running := (p.threads + queues - 1) / queues * p.perCall
	return min(running+x.set.pace.prefetch(time.Now())/queues, x.latest.maxJobs, maxBatch)
}

func (x *consumer) fetchOnce(ctx context.Context) error {
	x.mu.Lock()
	c, latest, idle := x.conn, x.latest, len(x.freeQueues(readQueues)) == 0
	x.mu.Unlock()
	if idle {
		return nil
	}
	c.awaitRoom()
	ctx, cancel := context.WithTimeout(ctx, popWait+bridge.CallTimeout)
	defer cancel()
	p, lease, err := x.prepare(ctx, c, latest.version)
	if err != nil {
		return err
	}
	x.mu.Lock()
	size, free := x.batchSize(p), len(x.freeQueues(p.threads))
	x.lease = lease
	x.mu.Unlock()
	if free == 0 {
		return nil
	}
	began := time.Now()
	popped, err := x.session.Load().Pop(ctx, client.PopOptions{
		Topic: x.topic, Max: min(size*free, protocol.MaxPopMessages), Invisible: lease, Await: popWait,
		FilterTags: p.tags, Create: x.g.Options.Create,
	})
	if err != nil {
		return err
	}
	waited := time.Since(began)
	if len(popped.Deliveries) == 0 && waited < retryPause { // a broker that is shutting down answers early
		sleep(ctx, retryPause/10)
	}
	x.mu.Lock()
	defer x.unlock()
	if waited > paceInterval {
		size = x.batchSize(p)
	}
	x.set.change(x.deliver(popped.Deliveries, p, size), client.Change{Cause: client.CauseUnseen})
	x.mayFetch.raise()
	return nil
}

// prepare checks that the client's settings suit the group, and begins the session.
func (x *consumer) prepare(ctx context.Context, c *conn, version int64) (p plan, lease time.Duration, err error) {
	d := c.peer.declared(x.group)
	if !x.fromGo && (!d.described || !d.topics[x.topic].hasVersion(version)) {
		c.describe(ctx, x.group)
		d = c.peer.declared(x.group)
	}
	if d.broadcasts {
		return p, 0, errUndeclared
	}
	sub, subscribed := d.topics[x.topic]
	if err := cmp.Or(d.refusal, sub.refusal); err != nil || !subscribed || !sub.hasVersion(version) {
		return p, 0, cmp.Or(err, errUndeclared)
	}
	readRules := x.upstream.Rules
	if d.orderly {
		readRules = x.upstream.OrderedRules
	}
	rules, err := readRules(ctx, x.group)
	if err != nil {
		return p, 0, err
	}
	err = x.upstream.CheckFilter(ctx, bridge.Subscription{Group: x.group, Topic: x.topic}, c.name(), sub.tags)
	if err != nil {
		return p, 0, err
	}
	if x.session.Load() == nil {
		s, err := x.upstream.Connected().Register(ctx, x.group, client.RegisterOptions{
			ConsumerID: fmt.Sprintf("%s/%08x", c.name(), rand.Uint32()),
			ClientInfo: "classic RocketMQ client of " + x.topic, CloseGrace: closeGrace,
		})
		if err != nil {
			return p, 0, err
		}
		x.session.Store(s)
		x.g.sessions.Add(1)
	}
	threads := min(cmp.Or(max(d.threads, 0), x.g.Options.ClassicThreads, DefaultThreads), readQueues*maxBatch)
	return plan{sub, threads, min(max(d.perCall, 1), maxBatch), rules.Ordered}, bridge.LongestLease(rules), nil
}

// deliver answers pulls with batches, and returns the jobs that are left. The client's tags and the access keys may
// have changed during the pop. The caller holds the lock.
func (x *consumer) deliver(jobs []*client.Delivery, p plan, size int) (rest []*client.Delivery) {
	sub, subscribed := x.conn.peer.declared(x.group).topics[x.topic]
	stopping := x.fetching.Err() != nil || x.alive.Err() != nil
	if stopping || !subscribed || sub.refusal != nil || !slices.Equal(sub.tags, p.tags) {
		return jobs
	}
	for _, queue := range x.freeQueues(p.threads) {
		switch waiting := x.pulls[queue]; {
		case len(jobs) == 0 || !x.conn.hasRoom(): // decompressed bodies can be far larger than the pop
			return jobs
		case !waiting.filtersBy(sub) || waiting.keys != x.g.Keys():
			x.dismissPull(queue, nil)
		default:
			jobs = x.fillQueue(queue, jobs, p, size)
		}
	}
	return jobs
}

func (x *consumer) fillQueue(queue int, jobs []*client.Delivery, p plan, size int) (rest []*client.Delivery) {
	first := x.set.firstOffset(&x.g.offsets)
	var taken []*client.Delivery
	var messages []byte
	for ; len(jobs) > 0 && len(taken) < size; jobs = jobs[1:] {
		d := jobs[0]
		longer, err := x.conn.appendJob(messages, d, p.tags, queue, first+int64(len(taken)))
		if err != nil {
			x.set.change(jobs[:1], client.Change{Cause: client.CauseReject, Reason: err.Error()})
			continue
		}
		if len(longer) > fullResponseBytes && len(taken) > 0 {
			break
		}
		taken, messages = append(taken, d), longer
	}
	if len(taken) > 0 {
		x.set.fill(&x.set.queues[queue], first, taken, time.Now())
		x.takePull(queue).answer(remoting.OK, first+int64(len(taken)), messages)
		x.g.Metrics.Delivered.Add(float64(len(taken)))
	}
	return jobs
}
