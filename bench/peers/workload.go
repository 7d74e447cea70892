package main

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"
)

// workload is one kind of work, the same for every peer.
type workload struct {
	id, title    string
	sends, takes bool
	single       bool // one message at a time
	callers      int  // concurrent senders or handlers on the official client (ownclient.go); otherwise 0
	apart        bool // each caller has a client, and so a connection, of its own
	reuses       bool // the worker may reuse the memory of messages, if its client has such an option
	sentSingly   bool // the backlog is sent one message at a time (backlog.go)
	onDisk       bool // the backlog is evicted from the page cache
	size         int
	events       [][]byte // the JSON bodies; nil for random ones
	codecs       []string // those that Kafka tries; nil for random bodies
	keys         string   // orderKeys, uniqueKeys or empty
	batches      []int    // the batch sizes to try
	rate         int      // messages per second, if the rate is fixed
	flushed      bool
	failsOver    bool // it needs a cluster
	alone        bool // no peer runs it
	gateway      bool // it needs leasemq-gateway
	run          func(ctx context.Context, b *run) (metrics, error)
}

// metrics are the results of one run. A value of 0 means that the workload does not measure it.
type metrics struct {
	Sent     float64 `json:"sent_per_s,omitempty"`
	Taken    float64 `json:"taken_per_s,omitempty"`
	P50      float64 `json:"p50_us,omitempty"`
	P99      float64 `json:"p99_us,omitempty"`
	P999     float64 `json:"p999_us,omitempty"`
	Max      float64 `json:"max_us,omitempty"`
	FailOver float64 `json:"fail_over_ms,omitempty"`
	Messages int64   `json:"messages"`
	Stolen   float64 `json:"cpu_stolen_percent"`
	// CPU time per message, if it is measured.
	Client  float64 `json:"client_cpu_us,omitempty"`
	Server  float64 `json:"server_cpu_us,omitempty"`
	Gateway float64 `json:"gateway_cpu_us,omitempty"`
	// DiskRead is what the server read from the device, as a percentage of the size of the bodies.
	DiskRead float64 `json:"disk_read_percent,omitempty"`
	// Bytes per message, on a slow.Machine. Those on the disk are one node's.
	DiskBytes float64 `json:"disk_bytes,omitempty"`
	WireBytes float64 `json:"wire_bytes,omitempty"`
}

const (
	connections = 4
	queueName   = "jobs"
)

