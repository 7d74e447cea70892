package main

import (
	"context"
	"sync/atomic"
)

// peer is a broker that can be measured.
type peer interface {
	name() string
	// missing returns why the peer cannot run on this machine and how to fix that, or "" if it can run.
	missing() string
	version() string
	// durability briefly describes when confirmed messages reach the disk.
	durability(flushed bool) string
	// install installs what is missing, without starting anything.
	install(ctx context.Context) error
	// warms reports whether the peer needs a warm-up, because its code is compiled or loaded on demand.
	warms() bool
	// ways returns the methods by which the peer can run a workload. Each is measured separately. An empty result means
	// that the workload does not apply.
	ways(w workload) []string
	// start runs the peer on a free loopback port with its data in dir. If flushed is set, the peer flushes before it
	// answers; otherwise it uses its default policy.
	start(ctx context.Context, dir string, flushed bool) (broker, error)
}

// broker is a running peer.
type broker interface {
	// prepare creates a queue (a topic or stream) with that name.
	prepare(ctx context.Context, queue string) error
	// producer and consumer each open one connection.
	producer(ctx context.Context, queue, way string) (producer, error)
	consumer(ctx context.Context, queue, way string) (consumer, error)
	// left returns the number of unacked messages in the queue, including those that consumers hold or held until a
	// moment ago. ok is false if the peer cannot report it.
	left(ctx context.Context, queue string) (n int64, ok bool, err error)
	// stop ends the process and waits for it.
	stop() error
}

// producer sends messages. It is used by one goroutine.
type producer interface {
	// post sends bodies asynchronously. It blocks only while about postWindow messages are unconfirmed.
	post(bodies [][]byte) error
	// flush returns when everything posted is confirmed.
	flush() error
	// one sends one message and waits until it is confirmed.
	one(body []byte) error
	close()
}

// consumer receives and acks messages. It is used by one goroutine.
type consumer interface {
	// drain receives batches of messages, calls take with each body, and acks them, until ctx ends. It returns
	// once its acks are confirmed, if the peer confirms acks.
	drain(ctx context.Context, take func(body []byte)) error
	close()
}

const (
	// postWindow is the number of messages in flight per connection. postBatch and takeBatch are the sizes of requests,
	// unless a way names another (batches.go).
	postWindow = 512
	postBatch  = 64
	takeBatch  = 64
)

// counted returns a take function that calls stop at its n-th call, and its counter.
func counted(n int64, stop func()) (take func([]byte), taken *atomic.Int64) {
	taken = new(atomic.Int64)
	return func([]byte) {
		if taken.Add(1) == n {
			stop()
		}
	}, taken
}
