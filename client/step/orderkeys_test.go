package step_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/step"
	"github.com/leasemq/leasemq/client/task"
)

var (
	// keyOfJob returns its job's order key and priority. With an N above 0, a child of its own returns them instead.
	keyOfJob = task.NewWithResult[args, string]("key", task.WithSteps())
	ofTenant = task.OrderKey("acme")
)

// state sets the rules of the next worker, and adds keyOfJob.
func (w *world) state(rules client.GroupOptions) {
	if w.rules, w.handlers = rules, 8; w.queue != nil {
		w.queue.Rules = rules
	}
	task.HandleWithResult(w.mux, keyOfJob, func(ctx context.Context, a args) (string, error) {
		if a.N > 0 {
			return step.Call(ctx, "deeper", keyOfJob, args{a.N - 1})
		}
		d := task.Delivery(ctx)
		w.count("key " + d.OrderKey())
		return d.OrderKey() + "/" + d.Priority().String(), nil
	})
}

func TestAChildInheritsTheOrderKeyIfItsGroupLimitsKeys(t *testing.T) {
	const (
		inherited = "[acme/high acme/high other/normal /high /high /high]"
		none      = "[/high /high other/normal /high /high /high]"
	)
	for name, x := range map[string]struct {
		rules   client.GroupOptions
		want    string
		sentKey string
	}{
		"fair":          {client.GroupOptions{Fair: true}, inherited, "acme"},
		"one per key":   {client.GroupOptions{MaxPerKey: 1}, inherited, "acme"},
		"a key rate":    {client.GroupOptions{MaxKeyRate: 5}, inherited, "acme"},
		"a key budget":  {client.GroupOptions{KeyBudget: 5, KeyBudgetPer: time.Minute}, inherited, "acme"},
		"only a budget": {client.GroupOptions{Budget: 5, BudgetPer: time.Minute}, none, ""},
		"no rules":      {client.GroupOptions{}, none, ""},
		"only a rate":   {client.GroupOptions{MaxRate: 5}, none, ""},
		"ordered":       {client.GroupOptions{Ordered: true, MaxKeyRate: 5}, none, ""},
	} {
		test := func(w *world) {
			w.state(x.rules)
			own := func(ctx context.Context, _ args) (string, error) {
				d := task.Delivery(ctx)
				w.count(d.Tag() + " with " + d.OrderKey())
				return d.OrderKey() + "/" + d.Priority().String(), nil
			}
			sent := task.NewWithResult[args, string]("sent")
			keyless := task.NewWithResult[args, string]("keyless", task.OrderKey(""))
			abroad := task.NewWithResult[args, string]("abroad", task.Topic("abroad"))
			for _, each := range []*task.Task[args, string]{sent, keyless, abroad} {
				task.HandleWithResult(w.mux, each, own)
			}
			w.wantResult(w.startTask(func(ctx context.Context) (string, error) {
				if _, err := step.Send(ctx, "send", sent, args{}); err != nil {
					return "", err
				}
				var got [6]string
				err := step.All(ctx, "all", []step.Child{
					step.Into(&got[0], "child", keyOfJob, args{}),
					step.Into(&got[1], "grandchild", keyOfJob, args{1}),
					step.Into(&got[2], "own key", keyOfJob, args{}, task.OrderKey("other")),
					step.Into(&got[3], "no key", keyOfJob, args{}, task.OrderKey("")),
					step.Into(&got[4], "task without a key", keyless, args{}),
					step.Into(&got[5], "other topic", abroad, args{}),
				}, step.Timeout(time.Minute))
				return fmt.Sprint(got), err
			}, task.WithSteps(), task.Priority(client.PriorityHigh), ofTenant), x.want)
			w.settle()
			w.wantCount("sent with "+x.sentKey, 1)
		}
		t.Run(name+" in memory", func(t *testing.T) { inMemory(t, test) })
		t.Run(name+" on a broker", func(t *testing.T) { onBroker(t, test) })
	}
}

func TestChildrenStayWithinTheLimitOfTheirTenant(t *testing.T) {
	onBroker(t, func(w *world) {
		w.state(client.GroupOptions{MaxPerKey: 2})
		slow, running, most := task.New[args]("slow"), 0, 0
		change := func(by int) {
			w.mu.Lock()
			defer w.mu.Unlock()
			running += by
			most = max(most, running)
		}
		task.Handle(w.mux, slow, func(context.Context, args) error {
			change(1)
			defer change(-1)
			time.Sleep(time.Second)
			return nil
		})
		w.wantResult(w.startTask(func(ctx context.Context) (string, error) {
			eight := map[int]args{1: {}, 2: {}, 3: {}, 4: {}, 5: {}, 6: {}, 7: {}, 8: {}}
			results, err := step.Gather(ctx, "all", slow, eight)
			return fmt.Sprint(len(results)), err
		}, task.WithSteps(), ofTenant), "8")
		if most != 2 {
			w.Errorf("%d children ran at once, want 2", most)
		}
	})
}

func TestAChildRunsWhileItsParentIsRetryingWithOneJobPerKey(t *testing.T) {
	onBroker(t, func(w *world) {
		w.state(client.GroupOptions{MaxPerKey: 1})
		job := w.startTask(func(ctx context.Context) (string, error) {
			results, err := step.Parallel(ctx, map[string]func(context.Context) (string, error){
				"call": func(ctx context.Context) (string, error) { return step.Call(ctx, "call", keyOfJob, args{}) },
				"flaky": func(ctx context.Context) (string, error) {
					return step.Run(ctx, "flaky", func(context.Context) (string, error) {
						if w.count("flaky") == 1 {
							return "", client.RetryAfter(errors.New("busy"), nap)
						}
						return "", nil
					})
				},
			})
			return results["call"], err
		}, task.WithSteps(), ofTenant)
		w.settle()
		w.wantCount("flaky", 1)
		w.wantCount("key acme", 1)
		w.wantResult(job, "acme/normal")
	})
}