func workloads() []workload {
	return []workload{
		{id: "send", title: "send, 1 KiB, laps with a sync between them", sends: true, size: 1024, run: laps},
		{id: "send-sustained", title: "send, 1 KiB, without a break", sends: true, size: 1024, run: sustained},
		{id: "send-128", title: "send, 128 B, laps with a sync between them", sends: true, size: 128, run: laps},
		{id: "send-flushed", title: "send, 1 KiB, flushed before the answer", sends: true, size: 1024, flushed: true, run: sustained},
		{id: "send-100", title: "send, 100 B, without a break", sends: true, size: 100, run: sustained},
		{id: "send-100-flushed", title: "send, 100 B, flushed before the answer", sends: true, size: 100, flushed: true, run: sustained},
		{id: "send-to-disk", title: "send, 1 KiB, once the server writes to the disk", sends: true, size: 1024, run: toDisk},
		{id: "send-order-keys-flushed", title: "send, 100 B, with order keys, flushed before the answer",
			sends: true, size: 100, keys: orderKeys, flushed: true, alone: true, run: sustained},
		{id: "send-unique-keys-flushed", title: "send, 100 B, with unique keys, flushed before the answer",
			sends: true, size: 100, keys: uniqueKeys, flushed: true, alone: true, run: sustained},
		{id: "consume-order-keys-flushed", title: "take and ack, 100 B, with order keys, flushed before the answer",
			takes: true, size: 100, keys: orderKeys, flushed: true, alone: true, run: consume},
		{id: "consume", title: "take and ack, 1 KiB, in batches", takes: true, size: 1024, run: consume},
		{id: "consume-flushed", title: "take and ack, 1 KiB, in batches, flushed before the answer", takes: true, size: 1024, flushed: true, run: consume},
		{id: "consume-singles-flushed", title: "take and ack, 1 KiB, a backlog that was sent singly, flushed before the answer",
			takes: true, sentSingly: true, size: 1024, flushed: true, run: consume},
		{id: "consume-disk-flushed", title: "take and ack, 1 KiB, a singly sent backlog on the disk, flushed before the answer",
			takes: true, sentSingly: true, onDisk: true, size: 1024, flushed: true, run: consume},
		{id: "consume-100", title: "take and ack, 100 B, in batches", takes: true, size: 100, run: consume},
		{id: "consume-100-flushed", title: "take and ack, 100 B, in batches, flushed before the answer", takes: true, size: 100, flushed: true, run: consume},
		{id: "both", title: "send and take and ack at the same time, 1 KiB", sends: true, takes: true, size: 1024, run: both},
		{id: "both-flushed", title: "send and take and ack at the same time, 1 KiB, flushed before the answer", sends: true, takes: true, size: 1024, flushed: true, run: both},
		{id: "sync", title: "one at a time, 1 KiB, one connection", sends: true, single: true, size: 1024, run: oneAtATime},
		{id: "sync-flushed", title: "one at a time, 1 KiB, one connection, flushed before the answer", sends: true, single: true, size: 1024, flushed: true, run: oneAtATime},
		{id: "worker", title: "a worker, 8 handlers, 1 KiB", takes: true, callers: 8, size: 1024, run: work},
		{id: "worker-1", title: "a worker, 1 handler, 1 KiB", takes: true, callers: 1, size: 1024, run: work},
		{id: "worker-64", title: "a worker, 64 handlers, 1 KiB", takes: true, callers: 64, size: 1024, run: work},
		{id: "worker-flushed", title: "a worker, 8 handlers, 1 KiB, flushed before the answer", takes: true, callers: 8, size: 1024, flushed: true, run: work},
		{id: "worker-reuse", title: "a worker that reuses memory, 8 handlers, 1 KiB", takes: true, callers: 8,
			reuses: true, size: 1024, run: work},
		{id: "worker-reuse-flushed", title: "a worker that reuses memory, 8 handlers, 1 KiB, flushed before the answer",
			takes: true, callers: 8, reuses: true, size: 1024, flushed: true, run: work},
		{id: "single", title: "64 goroutines that send one at a time, 1 KiB, one client", sends: true, callers: 64, size: 1024, run: sendSingly},
		{id: "single-flushed", title: "64 goroutines that send one at a time, 1 KiB, one client, flushed before the answer", sends: true, callers: 64, size: 1024, flushed: true, run: sendSingly},
		{id: "connections-flushed", title: "256 connections that send one at a time, 1,800 B, flushed before the answer",
			sends: true, callers: 256, apart: true, size: 1800, flushed: true, run: sendSingly},
		{id: "peak", title: "single sends, pops of 16 and single acks, 1,800 B, flushed before the answer",
			sends: true, takes: true, callers: peakCallers, size: 1800, flushed: true, alone: true, run: peakThroughClient},
		{id: "peak-gateway", title: "the load of peak through leasemq-gateway", gateway: true,
			sends: true, takes: true, callers: peakCallers, size: 1800, flushed: true, alone: true, run: peakThroughGateway},
		{id: "fail-over", title: "from kill -9 of the leader until the next confirmed send", sends: true, single: true, size: 1024, flushed: true, failsOver: true, run: failOver},
		{id: "e2e", title: "send to handler at 20,000 messages/s, 1 KiB", sends: true, takes: true, size: 1024, rate: 20_000, run: endToEnd},
		{id: "e2e-flushed", title: "send to handler at 2,000 messages/s, 1 KiB, flushed before the answer",
			sends: true, takes: true, size: 1024, rate: 2000, flushed: true, run: endToEnd},
		{id: "e2e-slow", title: "send to handler at 2,000 messages/s, 1 KiB", sends: true, takes: true, size: 1024, rate: 2000, run: endToEnd},
	}
}

