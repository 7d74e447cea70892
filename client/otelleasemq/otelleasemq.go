// Package otelleasemq creates OpenTelemetry spans and metrics for the messages that a leasemq client sends and handles,
// and propagates the trace context in those messages.
//
//	p := otelleasemq.WrapProducer(c.Producer(client.ProducerOptions{}))
//	err := worker.Run(ctx, otelleasemq.WrapHandler(handle))
//
// By default the wrappers use the global providers and the global propagator, even if those are set later. No context
// is propagated until a propagator is set with otel.SetTextMapPropagator.
//
// This module needs the client of its own release, so upgrade both together.
//
// # Spans
//
// The span "send orders" begins with a call of Send, SendAsync or SendBatch, and ends with the broker's answer. A batch
// is one span. Its context is stored in the properties of the messages: traceparent, tracestate, and any other field of
// the propagator, such as baggage. A message that already has a traceparent keeps it, so that an outbox can pass one
// on, and the span links to it. A message that has no room for the context is sent without it.
//
// The span "process orders" is one call of a handler. It links to the spans that sent its messages instead of being
// their child, because hours may lie between the two, and a message can be handled several times. It has the attributes
// of the semantic conventions, and these:
//
//	messaging.leasemq.task      the tag of the messages, which names their task; "send orders" has it too
//	messaging.leasemq.attempt   the number of deliveries to the group, including this one
//	messaging.leasemq.failures  the number of earlier attempts that failed
//	messaging.leasemq.outcome   acked, duplicate, postponed, suspended, failed, rejected or returned
//
// The span has an error if the outcome is failed, rejected or returned. Its error.type is the reason why the handler
// was cancelled (lease_lost, session_lost, stalled or shutdown), panic, or the kind of the error: a status of the
// broker such as STORE_FULL, timeout, canceled, or the Go type.
//
// # Steps
//
// For a job with steps and for its children, the span of a handler is a child of the span that sent the message. If the
// first job was sent with a trace context, one trace therefore covers its resumptions and all its children. Add WrapHandler
// with task.Mux.Use, or inside step.Handler. Further out, it cannot tell that a job's first attempt has steps.
//
// # Metrics
//
//	messaging.client.operation.duration  seconds from a call of a producer to the broker's answer
//	messaging.client.sent.messages       messages sent; those that were not stored have an error.type
//	messaging.client.consumed.messages   messages passed to handlers
//	messaging.process.duration           seconds that handlers took, in buckets up to 6 h
//
// Spans and metrics follow version 1.44 of the semantic conventions, in which those for messaging are still in
// development.
package otelleasemq

import (
	"slices"
	"sync"
	"sync/atomic"

	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/metric"
	"go.opentelemetry.io/otel/propagation"
	semconv "go.opentelemetry.io/otel/semconv/v1.44.0"
	"go.opentelemetry.io/otel/semconv/v1.44.0/messagingconv"
	"go.opentelemetry.io/otel/trace"
)

const scope = "github.com/leasemq/leasemq/client/otelleasemq"

// Option configures WrapProducer, WrapHandler and WrapBatchHandler.
type Option func(*telemetry)

// WithTracerProvider uses p instead of the global tracer provider.
func WithTracerProvider(p trace.TracerProvider) Option {
	return func(t *telemetry) { t.tracers = p }
}

// WithMeterProvider uses p instead of the global meter provider.
func WithMeterProvider(p metric.MeterProvider) Option {
	return func(t *telemetry) { t.meters = p }
}

// WithPropagator uses p instead of the global propagator to write and read the context in the properties of messages.
func WithPropagator(p propagation.TextMapPropagator) Option {
	return func(t *telemetry) { t.propagator = p }
}

// WithSenderAsParent makes the span of a handler a child of the span that sent the message, in addition to linking to
// it. It suits messages that are handled soon after they are sent. It has no effect on batch handlers.
func WithSenderAsParent() Option {
	return func(t *telemetry) { t.senderAsParent = true }
}

// telemetry holds the options and the instruments of one wrapper.
type telemetry struct {
	tracers        trace.TracerProvider
	meters         metric.MeterProvider
	propagator     propagation.TextMapPropagator
	senderAsParent bool

	places sync.Map // maps a place to its *placeAttributes
	kept   atomic.Int64

	tracer    trace.Tracer
	operation messagingconv.ClientOperationDuration
	sent      messagingconv.ClientSentMessages
	consumed  messagingconv.ClientConsumedMessages
	process   messagingconv.ProcessDuration
}

// The buckets of the conventions range from 5 ms to 10 s. These are wider, because many handlers are faster, a send is
// retried for minutes, and a job can take hours.
var (
	operationBuckets = []float64{0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.075, 0.1, 0.25, 0.5, 0.75, 1, 2.5, 5, 7.5, 10, 30, 60, 120, 300, 600}
	processBuckets   = append(slices.Clip(operationBuckets), 1800, 3600, 7200, 14400, 21600)
)

func newTelemetry(options []Option) *telemetry {
	t := &telemetry{tracers: otel.GetTracerProvider(), meters: otel.GetMeterProvider(), propagator: otel.GetTextMapPropagator()}
	for _, o := range options {
		o(t)
	}
	t.tracer = t.tracers.Tracer(scope, trace.WithSchemaURL(semconv.SchemaURL))
	m := t.meters.Meter(scope, metric.WithSchemaURL(semconv.SchemaURL))
	var errs [4]error // an instrument that could not be created records nothing
	t.operation, errs[0] = messagingconv.NewClientOperationDuration(m, metric.WithExplicitBucketBoundaries(operationBuckets...))
	t.sent, errs[1] = messagingconv.NewClientSentMessages(m)
	t.consumed, errs[2] = messagingconv.NewClientConsumedMessages(m)
	t.process, errs[3] = messagingconv.NewProcessDuration(m, metric.WithExplicitBucketBoundaries(processBuckets...))
	for _, err := range errs {
		if err != nil {
			otel.Handle(err)
		}
	}
	return t
}
