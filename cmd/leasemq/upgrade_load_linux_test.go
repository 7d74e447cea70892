package main

import (
	"context"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/testing/testwait"
)

func TestUpgradeUnderLoadRunsEachJobOnce(t *testing.T) {
	t.Parallel()
	old := buildLastRelease(t)
	shutDown := func(n *testNode) error { return n.Stop(patience) }
	kill := func(n *testNode) error { return n.Kill() }
	for name, end := range map[string]func(*testNode) error{"shutdowns": shutDown, "kills": kill} {
		t.Run("a single broker with "+name, func(t *testing.T) {
			u := startOldBroker(t, old, "")
			checkRest := u.checkUpgrade(u.nodes["a"].plain, end)
			checkRest(u.nodes["a"].plain)
		})
	}
	t.Run("a cluster", func(t *testing.T) {
		u := startOldNodes(t, old, "")
		checkRest := u.checkUpgrade(u.nodes.addrs(), shutDown)
		checkRest(u.nodes.addrs())
	})
	t.Run("a standby", func(t *testing.T) {
		u := startOldBroker(t, old, "")
		source := u.nodes["a"].plain
		config, dir, web := standbyConfig(t, source)
		stopStandby := startStandbyOf(t, old, config, web)
		checkRest := u.checkUpgrade(source, func(n *testNode) error {
			stopStandby()
			stopStandby = startStandby(t, config, web)
			u.awaitSends(20)
			return shutDown(n)
		})
		succeeds(t, "", "broker", "move", "--addr", source)
		stopStandby()
		wantAll(t, succeeds(t, "", "standby", "promote", "--config", config, "--yes").stderr, "The copy is complete")
		checkRest(startBroker(t, dir, "").Addr)
	})
}

func TestUpgradeOfShardsUnderLoadKeepsEachKeyInOrder(t *testing.T) {
	t.Parallel()
	const keys, maxBacklog = 16, 64
	old := buildLastRelease(t)
	shards := map[string]*upgrade{"a": startOldBroker(t, old, "shard: a\n"), "b": startOldBroker(t, old, "shard: b\n")}
	list := fmt.Sprintf("a=%s,b=%s", shards["a"].nodes["a"].plain, shards["b"].nodes["a"].plain)
	all, err := client.DialShards(t.Context(), list, client.Options{DialFor: patience})
	noError(t, err)
	var running sync.WaitGroup
	t.Cleanup(func() { running.Wait(); all.Close() })

	runRelease(t, old, "", "shard set "+list)
	var sent, handled atomic.Int64
	var nextOfKey [keys]atomic.Int64
	oldWorkers := map[string]*oldWorker{}
	for name, shard := range shards {
		runRelease(t, old, shard.nodes["a"].plain, "topic create orders")
		runRelease(t, old, shard.nodes["a"].plain, "group create g --ordered "+lastingRules)
		oldWorkers[name] = startOldWorker(t, old, shard.nodes["a"].plain, "orders")
		running.Go(func() {
			_ = all.Client(name).Work(t.Context(), "g", "orders", func(_ context.Context, d *client.Delivery) error {
				n, _ := strconv.ParseInt(d.Key(), 10, 64)
				if want := nextOfKey[n%keys].Add(1) - 1; n/keys != want {
					t.Errorf("shard %s has run job %d of key %d, want its job %d", name, n/keys, n%keys, want)
				}
				handled.Add(1)
				return nil
			})
		})
	}
	sites := []string{shards["a"].nodes["a"].plain, shards["b"].nodes["a"].plain}
	events := startEvents(t, old, sites, "--shards", list)
	sending, stopSending := context.WithCancel(t.Context())
	var sender sync.WaitGroup
	defer sender.Wait()
	defer stopSending()
	sender.Go(func() {
		for p := all.Producer(client.ProducerOptions{}); sending.Err() == nil; {
			n := sent.Load()
			if n-handled.Load() > maxBacklog {
				time.Sleep(10 * time.Millisecond)
				continue
			}
			m := &client.Message{Topic: "orders", Key: fmt.Sprint(n), OrderKey: fmt.Sprint("customer-", n%keys)}
			if _, err := p.Send(t.Context(), m); err != nil {
				t.Errorf("send %d has failed: %v", n, err)
				return
			}
			sent.Add(1)
		}
	})
	awaitJobs := func() {
		want := sent.Load() + 10*keys
		testwait.Until(t, "more jobs", func() bool { return handled.Load() >= want })
	}

	awaitJobs()
	for _, shard := range shards {
		shard.backUp(shard.nodes["a"].plain)
		shard.shutDown("a")
		shard.start("a", "")
		awaitJobs()
		events.awaitProgress()
	}
	events.stop()
	stopSending()
	sender.Wait()
	testwait.Until(t, "all jobs", func() bool { return handled.Load() == sent.Load() })
	var ranByOldWorkers int64
	for name, worker := range oldWorkers {
		ranByOldWorkers += worker.finish()
		worker.checkSuccessor(shards[name].nodes["a"].plain)
	}
	events.finish(sites...)
	if ranByOldWorkers != sent.Load() {
		t.Errorf("the old workers have run %d of %d jobs", ranByOldWorkers, sent.Load())
	}
	runRelease(t, old, "", "send --shards "+list+" --topic others --order-key customer-1 hello")
	t.Logf("the load had %d jobs", sent.Load())
}