// run is one run of a workload with a peer, on a server that was started for it.
type run struct {
	broker      broker
	way         string
	w           workload
	dir         string
	seconds     time.Duration
	laps        int
	lapMessages int64 // messages of 1 KiB per lap; four times as many if they are smaller

	sent, taken atomic.Int64 // all confirmed sends and acks, including the warm-up
}

// dataDir returns the directory in which the server stores the run's messages.
func (b *run) dataDir() string {
	if shared, ok := b.broker.(interface{ dataDir() string }); ok {
		return shared.dataDir()
	}
	return b.dir
}

func (b *run) producers(ctx context.Context) (producers []producer, err error) {
	for range connections {
		p, err := b.broker.producer(ctx, queueName, b.way)
		if err != nil {
			return nil, errors.Join(err, closeAll(producers))
		}
		producers = append(producers, p)
	}
	return producers, nil
}

func (b *run) consumers(ctx context.Context) (consumers []consumer, err error) {
	for range connections {
		c, err := b.broker.consumer(ctx, queueName, b.way)
		if err != nil {
			return nil, errors.Join(err, closeAll(consumers))
		}
		consumers = append(consumers, c)
	}
	return consumers, nil
}

// connect opens the producers and the consumers.
func (b *run) connect(ctx context.Context) (producers []producer, consumers []consumer, err error) {
	if producers, err = b.producers(ctx); err != nil {
		return nil, nil, err
	}
	if consumers, err = b.consumers(ctx); err != nil {
		return nil, nil, errors.Join(err, closeAll(producers))
	}
	return producers, consumers, nil
}

func closeAll[C interface{ close() }](all []C) error {
	for _, c := range all {
		c.close()
	}
	return nil
}

// together calls f concurrently for each element of all, and joins the errors.
func together[C any](all []C, f func(i int, c C) error) error {
	errs := make([]error, len(all))
	var running sync.WaitGroup
	for i, c := range all {
		running.Go(func() { errs[i] = f(i, c) })
	}
	running.Wait()
	return errors.Join(errs...)
}

// send sends batches while more returns true, and returns when all are confirmed.
func (b *run) send(ctx context.Context, producers []producer, more func() bool) (sent int64, took time.Duration, err error) {
	var n atomic.Int64
	began := time.Now()
	err = together(producers, func(i int, p producer) error {
		bodies := b.bodies(uint64(i))
		for next := 0; more(); next = (next + postBatch) % len(bodies) {
			if ctx.Err() != nil {
				return ctx.Err()
			}
			if err := p.post(bodies[next : next+postBatch]); err != nil {
				return err
			}
			n.Add(postBatch)
		}
		return p.flush()
	})
	took = time.Since(began)
	b.sent.Add(n.Load())
	return n.Load(), took, err
}

// upTo returns a condition for send that ends after about n messages.
func upTo(n int64) func() bool {
	left := new(atomic.Int64)
	left.Store(n)
	return func() bool { return left.Add(-postBatch) >= 0 }
}

func until(end time.Time) func() bool { return func() bool { return time.Now().Before(end) } }

// onceThenUntil is like until, but its first call returns true, so that a short run on a busy machine does some work.
func onceThenUntil(end time.Time) func() bool {
	var called atomic.Bool
	return func() bool { return !called.Load() && !called.Swap(true) || time.Now().Before(end) }
}

func perSecond(n int64, took time.Duration) float64 { return float64(n) / max(took.Seconds(), 1e-9) }

