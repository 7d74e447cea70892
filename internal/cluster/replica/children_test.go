package replica

import (
	"context"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/step"
	"github.com/leasemq/leasemq/client/task"
	"github.com/leasemq/leasemq/codec"
)

func TestAChildInheritsItsOrderKeyOnlyAfterAnUpgrade(t *testing.T) {
	t.Parallel()
	tell(t, inUpgrade, func(t *testing.T, s *story) {
		s.leadWith(s.nodes[0])
		var mux task.Mux
		child := task.NewWithResult[task.None, string]("child")
		parent := task.NewWithResult[task.None, string]("parent", task.WithSteps(), task.OrderKey("acme"))
		task.HandleWithResult(&mux, child, func(ctx context.Context, _ task.None) (string, error) {
			return task.Delivery(ctx).OrderKey(), nil
		})
		task.HandleWithResult(&mux, parent, func(ctx context.Context, none task.None) (string, error) {
			return step.Call(ctx, "call", child, none)
		})
		ctx, stop := context.WithTimeout(s.ctx, 5*time.Minute)
		ended := make(chan error)
		go func() { ended <- mux.Work(ctx, s.Client, func(o *client.ConsumerOptions) { o.MaxPerKey = 1 }) }()
		defer func() {
			stop()
			must(t, <-ended)
		}()
		wantKey := func(want string) {
			job, err := parent.Send(ctx, s.Producer(client.ProducerOptions{Create: true}), task.None{})
			must(t, err)
			if got, err := job.Wait(ctx); got != want || err != nil {
				t.Errorf("the child has the order key %q, want %q; the error is %v", got, want, err)
			}
		}
		wantKey("")
		s.wantFormat(previousFormat)

		s.net.pretendOld()
		s.leadWith(s.nodes[1])
		s.eventually("the format rises", time.Minute, func() bool { return s.nodes[1].format() == codec.NewestFormat })
		wantKey("acme")
	})
}
