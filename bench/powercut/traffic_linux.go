package main

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"log/slog"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/bench/drill"
	"github.com/leasemq/leasemq/internal/bench/rig"
)

const (
	topic = "jobs"
	group = "workers"

	producers  = 2
	maxBatch   = 64
	delayOneOf = 50
	maxDelay   = 500 * time.Millisecond
	popAwait   = 100 * time.Millisecond
	lease      = time.Second // short, because each cut abandons leases

	// Among the members of blocks that have keys, one in failOneOf fails once, and one in dieOneOf is rejected. The dead
	// ones are retried after the last cut, so the ledger notices their loss.
	failOneOf, dieOneOf = 20, 101
	rejection           = "it is rejected"

	smallBodyBytes = 400
	largeBodyBytes = 20_000
	// Spans of this many messages alternately have random bodies and bodies that shrink to half.
	compressibleSpan = 256
	// busySends is enough for the index files to be mapped, and for a snapshot to rely on them afterwards.
	busySends = 3500
)

// traffic is the clients of one run of the brokers. They record in a ledger what the brokers confirm. They ignore
// errors, because the ledger allows either outcome for a request that was not confirmed.
type traffic struct {
	ledger       *drill.Ledger
	blocks       *blockSamples
	maxBodyBytes atomic.Int64
	sends        atomic.Int64  // the confirmed sends
	busy         chan struct{} // closed when sends reaches busySends
	confirmed    chan struct{} // closed when the first send is confirmed
	confirm      func()
	cancel       context.CancelFunc
	running      sync.WaitGroup
}

// blockSamples finds out whether the brokers of a series use blocks. A cut resets their counters, so the clients read
// them while they work.
type blockSamples struct {
	mu  sync.Mutex
	use drill.BlockUse

	// Only the consumer uses rejectsNone and the counts of members in use, and there is one consumer at a time.
	rejectsNone bool
}

// take reads the counters, unless they have already shown that blocks were stored and delivered whole.
func (b *blockSamples) take(ctx context.Context, c *client.Client) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if min(b.use.Stored, b.use.Delivered) > 0 {
		return
	}
	if metrics, err := rig.FetchMetrics(ctx, c); err == nil {
		b.use.Add(metrics)
	}
}

// startTraffic starts the producers and, if consume is set, a consumer. The caller must call stop.
func startTraffic(ctx context.Context, addr string, ledger *drill.Ledger, blocks *blockSamples, seed uint64, consume bool) *traffic {
	// Small messages fill the index quickly. Large ones fill a segment before the next one has been created.
	t := &traffic{ledger: ledger, blocks: blocks, confirmed: make(chan struct{}), busy: make(chan struct{})}
	t.maxBodyBytes.Store([]int64{smallBodyBytes, smallBodyBytes, largeBodyBytes}[seed%3])
	t.confirm = sync.OnceFunc(func() { close(t.confirmed) })
	ctx, t.cancel = context.WithCancel(ctx)
	t.running.Go(func() {
		c, err := dial(ctx, addr)
		if err != nil {
			return // the caller notices that nothing is confirmed
		}
		context.AfterFunc(ctx, func() { c.Close() })
		for i := range uint64(producers) {
			t.running.Go(func() { t.produce(ctx, c, rand.New(rand.NewPCG(seed, i))) })
		}
		for consume && ctx.Err() == nil {
			_ = consumeUntil(ctx, c, ledger, blocks, func(*client.Batch) bool { return false })
		}
	})
	return t
}

func (t *traffic) stop() {
	t.cancel()
	t.running.Wait()
}

func dial(ctx context.Context, addr string) (*client.Client, error) {
	return client.Dial(ctx, addr, client.Options{DialFor: patience, Logger: slog.New(slog.DiscardHandler)})
}

// body returns a body of the given size, which is at least 8 bytes. It begins with the message's number. The number and
// the size determine the rest.
func body(number uint64, size int) []byte {
	b := binary.LittleEndian.AppendUint64(nil, number)
	random := rand.New(rand.NewPCG(number, uint64(size)))
	for len(b) < size {
		b = binary.LittleEndian.AppendUint64(b, random.Uint64())
		if number/compressibleSpan%2 == 1 && len(b) >= size/2 {
			b = append(b, b...)
		}
	}
	return b[:size]
}