// warmStretch is how many messages the warm-up sends before it waits for the consumers to catch up.
const warmStretch = 4 << 10

// warmUp sends and consumes for d, and leaves the queue empty.
func (b *run) warmUp(ctx context.Context, d time.Duration) error {
	producers, consumers, err := b.connect(ctx)
	if err != nil {
		return err
	}
	defer closeAll(producers)
	defer closeAll(consumers)
	taking, enough := context.WithCancel(ctx)
	defer enough()
	drained := b.takeAlong(taking, consumers, func([]byte) {})
	for more := until(time.Now().Add(d)); err == nil && more(); {
		if _, _, err = b.send(ctx, producers, upTo(warmStretch)); err == nil {
			err = b.catchUp(ctx)
		}
	}
	enough()
	return errors.Join(err, <-drained)
}

// laps sends the same amount several times, syncs the disk between the laps, and reports the median rate. That is the
// broker's rate while the disk is not the limit.
func laps(ctx context.Context, b *run) (metrics, error) {
	producers, err := b.producers(ctx)
	if err != nil {
		return metrics{}, err
	}
	defer closeAll(producers)
	n := b.lapMessages
	if b.w.size < 1024 {
		n *= 4
	}
	var rates []float64
	var all int64
	for lap := range b.laps + 1 {
		if err := syncDir(b.dir); err != nil {
			return metrics{}, err
		}
		sent, took, err := b.send(ctx, producers, upTo(n))
		if err != nil {
			return metrics{}, err
		}
		if lap > 0 { // the first lap is the warm-up
			rates = append(rates, perSecond(sent, took))
			all += sent
		}
	}
	return metrics{Sent: median(rates), Messages: all}, nil
}

func sustained(ctx context.Context, b *run) (metrics, error) {
	producers, err := b.producers(ctx)
	if err != nil {
		return metrics{}, err
	}
	defer closeAll(producers)
	if _, _, err := b.send(ctx, producers, until(time.Now().Add(b.seconds/10))); err != nil {
		return metrics{}, err
	}
	var sent int64
	c, err := b.measured(func() (took time.Duration, err error) {
		sent, took, err = b.send(ctx, producers, until(time.Now().Add(b.seconds)))
		return took, err
	})
	f := c.perMessage(sent)
	f.Sent = perSecond(sent, c.took)
	return f, err
}

// Before each stretch of consuming, the queue is filled with up to fillAtOnce messages, for at most fillAtMost.
const (
	fillAtOnce = 256 << 10
	fillAtMost = 5 * time.Second

	// consumeAtMost bounds a run, including the filling, as a multiple of its requested duration. A peer that fills
	// slowly, because it flushes, is therefore measured for a shorter time.
	consumeAtMost = 4

	catchUpPatience = 3 * time.Minute
	countPatience   = 20 * time.Second
)

// consume measures receiving and acking over all connections.
func consume(ctx context.Context, b *run) (metrics, error) {
	n, c, err := b.stretches(ctx, b.take)
	f := c.perMessage(n)
	f.Taken, f.DiskRead = perSecond(n, c.took), b.percentOfBodies(c.diskReadBytes, n)
	return f, err
}

// cost is the time that some work took.
type cost struct {
	took           time.Duration
	client, server time.Duration // CPU time, if it is measured
	diskReadBytes  int64         // measured only for a backlog on the disk
}

// takeFunc consumes a backlog of n messages.
type takeFunc func(ctx context.Context, n int64) (cost, error)

