package client_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/protocol"
)

// queueLedger knows what was done with the messages of each queue, and finds what must not be.
type queueLedger struct {
	t *testing.T

	mu       sync.Mutex
	claims   map[int]uint64 // the newest of each queue
	next     map[int]uint64 // of that claim: the offset that is to come
	most     map[int]uint64 // all below was done
	busy     map[int]bool   // a handler works on it
	rnd      *rand.Rand
	slowest  time.Duration // of the handlers
	repeated int
	handled  int
	lost     int // queues that were not given up in order
}

func newQueueLedger(t *testing.T) *queueLedger {
	return &queueLedger{
		t: t, claims: map[int]uint64{}, next: map[int]uint64{}, most: map[int]uint64{}, busy: map[int]bool{},
		rnd: testsize.Rand(t), slowest: 100 * time.Millisecond,
	}
}

func (l *queueLedger) options() client.AssignedOptions {
	return client.AssignedOptions{OnQueue: l.took, OnQueueGone: func(_ client.OwnedQueue, lost error) {
		l.mu.Lock()
		defer l.mu.Unlock()
		if lost != nil {
			l.lost++
		}
	}}
}

func (l *queueLedger) took(q client.OwnedQueue) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if q.Claim < l.claims[q.Queue] { // it can be the same when the broker did not hear that the queue was given up
		l.t.Errorf("queue %d: claim %d after %d", q.Queue, q.Claim, l.claims[q.Queue])
	}
	if q.Offset > l.most[q.Queue] {
		l.t.Errorf("queue %d begins at %d: only what is below %d was done", q.Queue, q.Offset, l.most[q.Queue])
	}
	l.claims[q.Queue], l.next[q.Queue] = q.Claim, q.Offset
}

