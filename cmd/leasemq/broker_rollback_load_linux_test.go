package main

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/testing/testwait"
)

// The last release has the data format of this one, so a single broker and a whole cluster can return to it.
func TestUpgradeAndRollbackUnderLoad(t *testing.T) {
	t.Parallel()
	old := buildLastRelease(t)
	shutDown := func(n *testNode) error { return n.Stop(patience) }
	kill := func(n *testNode) error { return n.Kill() }
	for name, end := range map[string]func(*testNode) error{"shutdowns": shutDown, "kills": kill} {
		t.Run("a single broker with "+name, func(t *testing.T) {
			u := startOldBroker(t, old)
			u.checkRoundTrip(u.nodes["a"].plain, end)
		})
	}
	t.Run("a cluster", func(t *testing.T) {
		u := startOldNodes(t, old, "")
		u.checkRoundTrip(u.nodes.addrs(), shutDown)
	})
}

// startOldBroker starts a single broker of the old release, without load. It has the name "a".
func startOldBroker(t *testing.T, old string) *upgrade {
	n := &testNode{dir: t.TempDir(), plain: reservedAddr(t), web: reservedAddr(t)}
	n.config = writeConfig(t, "http: "+n.web+"\n")
	u := &upgrade{t: t, old: old, nodes: testCluster{"a": n}}
	u.start("a", old)
	u.awaitWhole()
	return u
}

// checkRoundTrip upgrades all nodes and rolls them back, and checks that each job runs once. end ends a node's process.
func (u *upgrade) checkRoundTrip(addr string, end func(*testNode) error) {
	t := u.t
	restartAll := func(program string) {
		for _, name := range slices.Sorted(maps.Keys(u.nodes)) {
			noError(t, end(u.nodes[name]))
			u.start(name, program)
			u.awaitWhole()
			u.awaitSends(20)
		}
	}
	for _, group := range []string{"g", "long", "backlog"} {
		succeeds(t, "", strings.Fields(fmt.Sprintf("group create %s %s --addr %s", group, lastingRules, addr))...)
	}
	c, err := client.Dial(t.Context(), addr, client.Options{DialFor: patience})
	noError(t, err)
	t.Cleanup(func() { c.Close() })
	u.startLoad(addr)
	finishLongJob := startLongJob(t, c)
	b := sendSingly(t, c)
	b.popAndAckHalf()

	restartAll("")
	swept := false
	for range 5 {
		swept = hasSwept(b.popAndAckHalf()) || swept
	}
	if !swept {
		t.Error("no pop has swept over the queues")
	}

	restartAll(u.old)
	b.finish()
	finishLongJob()
	u.finishLoad()
	for group, sent := range map[string]uint64{"g": uint64(u.sent.Load()), "long": 1, "backlog": backlogJobs} {
		eventually(t, "the group "+group+" has finished", func() error {
			rows, err := c.Backlog(within(t), client.BacklogFilter{Group: group})
			if err != nil || len(rows) != 1 || rows[0].Open != 0 || rows[0].Sent != sent || rows[0].Settled != sent {
				return fmt.Errorf("want %d jobs that are done, got %+v, %v", sent, rows, err)
			}
			return nil
		})
	}
	if n := u.repeats.Load(); n > 0 {
		t.Errorf("%d jobs of the load were repeated", n)
	}
	t.Logf("the load had %d jobs, and the backlog %d", u.sent.Load(), backlogJobs)
}

