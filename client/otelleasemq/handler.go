package otelleasemq

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"slices"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	semconv "go.opentelemetry.io/otel/semconv/v1.44.0"
	"go.opentelemetry.io/otel/trace"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/step"
	"github.com/leasemq/leasemq/codec"
)

// WrapHandler returns a handler for Consumer.Run that calls h with a context that also has the span and the sender's
// baggage. Code that uses Session.Pop can call the handler too.
func WrapHandler(h client.Handler, options ...Option) client.Handler {
	if h == nil {
		return nil
	}
	t := newTelemetry(options)
	return func(ctx context.Context, d *client.Delivery) error {
		ctx, p := t.beginOne(ctx, d)
		return p.run(func() error { return h(ctx, d) })
	}
}

// WrapBatchHandler is WrapHandler for Consumer.RunBatch. A batch is one span with a link for each message. By default,
// the SDK keeps 128 links per span. The context has no baggage, because a batch has several senders.
func WrapBatchHandler(h client.BatchHandler, options ...Option) client.BatchHandler {
	if h == nil {
		return nil
	}
	t := newTelemetry(options)
	return func(ctx context.Context, batch []*client.Delivery) error {
		if len(batch) == 0 { // RunBatch never passes an empty batch, but other callers may
			return h(ctx, batch)
		}
		ctx, p := t.beginBatch(ctx, batch)
		return p.run(func() error { return h(ctx, batch) })
	}
}

// processing is one call of a handler.
type processing struct {
	telemetry *telemetry
	ctx       context.Context
	span      trace.Span
	began     time.Time
	common    *placeAttributes
	messages  int
	batch     []*client.Delivery // in its original order; nil for a single message
}

func (t *telemetry) beginOne(ctx context.Context, d *client.Delivery) (context.Context, *processing) {
	var links []trace.Link
	_, isChild := d.Property(codec.PropertyParent)
	hasSteps := d.HasSteps || step.Declared(ctx)
	if properties := Properties(d.Properties()); len(properties) > 0 {
		around := trace.SpanFromContext(ctx)
		ctx = t.propagator.Extract(trace.ContextWithSpanContext(ctx, trace.SpanContext{}), &properties)
		sender := trace.SpanContextFromContext(ctx)
		if sender.IsValid() {
			links = []trace.Link{{SpanContext: sender}}
		}
		if !t.senderAsParent && !hasSteps && !isChild || !sender.IsValid() {
			ctx = trace.ContextWithSpan(ctx, around)
		}
	}
	p := &processing{telemetry: t, messages: 1}
	p.begin(ctx, d, links, withTask(d.Tag(), semconv.MessagingMessageID(d.ID.String()), partition(d.Queue),
		attemptKey.Int(d.Attempt), failuresKey.Int(d.Failures))...)
	if hasSteps {
		p.ctx = step.BeforeSend(p.ctx, t.addContextToChild)
	}
	return p.ctx, p
}

// addContextToChild makes the span around a step the sender of its child.
func (t *telemetry) addContextToChild(ctx context.Context, m *client.Message) {
	var carried Properties
	t.propagator.Inject(ctx, &carried)
	*m = *withContext(m, carried, t.propagator.Fields())
}

func (t *telemetry) beginBatch(ctx context.Context, batch []*client.Delivery) (context.Context, *processing) {
	var links []trace.Link
	for _, d := range batch {
		if sender := t.senderOf(d.Properties()); sender.IsValid() {
			links = append(links, trace.Link{SpanContext: sender, Attributes: []attribute.KeyValue{
				semconv.MessagingMessageID(d.ID.String()), attemptKey.Int(d.Attempt),
			}})
		}
	}
	p := &processing{telemetry: t, messages: len(batch), batch: slices.Clone(batch)}
	p.begin(ctx, batch[0], links, withTask(commonTag(batch, (*client.Delivery).Tag), semconv.MessagingBatchMessageCount(len(batch)))...)
	return p.ctx, p
}

