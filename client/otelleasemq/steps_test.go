package otelleasemq

import (
	"context"
	"slices"
	"testing"
	"time"

	"go.opentelemetry.io/otel/codes"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/step"
	"github.com/leasemq/leasemq/client/task"
)

func TestOneTraceCoversAParentAndItsChild(t *testing.T) {
	onStage(t, func(s *stage) {
		parent, child := task.New[task.None]("parent", task.WithSteps()), task.New[task.None]("child")
		var mux task.Mux
		mux.Use(func(h client.Handler) client.Handler { return WrapHandler(h, s.options...) })
		task.Handle(&mux, child, func(context.Context, task.None) error { return nil })
		task.Handle(&mux, parent, func(ctx context.Context, none task.None) error {
			if _, err := step.Call(ctx, "call", child, none); err != nil {
				return err
			}
			step.Wait[task.None](ctx, "approved", 0) // the span must show the suspension although its error is dropped
			return nil
		})
		defer s.run(func(ctx context.Context) error { return mux.Work(ctx, s.client, client.Handlers(1)) }).stop()

		ctx, order := s.begin()
		job, err := parent.Send(ctx, s.producer(), task.None{})
		s.check(err)
		time.Sleep(2 * time.Second)
		s.check(job.Signal(ctx, "approved", nil))
		_, err = job.Wait(ctx)
		s.check(err)

		spans := s.spans("process tasks")
		var outcomes []any
		for _, x := range spans {
			outcomes = append(outcomes, attributesOf(x.Attributes())[string(outcomeKey)])
			if x.SpanContext().TraceID() != order.SpanContext().TraceID() || x.Status().Code == codes.Error {
				s.Errorf("a span has the trace %s and the status %v", x.SpanContext().TraceID(), x.Status())
			}
		}
		if !slices.Equal(outcomes, []any{"suspended", "acked", "suspended", "acked"}) {
			s.Fatalf("the outcomes are %v", outcomes)
		}
		if spans[1].Parent().SpanID() != spans[0].SpanContext().SpanID() {
			s.Error("the child's span is not below the attempt that has sent it")
		}
	})
}