// handle is a handler that takes its time, and fails now and then.
func (l *queueLedger) handle(ctx context.Context, d *client.Delivery) error {
	l.mu.Lock()
	if d.Token == l.claims[d.Queue] && d.Offset != l.next[d.Queue] {
		l.t.Errorf("queue %d: offset %d came, not %d", d.Queue, d.Offset, l.next[d.Queue])
	}
	if l.busy[d.Queue] {
		l.t.Errorf("queue %d: two handlers at once, one at offset %d by claim %d", d.Queue, d.Offset, d.Token)
	}
	l.busy[d.Queue] = true
	takes, fails := time.Duration(l.rnd.Int64N(int64(l.slowest))), l.rnd.IntN(50) == 0
	l.mu.Unlock()
	defer func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.busy[d.Queue] = false
	}()
	select {
	case <-time.After(takes):
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	if fails {
		return fmt.Errorf("no luck")
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.handled++
	if d.Token == l.claims[d.Queue] { // else another consumer has the queue by now
		l.next[d.Queue]++
	}
	if d.Offset < l.most[d.Queue] {
		l.repeated++
	}
	l.most[d.Queue] = max(l.most[d.Queue], d.Offset+1)
	return nil
}

func (l *queueLedger) done() (n uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, most := range l.most {
		n += most
	}
	return n
}

// fill sends n messages to eight queues, as many to each.
func (h *house) fill(c *client.Client, n int) {
	h.t.Helper()
	p := c.Producer(client.ProducerOptions{Create: true})
	for queue := range 8 {
		var messages []*client.Message
		for i := queue; i < n; i += 8 {
			messages = append(messages, &client.Message{Topic: "jobs", Queue: &queue, Body: fmt.Append(nil, i)})
		}
		if _, err := p.SendBatch(h.t.Context(), "jobs", messages); err != nil {
			h.t.Fatal(err)
		}
	}
}

// runQueues starts a consumer of an assigned group.
func runQueues(c *client.Client, l *queueLedger, o client.ConsumerOptions) *running {
	r := &running{ended: make(chan error, 1)}
	o.Create, o.Assigned = true, l.options()
	r.Consumer = c.Consumer("group", "jobs", o)
	ctx, cancel := context.WithCancel(context.Background())
	r.cancel = cancel
	go func() { r.ended <- r.RunAssigned(ctx, l.handle) }()
	return r
}

// Three consumers share eight queues. However one of them ends, the others go on where it was, in order.
func TestAssignedQueuesOfAConsumerThatEnds(t *testing.T) {
	const messages = 4000
	for _, x := range []struct {
		name   string
		grace  time.Duration
		end    func(t *testing.T, r *running, l *line)
		within time.Duration // others have its queues
		atOnce bool          // in order: nothing comes again
	}{
		{"left", 0, func(t *testing.T, r *running, _ *line) { r.stop(t) }, time.Second, true},
		{"killed", 0, func(_ *testing.T, _ *running, l *line) { l.set(true) }, 14 * time.Second, false},
		{"killed with a close grace", 700 * time.Millisecond, func(_ *testing.T, _ *running, l *line) { l.set(true) }, 2 * time.Second, false},
	} {
		t.Run(x.name, func(t *testing.T) {
			inHouse(t, func(t *testing.T, h *house) {
				ledger := newQueueLedger(t)
				var clients []*client.Client
				var lines []*line
				var running []*running
				for range 3 {
					c, l := h.process()
					clients, lines = append(clients, c), append(lines, l)
				}
				h.fill(clients[0], messages)
				for _, c := range clients {
					running = append(running, runQueues(c, ledger, client.ConsumerOptions{CloseGrace: x.grace}))
				}
				time.Sleep(10 * time.Second)
				members := func() (most, owned int) {
					g, err := admin.GroupOffsets(t.Context(), clients[0], "group", "jobs")
					if err != nil {
						t.Fatal(err)
					}
					for _, m := range g.Members {
						most, owned = max(most, m.Queues), owned+m.Queues
					}
					return most, owned
				}
				if most, owned := members(); most != 3 || owned != 8 {
					t.Errorf("%d queues have an owner, one owner %d", owned, most)
				}
				x.end(t, running[2], lines[2])
				time.Sleep(x.within)
				if most, owned := members(); most != 4 || owned != 8 {
					t.Errorf("%d queues have an owner, one owner %d", owned, most)
				}
				for limit := time.Now().Add(time.Hour); ledger.done() < messages; time.Sleep(time.Second) {
					if time.Now().After(limit) {
						t.Fatalf("%d of %d messages were done", ledger.done(), messages)
					}
				}
				if !x.atOnce { // it was only cut off, and comes back
					lines[2].set(false)
					time.Sleep(10 * time.Second)
					if most, owned := members(); most != 3 || owned != 8 {
						t.Errorf("%d queues have an owner, one owner %d", owned, most)
					}
					running[2].stop(t)
				}
				running[0].stop(t)
				running[1].stop(t)
				g, err := admin.GroupOffsets(t.Context(), clients[0], "group", "jobs")
				if err != nil {
					t.Fatal(err)
				}
				for _, q := range g.Queues {
					if q.Backlog() != 0 || q.Committed != ledger.most[q.Queue] {
						t.Errorf("queue %d: committed %d of %d", q.Queue, q.Committed, q.End)
					}
				}
				if x.atOnce != (ledger.repeated == 0) || x.atOnce != (ledger.lost == 0) {
					t.Errorf("%d of %d messages came again, %d queues were lost", ledger.repeated, ledger.handled, ledger.lost)
				}
				synctest.Wait()
				for _, c := range clients {
					c.Close()
				}
			})
		})
	}
}

// Resetting a group cancels the handlers of its queues, and the consumers continue at the new position.
func TestAssignedReset(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		c, _ := h.process()
		defer c.Close()
		h.fill(c, 80)
		var mu sync.Mutex
		done := map[string]int{}
		r := c.Consumer("group", "jobs", client.ConsumerOptions{Create: true})
		ctx, cancel := context.WithCancel(t.Context())
		ended := make(chan error, 1)
		go func() {
			ended <- r.RunAssigned(ctx, func(_ context.Context, d *client.Delivery) error {
				mu.Lock()
				defer mu.Unlock()
				b, err := d.Body()
				done[string(b)]++
				return err
			})
		}()
		all := func(times int) {
			t.Helper()
			time.Sleep(5 * time.Second)
			mu.Lock()
			defer mu.Unlock()
			for i := range 80 {
				if n := done[fmt.Sprint(i)]; n != times {
					t.Errorf("message %d came %d times, want %d", i, n, times)
				}
			}
		}
		all(1)
		if _, err := c.ResetGroup(t.Context(), "group", client.Earliest(), client.ResetOptions{}); err != nil {
			t.Fatal(err)
		}
		all(2)
		cancel()
		if err := <-ended; err != nil {
			t.Error(err)
		}
	})
}

