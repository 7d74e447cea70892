package main

import (
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/leasemq/bench"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/bench/drill"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/internal/testing/testdir"
	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/protocol"
)

// sessionTimeout is short, and still long enough for a machine that is busy with other tests.
const sessionTimeout = 5 * time.Second

func workersGroup(t *testing.T, c *client.Client, rules protocol.GroupRules) {
	t.Helper()
	rules.HeartbeatMs, rules.SessionTimeoutMs = uint32(sessionTimeout.Milliseconds()/5), uint32(sessionTimeout.Milliseconds())
	if err := plumbing.CreateGroup(within(t), c, "workers", rules); err != nil {
		t.Fatal(err)
	}
	if err := c.CreateTopicWith(within(t), "jobs", client.TopicOptions{Queues: 4}); err != nil {
		t.Fatal(err)
	}
}

// startWorkers starts n worker processes that are gone when the test ends.
func startWorkers(t *testing.T, b *bench.Child, name string, n int, o drill.WorkerOptions) []*bench.WorkerChild {
	t.Helper()
	o.Addr, o.Group, o.Topic = b.Addr, "workers", "jobs"
	var list []*bench.WorkerChild
	for i := range n {
		o.ConsumerID = fmt.Sprintf("%s-%d", name, i)
		w, err := drill.StartWorker(o.ConsumerID, drill.WorkerCommand{}, o)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { w.Kill() })
		list = append(list, w)
	}
	return list
}

// sendJobs sends n jobs of a length.
func sendJobs(t *testing.T, c *client.Client, n int, length time.Duration) {
	t.Helper()
	var jobs []*client.Message
	for i := range n {
		jobs = append(jobs, &client.Message{Body: fmt.Appendf(nil, "job-%d %v", i, length)})
	}
	if _, err := c.Producer(client.ProducerOptions{}).SendBatch(within(t), "jobs", jobs); err != nil {
		t.Fatal(err)
	}
}

// tally counts what the workers told of one kind of event, by job.
func tally(workers []*bench.WorkerChild, event string) map[string]int {
	n := map[string]int{}
	for _, w := range workers {
		events, _ := w.Events(0)
		for _, e := range events {
			if e.Event == event {
				n[e.Job]++
			}
		}
	}
	return n
}

func awaitWorkers(t *testing.T, workers []*bench.WorkerChild, what string, is func() bool) {
	t.Helper()
	if err := drill.AwaitWorkers(within(t), workers, is); err != nil {
		for _, w := range workers {
			events, _ := w.Events(0)
			t.Logf("worker %s: %+v", w.Name, events)
		}
		t.Fatalf("waiting until %s: %v", what, err)
	}
}

func signalAll(t *testing.T, workers []*bench.WorkerChild, s syscall.Signal) {
	t.Helper()
	for _, w := range workers {
		if err := w.Signal(s); err != nil {
			t.Fatal(err)
		}
	}
}

// wantAllDone checks that the group has n done jobs and no others.
func wantAllDone(t *testing.T, c *client.Client, n int) {
	t.Helper()
	g, err := c.ShowGroup(within(t), "workers")
	if err != nil {
		t.Fatal(err)
	}
	var settled, left uint64
	for _, x := range g.Cursors {
		settled += x.Settled
		left += x.Leased + x.Waiting
	}
	if settled != uint64(n) || left != 0 {
		t.Errorf("%d of %d are settled, %d are left", settled, n, left)
	}
}

// wantSettled wants n messages settled, once each, and nothing left.
func wantSettled(t *testing.T, c *client.Client, workers []*bench.WorkerChild, n int) {
	t.Helper()
	wantAllDone(t, c, n)
	by := tally(workers, bench.EventSettled)
	if len(by) != n {
		t.Errorf("workers settled %d of %d jobs", len(by), n)
	}
	for job, times := range by {
		if times != 1 {
			t.Errorf("%s was settled %d times", job, times)
		}
	}
}

