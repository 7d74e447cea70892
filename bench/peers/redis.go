package main

import (
	"context"
	"errors"
	"fmt"

	"github.com/redis/go-redis/v9"
)

type redisPeer struct{}

func (redisPeer) name() string    { return "Redis Streams" }
func (redisPeer) missing() string { return installed("redis-server", "redis-server") }
func (redisPeer) version() string { return firstLine("redis-server", "--version") }

func (redisPeer) ways(w workload) []string {
	switch {
	case w.onDisk: // Redis keeps every message in memory
		return nil
	case w.callers > 0 && w.takes:
		return w.inBatches("XREADGROUP", postWindow)
	case w.callers > 0:
		return []string{"XADD"}
	case w.onlyTakes():
		return w.inBatches("pipelined", postWindow)
	}
	return []string{"pipelined"}
}

func (redisPeer) warms() bool { return false }

func (redisPeer) install(ctx context.Context) error { return aptInstall(ctx, "redis-server") }

func (redisPeer) durability(flushed bool) string {
	if flushed {
		return "before the answer"
	}
	return "every second"
}

// start runs Redis with its append-only file, without which nothing is durable. The file is synced before each answer
// if flushed is set, and otherwise every second, as the documentation advises. Snapshots are off, so that no fork
// disturbs the measurement.
func (redisPeer) start(ctx context.Context, dir string, flushed bool) (broker, error) {
	addr, port, err := freeAddr()
	if err != nil {
		return nil, err
	}
	policy := "everysec"
	if flushed {
		policy = "always"
	}
	p, err := launch(ctx, addr, nil, "redis-server", "--bind", "127.0.0.1", "--port", fmt.Sprint(port), "--dir", dir,
		"--save", "", "--appendonly", "yes", "--appendfsync", policy, "--auto-aof-rewrite-percentage", "0", "--daemonize", "no")
	if err != nil {
		return nil, err
	}
	return &redisRunning{p, addr}, nil
}

type redisRunning struct {
	*process
	addr string
}

func (r *redisRunning) dial() *redis.Client {
	return redis.NewClient(&redis.Options{Addr: r.addr, PoolSize: 1, Protocol: 2, DisableIdentity: true})
}

func (r *redisRunning) prepare(ctx context.Context, queue string) error {
	c := r.dial()
	defer c.Close()
	return c.XGroupCreateMkStream(ctx, queue, redisWorkers, "0").Err()
}

const redisWorkers = "workers"

func (r *redisRunning) left(ctx context.Context, queue string) (int64, bool, error) {
	c := r.dial()
	defer c.Close()
	groups, err := c.XInfoGroups(ctx, queue).Result()
	if err != nil {
		return 0, true, err
	}
	if len(groups) != 1 {
		return 0, true, fmt.Errorf("redis streams: %d groups", len(groups))
	}
	return groups[0].Lag + groups[0].Pending, true, nil
}

// redisProducer sends pipelines of postWindow messages, which the server answers as a whole. That matches the other
// peers' messages in flight.
type redisProducer struct {
	c     *redis.Client
	queue string
	pipe  redis.Pipeliner
}

func (r *redisRunning) producer(_ context.Context, queue, _ string) (producer, error) {
	c := r.dial()
	return &redisProducer{c, queue, c.Pipeline()}, nil
}

func (p *redisProducer) post(bodies [][]byte) error {
	for _, b := range bodies {
		p.pipe.XAdd(context.Background(), &redis.XAddArgs{Stream: p.queue, Values: []any{"b", b}})
	}
	if n := p.pipe.Len(); n >= postWindow || len(bodies) < postBatch {
		return p.flush()
	}
	return nil
}

func (p *redisProducer) flush() error {
	if p.pipe.Len() == 0 {
		return nil
	}
	_, err := p.pipe.Exec(context.Background())
	return err
}

func (p *redisProducer) one(body []byte) error {
	return p.c.XAdd(context.Background(), &redis.XAddArgs{Stream: p.queue, Values: []any{"b", body}}).Err()
}

func (p *redisProducer) close() { p.c.Close() }

type redisConsumer struct {
	c     *redis.Client
	queue string
	name  string
	batch int
}

func (r *redisRunning) consumer(_ context.Context, queue, way string) (consumer, error) {
	c := r.dial()
	id, err := c.ClientID(context.Background()).Result()
	if err != nil {
		return nil, err
	}
	return &redisConsumer{c, queue, fmt.Sprint("c", id), batchOf(way, takeBatch)}, nil
}

// drain acks a batch and reads the next one in the same pipeline.
func (c *redisConsumer) drain(ctx context.Context, take func([]byte)) error {
	var done []string
	for ctx.Err() == nil {
		pipe := c.c.Pipeline()
		if len(done) > 0 {
			pipe.XAck(context.Background(), c.queue, redisWorkers, done...)
		}
		read := pipe.XReadGroup(context.Background(), &redis.XReadGroupArgs{
			Group: redisWorkers, Consumer: c.name, Streams: []string{c.queue, ">"}, Count: int64(c.batch), Block: 200_000_000,
		})
		if _, err := pipe.Exec(context.Background()); err != nil && !errors.Is(err, redis.Nil) {
			return err
		}
		done = done[:0]
		for _, stream := range read.Val() {
			for _, m := range stream.Messages {
				body, _ := m.Values["b"].(string)
				take([]byte(body))
				done = append(done, m.ID)
			}
		}
	}
	if len(done) == 0 {
		return nil
	}
	return c.c.XAck(context.Background(), c.queue, redisWorkers, done...).Err()
}

func (c *redisConsumer) close() { c.c.Close() }

type redisOwnClient struct {
	c     *redis.Client
	addr  string
	queue string
	batch int
}

func (r *redisRunning) ownClient(_ context.Context, queue, way string) (ownClient, error) {
	return &redisOwnClient{redis.NewClient(&redis.Options{Addr: r.addr}), r.addr, queue, batchOf(way, takeBatch)}, nil
}

// work runs one consumer per handler, which acks in batches as leasemq's worker does. A blocking read occupies its
// connection, so each consumer gets one.
func (c *redisOwnClient) work(ctx context.Context, handlers int, handle func([]byte)) error {
	pool := redis.NewClient(&redis.Options{Addr: c.addr, PoolSize: handlers})
	defer pool.Close()
	return together(make([]struct{}, handlers), func(i int, _ struct{}) error {
		return (&redisConsumer{pool, c.queue, fmt.Sprint("c", i), c.batch}).drain(ctx, handle)
	})
}

func (c *redisOwnClient) send(ctx context.Context, body []byte) error {
	return c.c.XAdd(ctx, &redis.XAddArgs{Stream: c.queue, Values: []any{"b", body}}).Err()
}

func (c *redisOwnClient) close() { c.c.Close() }
