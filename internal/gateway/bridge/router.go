package bridge

import (
	"context"
	"fmt"
	"math"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/clienthook"
)

const (
	// maxBacklogBytes limits the unanswered messages of one shard.
	maxBacklogBytes = 8 << 20
	// minCountedBytes limits their number to 2,048, which is well below the waiting requests of a classic connection.
	minCountedBytes = 4 << 10
	// outageWait is how long a send waits for room in the backlog of a shard that is down. It allows for an election.
	outageWait = 5 * time.Second
)

// router is the Sender of a gateway with shards. A classic connection passes its sends on in order, so one that waits for
// room holds up those for all shards. The router therefore refuses what does not fit while a shard is down.
type router struct {
	*client.ShardedProducer
	shards   *client.Shards
	backlogs map[string]*backlog // by shard
}

// backlog counts the messages of SendAsync that one shard has not answered.
type backlog struct {
	shard     *client.Client
	room      *semaphore.Weighted
	hasWaited atomic.Bool // a send has waited for outageWait in the current outage
}

func newRouter(shards *client.Shards, o client.ProducerOptions) *router {
	o.MaxPending = math.MaxInt32 // the backlogs take its place
	r := &router{shards.Producer(o), shards, map[string]*backlog{}}
	clienthook.Of(r.ShardedProducer).CompressOnlySmallBodies() // as Upstream.Connect explains
	for _, name := range shards.Names() {
		r.backlogs[name] = &backlog{shard: shards.Client(name), room: semaphore.NewWeighted(maxBacklogBytes)}
	}
	return r
}

// SendAsync needs a message with a routing key, as all those of the gateway are.
func (r *router) SendAsync(ctx context.Context, m *client.Message, done func(client.SendResult, error)) error {
	shard := r.shards.ShardOf(m)
	b, size := r.backlogs[shard], countedBytes(m)
	if err := b.reserve(ctx, size); err != nil {
		return fmt.Errorf("shard %s: %w", shard, err)
	}
	err := r.ShardedProducer.SendAsync(ctx, m, func(result client.SendResult, err error) {
		b.room.Release(size)
		done(result, err)
	})
	if err != nil {
		b.room.Release(size)
	}
	return err
}

func countedBytes(m *client.Message) int64 {
	size := len(m.Body)
	for _, p := range m.Properties {
		size += len(p.Name) + len(p.Value)
	}
	return int64(min(max(size, minCountedBytes), maxBacklogBytes))
}

// reserve waits for room as long as the shard is up.
func (b *backlog) reserve(ctx context.Context, size int64) error {
	if b.hasWaited.Load() && clienthook.Of(b.shard).IsUp() {
		b.hasWaited.Store(false)
	}
	for !b.room.TryAcquire(size) {
		if b.hasWaited.Load() {
			return fmt.Errorf("%w, and too many sends are waiting for it", client.ErrNotConnected)
		}
		waiting, cancel := context.WithTimeout(ctx, outageWait)
		err := b.room.Acquire(waiting, size)
		cancel()
		if err == nil || ctx.Err() != nil {
			return err
		}
		b.hasWaited.Store(!clienthook.Of(b.shard).IsUp())
	}
	return nil
}