// stretches alternates between filling the queue and calling take, until take has run for the requested time or
// consumeAtMost is reached. It returns the totals without the first stretch.
func (b *run) stretches(ctx context.Context, take takeFunc) (all int64, sum cost, err error) {
	more := until(time.Now().Add(consumeAtMost * b.seconds))
	most, atMost := int64(fillAtOnce/16), min(fillAtMost, b.seconds)/4 // a small first stretch is the warm-up
	for stretch := 0; stretch < 2 || sum.took < b.seconds && more(); stretch++ {
		var n int64
		if b.w.sentSingly {
			n, err = b.fillSingly(ctx, most)
		} else {
			n, err = b.fill(ctx, most, atMost)
		}
		if err != nil {
			return 0, cost{}, err
		}
		var c cost
		if b.w.onDisk && stretch > 0 {
			c, err = b.takeFromDisk(ctx, n, take)
		} else {
			c, err = take(ctx, n)
		}
		if err != nil {
			return 0, cost{}, err
		}
		if stretch > 0 {
			all += n
			sum.took, sum.client, sum.server = sum.took+c.took, sum.client+c.client, sum.server+c.server
			sum.diskReadBytes += c.diskReadBytes
		}
		// Fill little more than the consumers can process in the time of the run.
		most = int64(min(fillAtOnce, max(perSecond(n, c.took)*b.seconds.Seconds(), postBatch)))
		atMost = min(fillAtMost, b.seconds)
		if b.w.sentSingly { // single sends are slow, so a time limit would leave some peers a tiny backlog
			most = b.lapMessages
		}
	}
	return all, sum, nil
}

// fill sends up to about n messages, for no longer than atMost, and returns when they are on disk.
func (b *run) fill(ctx context.Context, n int64, atMost time.Duration) (sent int64, err error) {
	producers, err := b.producers(ctx)
	if err != nil {
		return 0, err
	}
	defer closeAll(producers)
	enough, late := upTo(n), onceThenUntil(time.Now().Add(atMost))
	if sent, _, err = b.send(ctx, producers, func() bool { return late() && enough() }); err != nil {
		return 0, err
	}
	return sent, syncDir(b.dir)
}

// take receives and acks n messages over all connections.
func (b *run) take(ctx context.Context, n int64) (cost, error) {
	consumers, err := b.consumers(ctx)
	if err != nil {
		return cost{}, err
	}
	defer closeAll(consumers)
	return b.measured(func() (time.Duration, error) {
		return b.takeWith(ctx, n, func(ctx context.Context, take func([]byte)) error {
			return together(consumers, func(_ int, c consumer) error { return c.drain(ctx, take) })
		})
	})
}

// takeWith runs drain until it has received n messages. Any other count is an error. It returns the time from the first
// message to the last one. That leaves out the time to join a group, for which Kafka needs several heartbeats.
func (b *run) takeWith(ctx context.Context, n int64, drain func(ctx context.Context, take func([]byte)) error) (time.Duration, error) {
	patience, cancel := context.WithTimeout(ctx, catchUpPatience)
	defer cancel()
	taking, enough := context.WithCancel(patience)
	defer enough()
	var first sync.Once
	var joined time.Duration
	var ended atomic.Int64
	began := time.Now()
	take, taken := counted(n, func() {
		ended.Store(int64(time.Since(began)))
		enough()
	})
	err := drain(taking, func(body []byte) {
		first.Do(func() { joined = time.Since(began) })
		take(body)
	})
	b.taken.Add(taken.Load())
	if err == nil && taken.Load() != n {
		err = fmt.Errorf("%d messages were taken of %d that were sent", taken.Load(), n)
	}
	return time.Duration(ended.Load()) - joined, err
}

func both(ctx context.Context, b *run) (metrics, error) {
	producers, consumers, err := b.connect(ctx)
	if err != nil {
		return metrics{}, err
	}
	defer closeAll(producers)
	defer closeAll(consumers)
	taking, enough := context.WithCancel(ctx)
	defer enough()
	drained := b.takeAlong(taking, consumers, func([]byte) {})
	f, err := b.sendBeside(ctx, producers)
	if err == nil {
		err = b.catchUp(ctx)
	}
	enough()
	return f, errors.Join(err, <-drained)
}

