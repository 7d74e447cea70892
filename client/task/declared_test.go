package task_test

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/task"
)

func (b *testBroker) rulesOf(group string) client.GroupRules {
	b.t.Helper()
	g, err := b.client.ShowGroup(b.t.Context(), group)
	check(b.t, err)
	return g.Rules
}

// work runs a plain worker of the group and the topic "orders" until stop is called.
func (b *testBroker) work(h client.Handler, opts ...client.WorkOption) (stop func()) {
	ctx, cancel := context.WithCancel(b.t.Context())
	ended := make(chan error, 1)
	go func() { ended <- b.client.Work(ctx, "orders", "orders", h, opts...) }()
	time.Sleep(time.Second)
	stop = sync.OnceFunc(func() {
		cancel()
		check(b.t, <-ended)
	})
	b.t.Cleanup(stop)
	return stop
}

func TestADeployRaisesTheLimitsThatItsTasksNeed(t *testing.T) {
	withBroker(t, func(t *testing.T, b *testBroker) {
		b.deploy(muxOf(task.New[task.None]("t", task.Retries(5))))
		b.deploy(muxOf(task.New[task.None]("t", task.Retries(30), task.Timeout(48*time.Hour))))
		if got := b.rulesOf("tasks"); got.MaxFailures != 31 || got.MaxTotalMs != 48*3_600_000 {
			t.Errorf("the group allows %d failures and %d ms", got.MaxFailures, got.MaxTotalMs)
		}
	})
}

func TestADeployLowersTheLimitsThatItsTasksNoLongerNeed(t *testing.T) {
	withBroker(t, func(t *testing.T, b *testBroker) {
		b.deploy(muxOf(task.New[task.None]("t", task.Retries(30), task.Timeout(48*time.Hour))))()
		b.deploy(muxOf(task.New[task.None]("t", task.Retries(5), task.Timeout(time.Hour))))
		time.Sleep(2 * time.Minute)
		if got := b.rulesOf("tasks"); got.MaxFailures != 25 || got.MaxTotalMs != 24*3_600_000 {
			t.Errorf("the group allows %d failures and %d ms, want the values of its profile", got.MaxFailures, got.MaxTotalMs)
		}
	})
}

func TestAStoppedCanaryLeavesTheUniqueRuleOfTheRunningVersion(t *testing.T) {
	withBroker(t, func(t *testing.T, b *testBroker) {
		charge := task.New[task.None]("charge", task.UniqueFor(24*time.Hour))
		b.deploy(muxOf(charge))
		b.deploy(muxOf(task.New[task.None]("charge", task.UniqueUntil(client.UniqueUntilStarted))))()
		isDuplicate(t, b.producer, charge)
		time.Sleep(time.Minute)
		if !isDuplicate(t, b.producer, charge) {
			t.Error("the order is charged twice")
		}
	})
}

func TestAProfileEndsAFailingJobInAGroupThatAnOperatorHasCreated(t *testing.T) {
	withBroker(t, func(t *testing.T, b *testBroker) {
		check(t, b.client.CreateGroupWith(t.Context(), "orders", client.GroupOptions{Ordered: true, BackOffMax: time.Second}))
		ran := make(chan struct{})
		b.work(func(_ context.Context, d *client.Delivery) error {
			if d.Tag() == "bad" {
				return errors.New("it always fails")
			}
			close(ran)
			return nil
		})
		for _, tag := range []string{"bad", "good"} {
			_, err := b.producer.Send(t.Context(), &client.Message{Topic: "orders", Tag: tag, OrderKey: "k"})
			check(t, err)
		}
		select {
		case <-ran:
		case <-time.After(2 * time.Minute):
			t.Error("the failing job still blocks its key")
		}
	})
}

func TestAWorkerAddsItsTagsUnlessAnOperatorHasSetTheFilter(t *testing.T) {
	withBroker(t, func(t *testing.T, b *testBroker) {
		var mu sync.Mutex
		var ran []string
		start := func(name string, tags ...string) (stop func()) {
			return b.work(func(_ context.Context, d *client.Delivery) error {
				mu.Lock()
				defer mu.Unlock()
				ran = append(ran, name+" "+d.Tag())
				return nil
			}, func(o *client.ConsumerOptions) { o.FilterTags = tags })
		}
		send := func(tag string) {
			_, err := b.producer.Send(t.Context(), &client.Message{Topic: "orders", Tag: tag})
			check(t, err)
			time.Sleep(10 * time.Second)
		}
		want := func(jobs ...string) {
			t.Helper()
			time.Sleep(time.Minute)
			mu.Lock()
			defer mu.Unlock()
			if !slices.Equal(ran, jobs) {
				t.Fatalf("these jobs have run: %q, want %q", ran, jobs)
			}
		}
		start("old", "paid")
		start("new", "paid", "refund")()
		send("refund")
		send("paid")
		stopNew := start("new", "paid", "refund")
		want("old paid", "new refund")

		stopNew()
		_, err := b.client.SetFilter(t.Context(), "orders", "orders", client.FilterOptions{Tags: []string{"paid"}})
		check(t, err)
		start("newer", "paid", "void")
		send("void")
		want("old paid", "new refund")
	})
}