func (t *traffic) produce(ctx context.Context, c *client.Client, random *rand.Rand) {
	p := c.Producer(client.ProducerOptions{})
	for ctx.Err() == nil {
		messages := make([]*client.Message, 1+random.IntN(maxBatch))
		first := t.ledger.Reserve(len(messages))
		maxBodyBytes := int(t.maxBodyBytes.Load())
		for i := range messages {
			messages[i] = &client.Message{Body: body(first+uint64(i), 16+random.IntN(maxBodyBytes))}
			if random.IntN(delayOneOf) == 0 {
				messages[i].Delay = time.Duration(random.Int64N(int64(maxDelay)))
			}
		}
		if maxBodyBytes == smallBodyBytes && random.IntN(2) == 0 {
			drill.AddKeys(messages, random)
		}
		results, err := p.SendBatch(ctx, topic, messages)
		for i := range results {
			if results[i].Err == nil {
				t.ledger.Acknowledged(first + uint64(i))
				t.confirm()
				if t.sends.Add(1) == busySends {
					close(t.busy)
				}
			}
		}
		if err != nil {
			time.Sleep(10 * time.Millisecond)
		} else {
			t.blocks.take(ctx, c)
		}
	}
}

// consumeUntil pops and acks in a new session, until done returns true for a batch or a pop fails.
func consumeUntil(ctx context.Context, c *client.Client, ledger *drill.Ledger, blocks *blockSamples,
	done func(*client.Batch) bool,
) error {
	session, err := c.Register(ctx, group, client.RegisterOptions{})
	if err != nil {
		return err
	}
	for {
		batch, err := session.Pop(ctx, client.PopOptions{Topic: topic, Max: 256, Invisible: lease, Await: popAwait})
		if err != nil || done(batch) {
			return err
		}
		settle(ctx, session, ledger, blocks, batch.Deliveries)
		batch.Release()
	}
}

// settle checks deliveries, fails or rejects a few, and acks the others. It records the deliveries and the acks.
func settle(ctx context.Context, session *client.Session, ledger *drill.Ledger, blocks *blockSamples, all []*client.Delivery) {
	var numbers []uint64
	var deliveries []*client.Delivery
	var failures []client.Change
	for _, d := range all {
		number := ^uint64(0) // the ledger counts an unknown number as damage
		if b, err := d.Body(); err == nil && len(b) >= 8 && bytes.Equal(b, body(binary.LittleEndian.Uint64(b), len(b))) {
			number = binary.LittleEndian.Uint64(b)
		}
		ledger.Delivered(number, d.Token)
		isMember := d.Key() != ""
		if isMember && d.Failures > 0 {
			blocks.use.Retried++
		}
		switch {
		case isMember && number%dieOneOf == 0 && !blocks.rejectsNone:
			failures = append(failures, client.Change{Delivery: d, Cause: client.CauseReject, Reason: rejection})
		case isMember && number%failOneOf == 0 && d.Failures == 0:
			failures = append(failures, client.Change{Delivery: d, Cause: client.CauseFailed, Reason: "it fails once"})
		default:
			numbers, deliveries = append(numbers, number), append(deliveries, d)
		}
	}
	if len(failures) > 0 {
		_, _ = session.ChangeInvisible(ctx, failures)
	}
	if len(deliveries) == 0 {
		return
	}
	results, _ := session.Ack(ctx, deliveries...)
	for i, result := range results {
		switch {
		case result.Err == nil:
			ledger.Acked(numbers[i], deliveries[i].Token)
		case errors.Is(result.Err, client.ErrStale) || errors.Is(result.Err, client.ErrAlreadySettled):
			ledger.AckRefused()
		default:
			ledger.AckUnknown(numbers[i], deliveries[i].Token)
		}
	}
}

// drain retries the dead letters, and consumes until no message is delayed, ready, leased or retrying.
func drain(ctx context.Context, addr string, ledger *drill.Ledger, blocks *blockSamples) error {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	c, err := dial(ctx, addr)
	if err != nil {
		return err
	}
	defer c.Close()
	blocks.rejectsNone = true
	dead, err := c.RetryDead(ctx, group, client.DeadQuery{Error: rejection}, client.DeadOptions{})
	if err != nil {
		return err
	}
	for pending := uint64(1); pending > 0; {
		if pending, err = admin.CountDelayed(ctx, c, topic); err != nil {
			return err
		}
		err := consumeUntil(ctx, c, ledger, blocks, func(b *client.Batch) bool {
			return len(b.Deliveries) == 0 && b.Leased+b.Waiting == 0
		})
		if err != nil {
			return err
		}
	}
	blocks.take(ctx, c)
	blocks.use.Dead = dead.Done
	return nil
}