// A restart of the broker takes no queue from anybody: the handlers go on, and what they have done is committed
// afterwards.
func TestAssignedOverARestart(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		a, to := h.process()
		b, also := h.process()
		ledger := newQueueLedger(t)
		h.fill(a, 2000)
		first, second := runQueues(a, ledger, client.ConsumerOptions{}), runQueues(b, ledger, client.ConsumerOptions{})
		for range 3 {
			time.Sleep(3 * time.Second)
			to.set(true)
			also.set(true)
			h.restart(2*time.Second, to, also)
			to.set(false)
			also.set(false)
		}
		for limit := time.Now().Add(time.Hour); ledger.done() < 2000; time.Sleep(time.Second) {
			if time.Now().After(limit) {
				t.Fatalf("%d of 2000 messages were done", ledger.done())
			}
		}
		first.stop(t)
		second.stop(t)
		if ledger.repeated > 0 || ledger.lost > 0 {
			t.Errorf("%d messages came again, %d queues were lost", ledger.repeated, ledger.lost)
		}
		a.Close()
		b.Close()
	})
}

// A message that always fails holds up its queue only until the limits of the topic have removed it.
func TestAssignedQueueGoesOnBehindARemovedMessage(t *testing.T) {
	inHouse(t, func(t *testing.T, h *house) {
		c, _ := h.process()
		defer c.Close()
		if err := c.CreateTopicWith(t.Context(), "changes", client.TopicOptions{Queues: 1, MaxAge: 20 * time.Second}); err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithCancel(t.Context())
		ended, done := make(chan error, 1), make(chan uint64, 10)
		go func() {
			r := c.Consumer("group", "changes", client.ConsumerOptions{Create: true})
			ended <- r.RunAssigned(ctx, func(_ context.Context, d *client.Delivery) error {
				if d.Offset == 0 {
					return errors.New("no luck")
				}
				done <- d.Offset
				return nil
			})
		}()
		p := c.Producer(client.ProducerOptions{})
		for want := range 2 {
			if _, err := p.Send(t.Context(), &client.Message{Topic: "changes", Body: []byte("x")}); err != nil {
				t.Error(err)
			}
			if time.Sleep(15 * time.Second); len(done) != want {
				t.Errorf("%d messages are done, want %d", len(done), want)
			}
		}
		cancel()
		if err := <-ended; err != nil {
			t.Error(err)
		}
	})
}

// Whatever happens to connections and frames, and while consumers come and go: no message is skipped, each queue keeps
// its order, and no two handlers that obey their contexts work on one queue.
func TestAssignedInTrouble(t *testing.T) {
	for run := range uint64(testsize.Choose(1, 1, 2)) {
		inHouse(t, func(t *testing.T, h *house) {
			n := testsize.Choose(600, 1000, 3000)
			seed := testsize.Seed() + run
			chaos := &ledger{t: t, seed: seed, rnd: rand.New(rand.NewPCG(seed, 1))}
			l := newQueueLedger(t)
			l.slowest = 5 * time.Second
			operator, _ := h.process()
			defer operator.Close()
			h.fill(operator, n)
			var lines []*line
			var all sync.WaitGroup
			ctx, stop := context.WithCancel(context.Background())
			defer stop()
			for range 4 {
				c, way := h.process()
				defer c.Close()
				lines = append(lines, way)
				all.Go(func() {
					for ctx.Err() == nil {
						r := runQueues(c, l, client.ConsumerOptions{})
						select {
						case <-time.After(time.Duration(chaos.chance(600)) * time.Second):
						case <-ctx.Done():
						}
						r.cancel()
						<-r.ended // an error says that the broker could not be told
					}
				})
			}
			chaos.trouble(h, lines, nil, protocol.OpHeartbeat, protocol.OpRegister, protocol.OpUnregister,
				protocol.OpJoinTopic, protocol.OpPull, protocol.OpCommitOffset, protocol.OpGiveUpQueues, protocol.OpQueuesChanged)
			for limit := time.Now().Add(3 * time.Hour); l.done() < uint64(n); time.Sleep(time.Minute) {
				if time.Now().After(limit) {
					t.Errorf("%d of %d messages were done", l.done(), n)
					break
				}
			}
			time.Sleep(time.Minute) // sessions end that could not leave, and clients connect again
			stop()
			all.Wait()
			g, err := admin.GroupOffsets(t.Context(), operator, "group", "jobs")
			if err != nil {
				t.Fatal(err)
			}
			for _, q := range g.Queues {
				if q.Committed != q.End || q.Owner != 0 {
					t.Errorf("queue %d: committed %d of %d, owner %d", q.Queue, q.Committed, q.End, q.Owner)
				}
			}
			t.Logf("seed %d: %d messages handled, %d of them again, %d queues lost", seed, l.handled, l.repeated, l.lost)
		})
	}
}
