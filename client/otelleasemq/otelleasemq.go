// Package otelleasemq makes OpenTelemetry spans and metrics of what a client of leasemq sends and handles, and has the
// trace context travel with the messages.
//
//	p := otelleasemq.WrapProducer(c.Producer(client.ProducerOptions{}))
//	err := worker.Run(ctx, otelleasemq.WrapHandler(handle))
//
// Both use the global providers and the global propagator, also those that are set later. Without a propagator
// (otel.SetTextMapPropagator) no context travels.
//
// # Spans
//
// "send orders" begins with a call of Send, SendAsync or SendBatch, and ends with the broker's answer. A batch is one
// span. Its context is in the properties of the messages: traceparent, tracestate and what else the propagator has,
// such as baggage. A message that has a traceparent keeps it, so that an outbox can pass one on; the span links to
// that one. A message without room for the context is sent without it.
//
// "process orders" is one call of a handler. It links to the span that sent the message, or the messages of a batch:
// hours may lie between the two, and a message can be handled several times. Its attributes are those of the
// conventions, and these:
//
//	messaging.leasemq.attempt   how many times the group was given the message, this time included
//	messaging.leasemq.failures  how many of the earlier attempts have failed
//	messaging.leasemq.outcome   what becomes of the message: acked, duplicate, postponed, failed, rejected, returned
//
// The span has an error if the outcome is one of the last three. error.type is why a handler was to stop (lease_lost,
// session_lost, stalled, shutdown), panic, or what kind of error it was: a status of the broker such as STORE_FULL,
// timeout, canceled, or the Go type.
//
// # Metrics
//
//	messaging.client.operation.duration  seconds from a call of a producer to the broker's answer
//	messaging.client.sent.messages       those that were not stored have an error.type
//	messaging.client.consumed.messages   given to handlers
//	messaging.process.duration           seconds that handlers took, in buckets up to 6 h
//
// They follow version 1.44 of the semantic conventions, in which those of messaging are still in development.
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

// Option changes what WrapProducer, WrapHandler and WrapBatchHandler use.
type Option func(*telemetry)

// WithTracerProvider has spans made by p instead of the global provider.
func WithTracerProvider(p trace.TracerProvider) Option {
	return func(t *telemetry) { t.tracers = p }
}

// WithMeterProvider has metrics made by p instead of the global provider.
func WithMeterProvider(p metric.MeterProvider) Option {
	return func(t *telemetry) { t.meters = p }
}

// WithPropagator has p write and read the context in the properties of messages instead of the global propagator.
func WithPropagator(p propagation.TextMapPropagator) Option {
	return func(t *telemetry) { t.propagator = p }
}

// WithSenderAsParent makes the span of a handler a child of the one that sent the message, in the same trace. It still
// links to it. It is for messages that are handled soon, and one at a time: handlers of batches are not changed by it.
func WithSenderAsParent() Option {
	return func(t *telemetry) { t.senderAsParent = true }
}

// telemetry is what one wrapper uses.
type telemetry struct {
	tracers        trace.TracerProvider
	meters         metric.MeterProvider
	propagator     propagation.TextMapPropagator
	senderAsParent bool

	places sync.Map // of place: *placeAttributes
	kept   atomic.Int64

	tracer    trace.Tracer
	operation messagingconv.ClientOperationDuration
	sent      messagingconv.ClientSentMessages
	consumed  messagingconv.ClientConsumedMessages
	process   messagingconv.ProcessDuration
}

// The buckets of the conventions are 5 ms to 10 s. Many handlers are quicker, a send is repeated for minutes, and a
// job can take hours.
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
	var errs [4]error // an instrument that could not be made records nothing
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