// startOldBroker starts a single broker of the old release, without load. It has the name "a". settings are further
// lines of its configuration.
func startOldBroker(t *testing.T, old, settings string) *upgrade {
	n := &testNode{dir: t.TempDir(), plain: reservedAddr(t), web: reservedAddr(t)}
	n.config = writeConfig(t, "http: "+n.web+"\n"+settings)
	u := &upgrade{t: t, old: old, nodes: testCluster{"a": n}}
	u.start("a", old)
	u.awaitWhole()
	return u
}

// backUp takes the backup with which an upgrade begins.
func (u *upgrade) backUp(addr string) {
	dir := filepath.Join(u.t.TempDir(), "backup")
	runRelease(u.t, u.old, addr, "backup "+dir)
	runRelease(u.t, u.old, addr, "backup verify "+dir)
}

// checkUpgrade upgrades all nodes, and checks that each job runs once. end ends a node's process. A suspended job and
// the events of paused keys remain. checkRest finishes them at the same site, or at one that has replaced it.
func (u *upgrade) checkUpgrade(addr string, end func(*testNode) error) (checkRest func(addr string)) {
	t := u.t
	for _, group := range []string{"g", "long", "backlog"} {
		succeeds(t, "", strings.Fields(fmt.Sprintf("group create %s %s --addr %s", group, lastingRules, addr))...)
	}
	c, err := client.Dial(t.Context(), addr, client.Options{DialFor: patience})
	noError(t, err)
	t.Cleanup(func() { c.Close() })
	u.startLoad(addr)
	worker := startOldWorker(t, u.old, addr, "jobs")
	u.backUp(addr) // before the load has written much
	finishLongJob := startLongJob(t, c)
	b := sendSingly(t, c)
	b.popAndAckHalf()
	events := startEvents(t, u.old, []string{addr}, "--addr", addr)

	for _, name := range slices.Sorted(maps.Keys(u.nodes)) {
		noError(t, end(u.nodes[name]))
		u.start(name, "")
		u.awaitWhole()
		u.awaitSends(20)
		events.awaitProgress()
	}
	events.stop()
	b.finish()
	finishLongJob()
	u.finishLoad()
	if ran := worker.finish(); ran != u.sent.Load() {
		t.Errorf("the old worker has run %d of %d jobs", ran, u.sent.Load())
	}
	sent := map[string]uint64{"g": uint64(u.sent.Load()), "long": 1, "backlog": backlogJobs}
	wantJobsDone(t, addr, sent)
	if n := u.repeats.Load(); n > 0 {
		t.Errorf("%d jobs of the load were repeated", n)
	}
	t.Logf("the load had %d jobs, and the backlog %d", u.sent.Load(), backlogJobs)
	return func(addr string) {
		wantJobsDone(t, addr, sent)
		events.finish(addr)
		worker.checkSuccessor(addr)
	}
}

// wantJobsDone waits until each group has finished the given number of jobs, and has no others.
func wantJobsDone(t *testing.T, addr string, sentByGroup map[string]uint64) {
	c, err := client.Dial(t.Context(), addr, client.Options{DialFor: patience})
	noError(t, err)
	defer c.Close()
	for group, sent := range sentByGroup {
		eventually(t, "the group "+group+" has finished", func() error {
			rows, err := c.Backlog(within(t), client.BacklogFilter{Group: group})
			if err != nil || len(rows) != 1 || rows[0].Open != 0 || rows[0].Sent != sent || rows[0].Settled != sent {
				return fmt.Errorf("want %d jobs that are done, got %+v, %v", sent, rows, err)
			}
			return nil
		})
	}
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
func (b *singleSends) popAndAckHalf() {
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