// A broker that stands still is nobody's fault but its own.
func TestBrokerStoppedForSomeSessionTimeouts(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("stops a broker for seconds")
	}
	// Given workers in the middle of jobs, under leases shorter than the stop that will come,
	b := startBroker(t, testdir.New(t), "")
	c := dial(t, b)
	const lease = 8 * time.Second
	workersGroup(t, c, protocol.GroupRules{InvisibleMs: uint32(lease.Milliseconds()), MaxInvisibleMs: uint32(lease.Milliseconds())})
	workers := startWorkers(t, b, "w", 2, drill.WorkerOptions{Workers: 3, CloseGrace: 700 * time.Millisecond})
	const jobs = 6
	sendJobs(t, c, jobs, time.Hour)
	awaitWorkers(t, workers, "all jobs run", func() bool { return len(tally(workers, bench.EventStart)) == jobs })
	before, err := c.ShowGroup(within(t), "workers")
	if err != nil {
		t.Fatal(err)
	}
	// when the broker is stopped for longer than the leases and the sessions last,
	if err := b.Signal(syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	awaitWorkers(t, workers, "their own clocks stop the jobs", func() bool { return len(tally(workers, bench.EventCancelled)) == jobs })
	time.Sleep(time.Duration(testsize.Choose(1, 1, 6)) * sessionTimeout)
	if err := b.Signal(syscall.SIGCONT); err != nil {
		t.Fatal(err)
	}
	// then no session is lost and no lease is over: the late acks are taken, of the first grant of each job,
	awaitWorkers(t, workers, "the acks are taken", func() bool { return len(tally(workers, bench.EventSettled)) == jobs })
	wantSettled(t, c, workers, jobs)
	stats, err := admin.Stats(within(t), c)
	if err != nil {
		t.Fatal(err)
	}
	for _, s := range stats {
		if slices.Contains([]string{"sessions_ended", "leases_expired", "messages_redelivered", "acks_late"}, s.Name) && s.Value != 0 {
			t.Errorf("%s: %d", s.Name, s.Value)
		}
	}
	// and the sessions are those from before, and go on.
	after, err := c.ShowGroup(within(t), "workers")
	if err != nil {
		t.Fatal(err)
	}
	for i := range before.Sessions {
		if len(after.Sessions) != len(before.Sessions) || after.Sessions[i].Session != before.Sessions[i].Session {
			t.Fatalf("sessions before %+v, after %+v", before.Sessions, after.Sessions)
		}
	}
	sendJobs(t, c, 1, time.Millisecond)
	awaitWorkers(t, workers, "the next job is done", func() bool { return len(tally(workers, bench.EventDone)) == 1 })
}

// takeOver waits until a new session holds n jobs. The session and its leases outlast the test.
func takeOver(t *testing.T, c *client.Client, n int) (*client.Session, []*client.Delivery) {
	t.Helper()
	ctx := within(t)
	// Existing sessions keep the timeout with which they registered.
	if err := plumbing.UpdateGroup(ctx, c, "workers", protocol.GroupRules{SessionTimeoutMs: 300_000}); err != nil {
		t.Fatal(err)
	}
	s, err := c.Register(ctx, "workers", client.RegisterOptions{})
	if err != nil {
		t.Fatal(err)
	}
	var held []*client.Delivery
	for len(held) < n {
		batch, err := s.Pop(ctx, client.PopOptions{Topic: "jobs", Max: n, Invisible: time.Hour, Await: patience})
		if err != nil {
			t.Fatalf("%d of %d jobs were handed over: %v", len(held), n, err)
		}
		held = append(held, batch.Deliveries...)
	}
	return s, held
}

// Workers that stand still lose their jobs to others, are told so when they go on, and settle nothing twice; also when the broker
// restarts meanwhile.
func TestFrozenWorkers(t *testing.T) {
	t.Parallel()
	for _, x := range []struct {
		workers int
		restart bool
	}{{1, false}, {50, true}} {
		t.Run(fmt.Sprintf("%d, restart %t", x.workers, x.restart), func(t *testing.T) {
			t.Parallel()
			if !x.restart {
				testsize.NeedLong(t, "the variant with a restart covers this")
			}
			n := min(x.workers, testsize.Choose(6, 12, 50))
			// Given workers in the middle of two jobs each, under leases of an hour,
			b := startBroker(t, testdir.New(t), "")
			c := dial(t, b)
			workersGroup(t, c, protocol.GroupRules{})
			frozen := startWorkers(t, b, "frozen", n, drill.WorkerOptions{Workers: 2, Lease: time.Hour})
			awaitStat(t, c, "sessions", uint64(n))
			jobs := 2 * n
			sendJobs(t, c, jobs, time.Hour)
			awaitWorkers(t, frozen, "all jobs run", func() bool { return len(tally(frozen, bench.EventStart)) == jobs })
			// when all of them are frozen until another worker has their jobs,
			signalAll(t, frozen, syscall.SIGSTOP)
			if x.restart {
				b = restart(t, b)
				c = dial(t, b)
			}
			other, held := takeOver(t, c, jobs)
			// and go on,
			signalAll(t, frozen, syscall.SIGCONT)
			// then each of their acks is refused, and they are told why,
			awaitWorkers(t, frozen, "their acks are answered", func() bool {
				return len(tally(frozen, bench.EventRefused))+len(tally(frozen, bench.EventSettled)) >= jobs
			})
			for _, w := range frozen {
				events, _ := w.Events(0)
				for _, e := range events {
					if e.Event == bench.EventSettled || e.Event == bench.EventRefused && !strings.Contains(e.Why, "STALE") {
						t.Errorf("%s: %+v, want the refusal STALE", w.Name, e)
					}
				}
			}
			// and the acks of the other worker count.
			if _, err := other.Ack(within(t), held...); err != nil {
				t.Fatal(err)
			}
			wantAllDone(t, c, jobs)
		})
	}
}
