package classic

import (
	"context"
	"errors"
	"maps"
	"math"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/gateway/bridge"
	"github.com/leasemq/leasemq/internal/system/clienthook"
	"github.com/leasemq/leasemq/protocol"
)

const (
	// The pause between two polls grows with the list of topics, so that polling takes a bounded share of the CPU.
	minTailPause, tailPausePerTopic = 50 * time.Millisecond, 100 * time.Microsecond
	// It also grows with the users, because the broker checks all topics for each of them, however few they may see.
	tailPausePerUser = 10 * time.Millisecond
	// tailMemory is how long a topic is watched after its last use. It exceeds maxPullWait.
	tailMemory = time.Minute
	// missingTopicPause is how often the gateway asks why a topic is not in the user's list.
	missingTopicPause = 5 * time.Second
	// noteBroadcastEvery is how often the broker is told that a broadcast reads a topic. It may have been unable to record
	// that, or have been restored since.
	noteBroadcastEvery = time.Minute
	// maxTails limits the watched topics of a user.
	maxTails          = 16384
	parallelTailReads = 16
)

var errTooManyQueues = bridge.Refuse(bridge.KindConflict,
	"broadcasting needs a topic with at most %d queues, counting those of all priorities", readQueues)

// tailTable knows where the topics of broadcasting consumers end. The broker has no request that waits for a message
// without a group. So one goroutine per user polls the list of topics, and reads the ends of those that have changed.
// Its cost does not depend on the number of consumers.
type tailTable struct {
	g      *Gateway
	mu     sync.Mutex
	byUser map[*bridge.Upstream]map[string]*tail
}

// tail is the state of a topic at one time. Only usedAt and notedAt change, under tailTable.mu.
type tail struct {
	info    client.TopicInfo // zero if the topic does not exist
	ends    [readQueues]uint64
	refusal error
	readAt  time.Time // zero if nothing is known yet

	usedAt   time.Time
	notedAt  time.Time     // see noteBroadcast
	replaced chan struct{} // closed when a newer tail exists
}

// get returns the newest tail of a topic. It waits only for the first one.
func (t *tailTable) get(ctx context.Context, u *bridge.Upstream, topic string) (*tail, error) {
	for {
		current, err := t.watch(u, topic)
		if err != nil {
			return nil, err
		}
		if !current.readAt.IsZero() {
			return current, current.refusal
		}
		select {
		case <-current.replaced:
		case <-ctx.Done():
			return nil, bridge.Refuse(bridge.Unavailable, "the broker does not answer")
		}
	}
}

