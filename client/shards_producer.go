package client

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
)

// ShardedProducer sends each message to the shard of its key (Shards.ShardOf), and names that shard in
// SendResult.Shard. It is safe for concurrent use, and is a task.Sender.
//
// A message with a key never goes to another shard. While its shard is down, it waits or fails as with a Producer. A
// message without a key goes to a random shard that is connected and stores messages, and stays with that shard if it
// fails.
type ShardedProducer struct {
	shardedDoor
	//lint:ignore U1000 The check misses the unexported method of another package.
	senderMark
	shards    *Shards
	producers []*Producer
	failFast  bool
}

// Producer returns a producer that has a Producer with the options o for each shard.
//
// With FailFast, its sends also fail at once with ErrNotConnected while their shard has no connection, even those of
// SendAsync. Set it if one goroutine sends the messages of many keys, or all goroutines will end up waiting for that
// shard.
func (s *Shards) Producer(o ProducerOptions) *ShardedProducer {
	p := &ShardedProducer{shards: s, failFast: o.FailFast}
	for _, c := range s.clients {
		p.producers = append(p.producers, c.Producer(o))
	}
	return p
}

// route returns the shard of a message.
func (p *ShardedProducer) route(m *Message) int {
	if key := m.routingKey(); key != "" {
		return p.shards.indexOfKey(key)
	}
	return p.anyShard()
}

// anyShard picks one of the shards that can store a message now, with equal chances. If there is none, it picks one that
// is up, whose refusal says why, or else any.
func (p *ShardedProducer) anyShard() int {
	chosen, numReady, numUp := rand.N(len(p.producers)), 0, 0
	for i, c := range p.shards.clients {
		switch {
		case !c.isUp():
		case !c.awaitsList():
			if numReady++; rand.N(numReady) == 0 {
				chosen = i
			}
		case numReady == 0:
			if numUp++; rand.N(numUp) == 0 {
				chosen = i
			}
		}
	}
	return chosen
}

// isUp reports whether the client is connected to a broker that is not shutting down.
func (c *Client) isUp() bool { return c.link.connected() && !c.isDraining() }

// refusal returns the error of a send that must not wait for the shard, or nil.
func (p *ShardedProducer) refusal(shard int) error {
	switch why := p.producers[shard].link.whyDown(); {
	case errors.Is(why, ErrWrongShard):
		return why
	case why != nil && why != errFirstAttempt && p.failFast:
		return fmt.Errorf("%w: %w", ErrNotConnected, why)
	}
	return nil
}

// nameShard adds the shard's name to a result and to its error.
func (p *ShardedProducer) nameShard(r *SendResult, shard int) {
	if r.Shard = p.shards.names[shard]; r.Err != nil {
		r.Err = fmt.Errorf("shard %s: %w", r.Shard, r.Err)
	}
}

// Send is like Producer.Send. It fails with ErrWrongShard if the list of shards or an address is out of date.
func (p *ShardedProducer) Send(ctx context.Context, m *Message) (SendResult, error) {
	shard := p.route(m)
	result := SendResult{Err: p.refusal(shard)}
	if result.Err == nil {
		result, _ = p.producers[shard].Send(ctx, m)
	}
	p.nameShard(&result, shard)
	return result, result.Err
}

// SendBatch is like Producer.SendBatch. It sends to all shards at the same time, and returns when each has answered or
// failed. The messages without a key all go to one shard.
func (p *ShardedProducer) SendBatch(ctx context.Context, topic string, messages []*Message) ([]SendResult, error) {
	indexes, keyless := make([][]int, len(p.producers)), p.anyShard()
	for i, m := range messages {
		shard := keyless
		if key := m.routingKey(); key != "" {
			shard = p.shards.indexOfKey(key)
		}
		indexes[shard] = append(indexes[shard], i)
	}
	results := make([]SendResult, len(messages))
	var sending sync.WaitGroup
	for shard, own := range indexes {
		if len(own) > 0 {
			sending.Go(func() { p.sendPart(ctx, shard, topic, messages, own, results) })
		}
	}
	sending.Wait()
	return results, firstError(results)
}

// sendPart sends the messages with the given indexes to a shard, and sets the results with those indexes.
func (p *ShardedProducer) sendPart(ctx context.Context, shard int, topic string, messages []*Message, indexes []int, results []SendResult) {
	own := make([]SendResult, len(indexes))
	if err := p.refusal(shard); err != nil {
		failAll(own, err)
	} else {
		part := make([]*Message, len(indexes))
		for n, i := range indexes {
			part[n] = messages[i]
		}
		own, _ = p.producers[shard].SendBatchInto(ctx, topic, part, own[:0])
	}
	for n, i := range indexes {
		results[i] = own[n]
		p.nameShard(&results[i], shard)
	}
}

// SendAsync is like Producer.SendAsync. Each shard has its own MaxPending, and the callbacks of different shards can
// run at the same time.
func (p *ShardedProducer) SendAsync(ctx context.Context, m *Message, done func(SendResult, error)) error {
	return p.sendAsync(ctx, m, asyncEntry{done: done, hasCallback: done != nil})
}

func (p *ShardedProducer) sendAsync(ctx context.Context, m *Message, entry asyncEntry) error {
	shard := p.route(m)
	if done := entry.done; done != nil {
		entry.done = func(r SendResult, err error) {
			r.Err = err
			p.nameShard(&r, shard)
			done(r, r.Err)
		}
	}
	refused := SendResult{Err: p.refusal(shard)}
	if refused.Err == nil {
		refused.Err = p.producers[shard].sendAsync(ctx, m, entry)
	}
	p.nameShard(&refused, shard)
	return refused.Err
}