// begin starts the span. Topic, group and broker are those of d.
func (p *processing) begin(ctx context.Context, d *client.Delivery, links []trace.Link, more ...attribute.KeyValue) {
	t := p.telemetry
	p.began = time.Now()
	p.common = t.attributesOf(semconv.MessagingOperationTypeProcess, place{d.Topic, d.Group(), d.Addr()})
	p.ctx, p.span = t.tracer.Start(ctx, "process "+d.Topic, trace.WithTimestamp(p.began), trace.WithSpanKind(trace.SpanKindConsumer),
		trace.WithAttributes(p.common.list...), trace.WithAttributes(more...), trace.WithLinks(links...))
	t.consumed.AddSet(p.ctx, int64(p.messages), p.common.set)
}

var (
	errGoexit      = errors.New("the handler ended its goroutine")
	errStepDropped = errors.New("the handler dropped the error of a step that had stopped the attempt")
)

// run calls the handler and ends the span. It records a panic, and passes it on to the Consumer.
func (p *processing) run(handle func() error) (err error) {
	returned := false
	defer func() {
		if returned {
			return
		}
		// A panic is a failure even after a cancellation, and a failure without a retry left is a rejection.
		p.setOutcome(client.OutcomesOf(context.WithoutCancel(p.ctx), errGoexit, p.messages)[0])
		v := recover()
		if v == nil {
			p.end("goexit", errGoexit)
			return
		}
		// The SDK records a panic in the same way when a deferred call ends a span.
		p.span.AddEvent(semconv.ExceptionEventName, trace.WithAttributes(semconv.ExceptionType(fmt.Sprintf("%T", v)),
			semconv.ExceptionMessage(fmt.Sprint(v)), semconv.ExceptionStacktrace(string(debug.Stack()))))
		p.finish("panic", fmt.Sprint("panic: ", v))
		panic(v)
	}()
	err = handle()
	returned = true
	p.returned(err)
	return err
}

// returned ends the span of a handler that has returned err. The span gets the error of the first message that failed,
// was rejected or was returned.
func (p *processing) returned(err error) {
	outcomes := client.OutcomesOf(p.ctx, err, p.messages)
	if err == nil {
		err = errStepDropped // only a step can give such a handler a bad outcome
	}
	p.setOutcome(outcomes[0])
	bad, first := 0, 0
	for i, o := range outcomes {
		if o == client.OutcomeFailed || o == client.OutcomeRejected || o == client.OutcomeReturned {
			if bad++; bad == 1 {
				first = i
			}
		}
	}
	if bad == 0 {
		p.end("", nil)
		return
	}
	var each *client.BatchError
	if errors.As(err, &each) && each != nil {
		if len(each.Errs) == p.messages {
			err = cmp.Or(each.Errs[first], err)
		} else if p.batch != nil {
			err = cmp.Or(each.Of(p.batch[first]), err)
		}
	}
	why := err
	if outcomes[first] == client.OutcomeReturned {
		why = context.Cause(p.ctx) // why the handler was cancelled
	}
	if each != nil {
		err = fmt.Errorf("%d of %d messages: %w", bad, p.messages, err)
	}
	p.end(errorType(why), err)
}

// setOutcome adds the outcome to the span, unless the span is that of a batch.
func (p *processing) setOutcome(o client.Outcome) {
	if p.batch == nil {
		p.span.SetAttributes(outcomeKey.String(o.String()))
	}
}

// end ends the span. If err is not nil, the span records it, with why as its error.type.
func (p *processing) end(why string, err error) {
	if err == nil {
		p.finish("", "")
		return
	}
	p.span.RecordError(err)
	p.finish(why, err.Error())
}

func (p *processing) finish(why, text string) {
	ended := time.Now()
	if why != "" {
		p.span.SetAttributes(semconv.ErrorTypeKey.String(why))
		p.span.SetStatus(codes.Error, text)
	}
	p.span.End(trace.WithTimestamp(ended))
	p.telemetry.process.RecordSet(p.ctx, ended.Sub(p.began).Seconds(), p.common.with(why))
}