func (t *tailTable) watch(u *bridge.Upstream, topic string) (*tail, error) {
	if err := bridge.CheckTopic(topic); err != nil {
		return nil, err
	}
	if t.g.Serving.Err() != nil {
		return nil, errShuttingDown
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.byUser[u] == nil {
		t.byUser[u] = map[string]*tail{}
		t.g.Background.Go(func() { t.follow(u) })
	}
	tails := t.byUser[u]
	if tails[topic] == nil {
		if len(tails) == maxTails {
			return nil, bridge.Refuse(bridge.Throttled, "a user's broadcasting consumers may read %d topics", maxTails)
		}
		tails[topic] = &tail{replaced: make(chan struct{})}
	}
	tails[topic].usedAt = time.Now()
	return tails[topic], nil
}

// noteBroadcast tells the broker that a watched topic has a reader, so that it keeps no messages for a first group.
func (t *tailTable) noteBroadcast(ctx context.Context, u *bridge.Upstream, topic string) {
	t.mu.Lock()
	x := t.byUser[u][topic]
	due := x != nil && x.info.Queues > 0 && time.Since(x.notedAt) > noteBroadcastEvery
	if due {
		x.notedAt = time.Now()
	}
	t.mu.Unlock()
	if !due {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	err := clienthook.Of(u.Connected().Client).Call(ctx, protocol.OpNoteBroadcast, nil, &protocol.NameRequest{Name: topic}, nil)
	if errors.Is(err, client.ErrNotAllowed) { // a later pull repeats the call after any error
		t.g.Log.Warn("a broadcast lacks the right to consume, so its topic keeps all messages unless it has a group or a limit",
			"topic", topic, "hint", "grant the right 'consume topic:"+topic+"'")
	}
}

func (t *tailTable) follow(u *bridge.Upstream) {
	for {
		watched := t.stillWatched(u)
		if len(watched) == 0 || !sleep(t.g.Serving, t.poll(u, watched)) {
			return
		}
	}
}

// stillWatched forgets the unused topics of a user, and returns the others.
func (t *tailTable) stillWatched(u *bridge.Upstream) map[string]*tail {
	t.mu.Lock()
	defer t.mu.Unlock()
	maps.DeleteFunc(t.byUser[u], func(_ string, x *tail) bool { return time.Since(x.usedAt) > tailMemory })
	if len(t.byUser[u]) == 0 {
		delete(t.byUser, u)
	}
	return maps.Clone(t.byUser[u])
}

// poll replaces the outdated tails, and returns the time until the next poll.
func (t *tailTable) poll(u *bridge.Upstream, watched map[string]*tail) time.Duration {
	ctx, cancel := context.WithTimeout(t.g.Serving, bridge.CallTimeout)
	defer cancel()
	var topics []client.TopicInfo
	broker, err := u.Connect(ctx)
	if err == nil {
		topics, err = broker.ListTopics(ctx)
	}
	if err != nil {
		for topic := range watched {
			t.replace(u, topic, new(tail), err)
		}
		return retryPause
	}
	listed := make(map[string]client.TopicInfo, len(watched))
	for _, info := range topics {
		if watched[info.Name] != nil {
			listed[info.Name] = info
		}
	}
	var reads errgroup.Group
	reads.SetLimit(parallelTailReads)
	for topic, old := range watched {
		if info := listed[topic]; old.isOutdated(info) {
			reads.Go(func() error {
				next := &tail{info: info}
				t.replace(u, topic, next, t.readEnds(ctx, broker, topic, next))
				return nil
			})
		}
	}
	reads.Wait()
	t.mu.Lock()
	defer t.mu.Unlock()
	return max(minTailPause, time.Duration(len(topics))*tailPausePerTopic, time.Duration(len(t.byUser))*tailPausePerUser)
}

func (x *tail) isOutdated(listed client.TopicInfo) bool {
	switch {
	case listed != x.info:
		return true
	case listed.Queues == 0 || x.refusal != nil:
		return time.Since(x.readAt) > missingTopicPause
	}
	var readable uint64
	for _, end := range x.ends {
		readable += end
	}
	return readable != listed.Sent // the list counts a message before it is durable
}

func (t *tailTable) readEnds(ctx context.Context, broker *bridge.Connection, topic string, x *tail) error {
	switch {
	case x.info.Queues > readQueues:
		return errTooManyQueues
	case x.info.Queues == 0: // the list also omits the topics that the user may not see
		_, err := broker.Peek(ctx, topic, 0, math.MaxInt64, 1)
		if errors.Is(err, client.ErrTopicNotFound) && t.g.Options.Create { // its first send creates it
			return nil
		}
		return err
	}
	for queue := range int(x.info.Queues) {
		peeked, err := broker.Peek(ctx, topic, queue, math.MaxInt64, 1)
		if err != nil {
			return err
		}
		x.ends[queue] = peeked.End
	}
	return nil
}

// replace publishes the result of a read. After a failure of the broker, the previous tail stays.
func (t *tailTable) replace(u *bridge.Upstream, topic string, next *tail, err error) {
	if err != nil && !bridge.CodeOf(err).IsRefusal() {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	old := t.byUser[u][topic]
	next.refusal, next.readAt, next.usedAt, next.replaced = err, time.Now(), old.usedAt, make(chan struct{})
	if next.info.ID == old.info.ID {
		next.notedAt = old.notedAt
	}
	t.byUser[u][topic] = next
	close(old.replaced)
}