// takeAlong runs the consumers in the background until ctx ends, and counts their messages. The channel receives their
// error.
func (b *run) takeAlong(ctx context.Context, consumers []consumer, take func([]byte)) (drained <-chan error) {
	ended := make(chan error, 1)
	go func() {
		ended <- together(consumers, func(_ int, c consumer) error {
			return c.drain(ctx, func(body []byte) {
				take(body)
				b.taken.Add(1)
			})
		})
	}()
	return ended
}

// sendBeside sends at full speed while consumers run, and reports both rates over that time.
func (b *run) sendBeside(ctx context.Context, producers []producer) (metrics, error) {
	if _, _, err := b.send(ctx, producers, until(time.Now().Add(b.seconds/10))); err != nil {
		return metrics{}, err
	}
	before := b.taken.Load()
	sent, took, err := b.send(ctx, producers, until(time.Now().Add(b.seconds)))
	return metrics{Sent: perSecond(sent, took), Taken: perSecond(b.taken.Load()-before, took), Messages: sent}, err
}

// catchUp waits until the consumers have received all sent messages.
func (b *run) catchUp(ctx context.Context) error {
	patience, cancel := context.WithTimeout(ctx, catchUpPatience)
	defer cancel()
	look := time.NewTicker(5 * time.Millisecond)
	defer look.Stop()
	for b.taken.Load() < b.sent.Load() {
		select {
		case <-look.C:
		case <-patience.Done():
			return fmt.Errorf("%d messages were taken of %d that were sent: %w", b.taken.Load(), b.sent.Load(), patience.Err())
		}
	}
	return nil
}

// settled checks that the peer's own count of unacked messages matches this program's. It polls for a while, because
// some peers count acks with a delay.
func (b *run) settled(ctx context.Context) error {
	want := b.sent.Load() - b.taken.Load()
	if want < 0 || b.w.takes && want != 0 {
		return fmt.Errorf("%d messages were sent, but %d taken", b.sent.Load(), b.taken.Load())
	}
	patience, cancel := context.WithTimeout(ctx, countPatience)
	defer cancel()
	for {
		left, ok, err := b.broker.left(patience, queueName)
		switch {
		case err != nil:
			return fmt.Errorf("how many messages are left: %w", err)
		case !ok || left == want:
			return nil
		}
		select {
		case <-time.After(50 * time.Millisecond):
		case <-patience.Done():
			return fmt.Errorf("%d messages were sent and %d settled, but %d are left", b.sent.Load(), b.taken.Load(), left)
		}
	}
}

func oneAtATime(ctx context.Context, b *run) (metrics, error) {
	p, err := b.broker.producer(ctx, queueName, b.way)
	if err != nil {
		return metrics{}, err
	}
	defer p.close()
	h := newHistogram()
	bodies := b.bodies(1)
	warm := time.Now().Add(b.seconds / 10)
	n, end := int64(0), warm.Add(b.seconds)
	for now := time.Now(); now.Before(end) && ctx.Err() == nil; {
		if err := p.one(bodies[n%int64(len(bodies))]); err != nil {
			return metrics{}, err
		}
		answered := time.Now()
		b.sent.Add(1)
		if now.After(warm) {
			h.RecordValue(int64(answered.Sub(now)))
			n++
		}
		now = answered
	}
	f := latencies(h)
	f.Messages, f.Sent = n, perSecond(n, b.seconds)
	return f, nil
}

// newHistogram returns a histogram for 1 µs to a minute, with three significant digits.
func newHistogram() *hdrhistogram.Histogram { return hdrhistogram.New(1000, int64(time.Minute), 3) }

func latencies(h *hdrhistogram.Histogram) metrics {
	us := func(ns int64) float64 { return float64(ns) / 1000 }
	return metrics{
		P50: us(h.ValueAtQuantile(50)), P99: us(h.ValueAtQuantile(99)), P999: us(h.ValueAtQuantile(99.9)), Max: us(h.Max()),
	}
}