// startLongJob returns when a handler runs a job. finish lets it return, and checks that its only attempt is acked.
func startLongJob(t *testing.T, c *client.Client) (finish func()) {
	_, err := c.Producer(client.ProducerOptions{Create: true}).Send(within(t), &client.Message{Topic: "long"})
	noError(t, err)
	var attempts atomic.Int64
	mayReturn, outcome := make(chan struct{}), make(chan error, 1)
	options := client.ConsumerOptions{Workers: 2, OnSettled: func(_ *client.Delivery, err error) {
		select {
		case outcome <- err:
		default:
		}
	}}
	var working sync.WaitGroup
	t.Cleanup(working.Wait)
	working.Go(func() {
		_ = c.Consumer("long", "long", options).Run(t.Context(), func(ctx context.Context, _ *client.Delivery) error {
			attempts.Add(1)
			select {
			case <-mayReturn:
			case <-t.Context().Done():
			case <-ctx.Done():
				t.Errorf("the long job was cancelled: %v", context.Cause(ctx))
			}
			return nil
		})
	})
	testwait.Until(t, "the start of the long job", func() bool { return attempts.Load() > 0 })
	return func() {
		close(mayReturn)
		testwait.Until(t, "the end of the long job", func() bool { return len(outcome) > 0 })
		if err := <-outcome; err != nil || attempts.Load() != 1 {
			t.Errorf("the long job had %d attempts, and its ack got %v", attempts.Load(), err)
		}
	}
}

// Each queue of the backlog stays long enough for a sweep (package pick) until the rollback.
const (
	backlogQueues = 3
	backlogJobs   = backlogQueues * 1000
	backlogPop    = 150
)

// singleSends is a backlog of jobs that were sent singly, and the session that consumes it.
type singleSends struct {
	t       *testing.T
	session *client.Session
	unseen  map[string]bool // the keys of the jobs that no pop has delivered
	leased  []*client.Delivery
}

func sendSingly(t *testing.T, c *client.Client) *singleSends {
	noError(t, c.CreateTopicWith(within(t), "backlog", client.TopicOptions{Queues: backlogQueues}))
	session, err := c.Register(within(t), "backlog", client.RegisterOptions{})
	noError(t, err)
	b, p := &singleSends{t: t, session: session, unseen: map[string]bool{}}, c.Producer(client.ProducerOptions{})
	for i := range backlogJobs {
		_, err := p.Send(within(t), &client.Message{Topic: "backlog", Key: fmt.Sprint(i)})
		noError(t, err)
		b.unseen[fmt.Sprint(i)] = true
	}
	return b
}

// popAndAckHalf makes one large pop. Every second job of it stays leased.
func (b *singleSends) popAndAckHalf() []*client.Delivery {
	batch, err := b.session.Pop(b.t.Context(), client.PopOptions{Topic: "backlog", Max: backlogPop, Await: patience})
	noError(b.t, err)
	if len(batch.Deliveries) == 0 {
		b.t.Fatalf("%d jobs of the backlog were not delivered", len(b.unseen))
	}
	var done []*client.Delivery
	for i, d := range batch.Deliveries {
		if !b.unseen[d.Key()] || d.Attempt != 1 {
			b.t.Fatalf("job %s of the backlog is repeated, with attempt %d", d.Key(), d.Attempt)
		}
		delete(b.unseen, d.Key())
		if i%2 == 0 {
			done = append(done, d)
		} else {
			b.leased = append(b.leased, d)
		}
	}
	b.ack(done)
	return batch.Deliveries
}

func (b *singleSends) ack(deliveries []*client.Delivery) {
	_, err := b.session.Ack(within(b.t), deliveries...)
	noError(b.t, err)
}

// finish pops the remaining jobs, and then acks those that are leased, whichever release has issued their receipts.
func (b *singleSends) finish() {
	for len(b.unseen) > 0 {
		b.popAndAckHalf()
	}
	for part := range slices.Chunk(b.leased, backlogPop) {
		b.ack(part)
	}
}

// hasSwept reports whether a pop has returned to a queue after it had served another one, which only a sweep does.
func hasSwept(deliveries []*client.Delivery) bool {
	sameQueue := func(a, b *client.Delivery) bool { return a.Queue == b.Queue }
	return len(slices.CompactFunc(slices.Clone(deliveries), sameQueue)) > backlogQueues
}
