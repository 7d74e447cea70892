package replica

import (
	"context"
	"maps"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/testing/testsize"
)

const (
	fairTopic, fairGroup = "tenants", "fair"
	fairHandlers         = 6
	fairBacklog          = 8 // the load keeps at least this many jobs of each busy tenant ready
)

// busyTenants have only normal jobs. The tenant "mixed" has all priorities, and the jobs of "gone" are cancelled.
var busyTenants = []string{"a", "b", ""}

// fairLoad runs a fair group with retries, cancellations, resets and priorities. It fails the test if a normal job
// starts while a busy tenant has fewer leases, or if a job is lost.
type fairLoad struct {
	c        *cluster
	client   *client.Client
	producer *client.Producer
	stop     context.CancelFunc
	working  sync.WaitGroup

	open        map[client.MessageID]bool // confirmed jobs that were not delivered and acked yet
	failedReads failedReads
	checked     int // starts whose fairness was checked
}

func (c *cluster) startFairLoad() *fairLoad {
	ctx, stop := context.WithCancel(c.t.Context())
	l := &fairLoad{c: c, client: c.dial(c.connect), stop: stop, open: map[client.MessageID]bool{}}
	l.producer = l.client.Producer(client.ProducerOptions{})
	c.t.Cleanup(func() { stop(); l.working.Wait() })
	must(c.t, l.client.CreateTopicWith(ctx, fairTopic, client.TopicOptions{Queues: 2, Priorities: true}))
	c.eventually("the cluster has agreed on its format", time.Minute, func() bool {
		return l.client.CreateGroupWith(ctx, fairGroup, client.GroupOptions{
			Fair: true, Invisible: time.Hour, BackOff: client.BackOffFixed, BackOffMin: 300 * time.Millisecond,
			Heartbeat: time.Second, SessionTimeout: 6 * time.Second,
		}) == nil
	})
	c.subscribe(l.client, fairGroup, fairTopic)
	l.working.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(200 * time.Millisecond) {
			if s, err := l.client.Register(ctx, fairGroup, client.RegisterOptions{}); err == nil {
				l.work(ctx, s)
				s.Detach()
			}
		}
	})
	return l
}

// work keeps fairHandlers jobs leased, and ends one of them in each round. It returns at an error.
func (l *fairLoad) work(ctx context.Context, s *client.Session) {
	var held []*client.Delivery
	for rnd := l.c.rnd; ; time.Sleep(rnd.upTo(300 * time.Millisecond)) {
		d, err := l.start(ctx, s)
		if err != nil {
			return
		}
		if d != nil {
			if held = append(held, d); len(held) < fairHandlers {
				continue
			}
		}
		if len(held) > 0 { // a request fails if a reset or a cancellation has ended the lease
			i := rnd.intN(len(held))
			if rnd.intN(5) == 0 {
				_ = s.Fail(ctx, held[i], "the attempt fails")
			} else {
				delete(l.open, held[i].ID)
				_, _ = s.Ack(ctx, held[i])
			}
			held = slices.Delete(held, i, i+1)
		}
		switch rnd.intN(40) {
		case 0:
			_, _ = l.client.ResetGroup(ctx, fairGroup, client.Earliest(), client.ResetOptions{})
		case 1, 2:
			_, _ = l.client.CancelMessages(ctx, fairGroup, client.CancelQuery{OrderKey: "gone"}, client.BulkOptions{})
		case 3, 4, 5:
			l.send(ctx, "gone", client.PriorityNormal, 2)
		case 6, 7, 8, 9:
			l.send(ctx, "mixed", client.Priority(rnd.intN(3)), 2)
		}
	}
}

func (l *fairLoad) send(ctx context.Context, tenant string, p client.Priority, n int) {
	batch := slices.Repeat([]*client.Message{{OrderKey: tenant, Priority: p}}, n)
	results, err := l.producer.SendBatch(ctx, fairTopic, batch)
	for i := 0; i < n && err == nil && tenant != "gone"; i++ {
		l.open[results[i].ID] = true
	}
}

// counts returns the leases and the backlog of each tenant that has a backlog.
func (l *fairLoad) counts(ctx context.Context) (leased, waiting map[string]int, err error) {
	keys, err := l.client.Keys(ctx, fairGroup)
	leased, waiting = map[string]int{}, map[string]int{}
	for _, k := range keys {
		leased[k.Key], waiting[k.Key] = int(k.Running), int(k.Waiting)
	}
	return leased, waiting, err
}

// start pops one job. It checks the choice unless something else, such as a session's end, has changed the leases.
func (l *fairLoad) start(ctx context.Context, s *client.Session) (*client.Delivery, error) {
	before, waiting, err := l.counts(ctx)
	if err != nil {
		return nil, err
	}
	for _, tenant := range busyTenants {
		if waiting[tenant] < fairBacklog {
			l.send(ctx, tenant, client.PriorityNormal, fairBacklog)
		}
	}
	batch, err := s.Pop(ctx, client.PopOptions{Topic: fairTopic, Max: 1})
	if err != nil || len(batch.Deliveries) == 0 {
		return nil, err
	}
	d := batch.Deliveries[0]
	after, _, err := l.counts(ctx)
	after[d.OrderKey()]--
	if err != nil || !maps.Equal(before, after) || d.Priority() != client.PriorityNormal || d.SessionLosses > 1 {
		return d, err // a suspect goes first
	}
	if l.failedReads.mayHaveHiddenJobs(ctx, l.c, l.client) {
		return d, nil
	}
	l.checked++
	for _, tenant := range busyTenants {
		if waiting[tenant] >= fairBacklog && before[tenant] < before[d.OrderKey()] {
			l.c.t.Errorf("a job of tenant %q starts with the leases %v and the backlogs %v", d.OrderKey(), before, waiting)
		}
	}
	return d, nil
}

// finish runs the remaining jobs in a healed cluster.
func (l *fairLoad) finish() {
	l.stop()
	l.working.Wait()
	t := l.c.t
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	var mu sync.Mutex
	l.working.Go(func() {
		_ = l.client.Consumer(fairGroup, fairTopic, client.ConsumerOptions{Workers: fairHandlers}).Run(ctx,
			func(_ context.Context, d *client.Delivery) error {
				mu.Lock()
				defer mu.Unlock()
				delete(l.open, d.ID)
				return nil
			})
	})
	for ; ctx.Err() == nil; time.Sleep(time.Second) {
		if rows, err := l.client.Backlog(ctx, client.BacklogFilter{Group: fairGroup}); err == nil && rows[0].Open == 0 {
			break
		}
	}
	late := ctx.Err()
	cancel()
	l.working.Wait()
	if late != nil || len(l.open) > 0 {
		t.Errorf("the fair group has not run the jobs %v: %v", slices.Collect(maps.Keys(l.open)), late)
	}
}

func TestFairnessHoldsThroughFailOvers(t *testing.T) {
	t.Parallel()
	tell(t, nil, func(t *testing.T, s *story) {
		l := s.startFairLoad()
		rounds := testsize.Choose(6, 12, 50)
		for round := range rounds {
			time.Sleep(time.Second + s.rnd.upTo(2*time.Second))
			if leader := s.awaitLeader(); round%5 == 4 {
				s.losePower(s.nodes...)
			} else {
				leader.kill()
				s.awaitSuccessor(leader)
			}
			s.heal()
		}
		l.finish()
		if t.Logf("%d starts were checked in %d fail-overs", l.checked, rounds); l.checked < rounds {
			t.Error("too few starts were checked")
		}
	})
}
