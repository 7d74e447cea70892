package otelleasemq

import (
	"context"
	"strconv"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	semconv "go.opentelemetry.io/otel/semconv/v1.44.0"
	"go.opentelemetry.io/otel/trace"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/clienthook"
)

// If this is undefined, require the same version of leasemq and of this module.
const _ = clienthook.ClientIsRelease0_13

// Producer is a client.Producer whose Send, SendBatch, SendBatchInto, SendAsync and send groups create spans and
// metrics, and propagate the trace context. Its other methods are unchanged.
type Producer struct {
	*client.Producer
	telemetry *telemetry
}

// WrapProducer returns a Producer that sends through p.
func WrapProducer(p *client.Producer, options ...Option) *Producer {
	return &Producer{p, newTelemetry(options)}
}

// Send calls client.Producer.Send within a span.
func (p *Producer) Send(ctx context.Context, m *client.Message) (client.SendResult, error) {
	ctx, s := p.begin(ctx, m.Topic, m)
	r, err := p.Producer.Send(ctx, s.messages[0])
	s.endOne(r, err)
	return r, err
}

// SendBatch is like client.Producer.SendBatch, with one span for the batch.
func (p *Producer) SendBatch(ctx context.Context, topic string, messages []*client.Message) ([]client.SendResult, error) {
	return p.SendBatchInto(ctx, topic, messages, make([]client.SendResult, 0, len(messages)))
}

// SendBatchInto calls client.Producer.SendBatchInto within one span.
func (p *Producer) SendBatchInto(ctx context.Context, topic string, messages []*client.Message, results []client.SendResult) ([]client.SendResult, error) {
	ctx, s := p.begin(ctx, topic, messages...)
	s.span.SetAttributes(semconv.MessagingBatchMessageCount(len(messages)))
	base := len(results)
	results, err := p.Producer.SendBatchInto(ctx, topic, s.messages, results)
	s.end(results[base:], err)
	return results, err
}

// SendAsync calls client.Producer.SendAsync within a span, which ends before done is called.
func (p *Producer) SendAsync(ctx context.Context, m *client.Message, done func(client.SendResult, error)) error {
	return p.sendAsync(ctx, nil, m, done)
}

// SendGroup is a client.SendGroup whose SendAsync works like that of Producer.
type SendGroup struct {
	*client.SendGroup
	producer *Producer
}

// NewSendGroup returns an empty group that sends through p.
func (p *Producer) NewSendGroup() *SendGroup { return &SendGroup{p.Producer.NewSendGroup(), p} }

// SendAsync calls client.SendGroup.SendAsync within a span, which ends before done is called.
func (g *SendGroup) SendAsync(ctx context.Context, m *client.Message, done func(client.SendResult, error)) error {
	return g.producer.sendAsync(ctx, g.SendGroup, m, done)
}

// sendAsync sends m through group, or directly if group is nil.
func (p *Producer) sendAsync(ctx context.Context, group *client.SendGroup, m *client.Message, done func(client.SendResult, error)) error {
	ctx, s := p.begin(ctx, m.Topic, m)
	sent := s.messages[0]
	s.messages = nil // do not retain the message until the answer arrives
	end := func(r client.SendResult, err error) {
		s.endOne(r, err)
		if done != nil {
			done(r, err)
		}
	}
	var err error
	switch {
	case done == nil: // the client must still log a failure, and return it from Close
		err = clienthook.Of(p.Producer).SendObserved(ctx, group, sent, end)
	case group != nil:
		err = group.SendAsync(ctx, sent, end)
	default:
		err = p.Producer.SendAsync(ctx, sent, end)
	}
	if err != nil {
		s.endOne(client.SendResult{Err: err}, err)
	}
	return err
}

// sending is one call of a Producer.
type sending struct {
	telemetry *telemetry
	ctx       context.Context
	span      trace.Span
	began     time.Time
	common    *placeAttributes
	messages  []*client.Message // with the trace context
}

func (p *Producer) begin(ctx context.Context, topic string, messages ...*client.Message) (context.Context, *sending) {
	t := p.telemetry
	s := &sending{
		telemetry: t, began: time.Now(),
		common: t.attributesOf(semconv.MessagingOperationTypeSend, place{topic: topic, addr: p.Addr()}),
	}
	var links []trace.Link // to the spans whose context the messages already carry
	for _, m := range messages {
		if sender := t.senderOf(m.Properties); sender.IsValid() {
			links = append(links, trace.Link{SpanContext: sender})
		}
	}
	kind := trace.SpanKindProducer
	if len(links) > 0 && len(links) == len(messages) { // no message has this span's context
		kind = trace.SpanKindClient
	}
	s.ctx, s.span = t.tracer.Start(ctx, "send "+topic, trace.WithTimestamp(s.began), trace.WithSpanKind(kind),
		trace.WithAttributes(withTask(commonTag(messages, func(m *client.Message) string { return m.Tag }), s.common.list...)...),
		trace.WithLinks(links...))
	var carried Properties
	t.propagator.Inject(s.ctx, &carried)
	s.messages = messages
	if len(carried) > 0 {
		s.messages = make([]*client.Message, len(messages))
		fields := t.propagator.Fields()
		for i, m := range messages {
			s.messages[i] = withContext(m, carried, fields)
		}
	}
	return s.ctx, s
}

// endOne ends the sending of a single message.
func (s *sending) endOne(r client.SendResult, err error) {
	if err == nil {
		s.span.SetAttributes(semconv.MessagingMessageID(r.ID.String()), partition(r.Queue))
	}
	s.end([]client.SendResult{r}, err)
}

// end ends the span, and records the results in the metrics. err is the error of the call.
func (s *sending) end(results []client.SendResult, err error) {
	ended := time.Now()
	why := errorType(err)
	if err != nil {
		s.span.SetAttributes(semconv.ErrorTypeKey.String(why))
		s.span.RecordError(err)
		s.span.SetStatus(codes.Error, err.Error())
	}
	s.span.End(trace.WithTimestamp(ended))
	t := s.telemetry
	t.operation.RecordSet(s.ctx, ended.Sub(s.began).Seconds(), s.common.with(why))
	stored, refused := int64(0), make(map[string]int64)
	for i := range results {
		if err := results[i].Err; err != nil {
			refused[errorType(err)]++
		} else {
			stored++
		}
	}
	if stored > 0 {
		t.sent.AddSet(s.ctx, stored, s.common.set)
	}
	for why, n := range refused {
		t.sent.AddSet(s.ctx, n, s.common.with(why))
	}
}

func partition(queue int) attribute.KeyValue {
	return semconv.MessagingDestinationPartitionID(strconv.Itoa(queue))
}
