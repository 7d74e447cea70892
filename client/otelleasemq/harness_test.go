package otelleasemq

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/baggage"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/sdk/metric"
	"go.opentelemetry.io/otel/sdk/metric/metricdata"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	"go.opentelemetry.io/otel/trace"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/broker/brokertest"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/system/enginehook"
	"github.com/leasemq/leasemq/mmaplog"
)

func TestMain(m *testing.M) {
	slog.SetDefault(slog.New(slog.DiscardHandler)) // what clients log goes there
	os.Exit(m.Run())
}

// stage is a whole broker with a client in a bubble, where time is fake, and what was recorded there.
type stage struct {
	*testing.T
	dir    string
	engine *broker.Engine
	server atomic.Pointer[brokertest.Server]
	client *client.Client

	tracers  *sdktrace.TracerProvider
	recorder *tracetest.SpanRecorder
	reader   *metric.ManualReader
	options  []Option
}

func onStage(t *testing.T, f func(s *stage)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		s := &stage{T: t, dir: t.TempDir(), recorder: tracetest.NewSpanRecorder(), reader: metric.NewManualReader()}
		s.tracers = sdktrace.NewTracerProvider(sdktrace.WithSpanProcessor(s.recorder))
		s.options = []Option{
			WithTracerProvider(s.tracers), WithMeterProvider(metric.NewMeterProvider(metric.WithReader(s.reader))),
			WithPropagator(propagation.NewCompositeTextMapPropagator(propagation.TraceContext{}, propagation.Baggage{})),
		}
		s.startBroker()
		defer func() { s.stopBroker() }()
		s.client = s.dial()
		defer s.client.Close()
		f(s)
	})
}

func (s *stage) startBroker() {
	s.Helper()
	var err error
	s.engine, err = broker.Open(broker.Options{
		Dir: s.dir, IO: mmaplog.IOStaged, Fsync: mmaplog.SyncNever, SegmentBytes: 4 << 20, RingBytes: 4 << 20,
		Internal: enginehook.Options{Verify: true},
		Clock:    brokertest.NewClock(),
	})
	s.check(err)
	s.server.Store(brokertest.New(s.engine))
}

func (s *stage) stopBroker() {
	s.Helper()
	s.server.Load().Close()
	s.check(errors.Join(s.engine.Err(), s.engine.Check(), s.engine.Close()))
}

func (s *stage) dial() *client.Client {
	s.Helper()
	c, err := client.Dial(s.Context(), "broker:7650", client.Options{
		Dialer: func(ctx context.Context, addr string) (net.Conn, error) { return s.server.Load().Dial(ctx, addr) },
	})
	s.check(err)
	return c
}

func (s *stage) check(err error) {
	s.Helper()
	if err != nil {
		s.Fatal(err)
	}
}

func (s *stage) producer() *Producer {
	return WrapProducer(s.client.Producer(client.ProducerOptions{Create: true}), s.options...)
}

// begin starts a span of the application with a baggage.
func (s *stage) begin() (context.Context, trace.Span) {
	s.Helper()
	member, err := baggage.NewMember("tenant", "7")
	s.check(err)
	bag, err := baggage.New(member)
	s.check(err)
	return s.tracers.Tracer("shop").Start(baggage.ContextWithBaggage(s.Context(), bag), "order")
}

// worker is a consumer that runs.
type worker struct {
	*stage
	cancel context.CancelFunc
	ended  chan error
	once   sync.Once
}

// work runs h, wrapped, for the messages of orders.
func (s *stage) work(c *client.Client, o client.ConsumerOptions, h client.Handler, more ...Option) *worker {
	h = WrapHandler(h, append(s.options[:len(s.options):len(s.options)], more...)...)
	return s.run(func(ctx context.Context) error { return s.consumer(c, o).Run(ctx, h) })
}

func (s *stage) consumer(c *client.Client, o client.ConsumerOptions) *client.Consumer {
	o.Create = true
	return c.Consumer("billing", "orders", o)
}

func (s *stage) run(f func(context.Context) error) *worker {
	w := &worker{stage: s, ended: make(chan error, 1)}
	ctx, cancel := context.WithCancel(context.Background())
	w.cancel = cancel
	go func() { w.ended <- f(ctx) }()
	return w
}

func (w *worker) stop() {
	w.Helper()
	w.once.Do(func() {
		w.cancel()
		w.check(<-w.ended)
	})
}

// spans are those of a name that have ended, in that order.
func (s *stage) spans(name string) (list []sdktrace.ReadOnlySpan) {
	for _, x := range s.recorder.Ended() {
		if x.Name() == name {
			list = append(list, x)
		}
	}
	return list
}

// span is the only one of its name.
func (s *stage) span(name string) sdktrace.ReadOnlySpan {
	s.Helper()
	list := s.spans(name)
	if len(list) != 1 {
		s.Fatalf("%d spans %q in %v", len(list), name, s.recorder.Ended())
	}
	return list[0]
}

// attributesOf are those of a span or a link, as texts and numbers.
func attributesOf(list []attribute.KeyValue) map[string]any {
	m := make(map[string]any)
	for _, x := range list {
		m[string(x.Key)] = x.Value.AsInterface()
	}
	return m
}

// linksTo checks that x has one link, to the span of sender.
func (s *stage) linksTo(x sdktrace.ReadOnlySpan, sender trace.SpanContext) {
	s.Helper()
	if l := x.Links(); len(l) != 1 || l[0].SpanContext.TraceID() != sender.TraceID() || l[0].SpanContext.SpanID() != sender.SpanID() {
		s.Errorf("%s links to %+v, not to %v", x.Name(), l, sender)
	}
}

// metrics are all that were recorded, by name.
func (s *stage) metrics() map[string]metricdata.Metrics {
	s.Helper()
	var all metricdata.ResourceMetrics
	s.check(s.reader.Collect(s.Context(), &all))
	m := make(map[string]metricdata.Metrics)
	for _, scope := range all.ScopeMetrics {
		for _, x := range scope.Metrics {
			m[x.Name] = x
		}
	}
	return m
}

// counts are the values of a counter by error.type.
func counts(m metricdata.Metrics) map[string]int64 {
	n := make(map[string]int64)
	sum, _ := m.Data.(metricdata.Sum[int64])
	for _, p := range sum.DataPoints {
		why, _ := p.Attributes.Value("error.type")
		n[why.AsString()] += p.Value
	}
	return n
}

// times are the points of a histogram by error.type. Of several with one type the last is there, with the count of all.
func times(m metricdata.Metrics) map[string]metricdata.HistogramDataPoint[float64] {
	points := make(map[string]metricdata.HistogramDataPoint[float64])
	h, _ := m.Data.(metricdata.Histogram[float64])
	for _, p := range h.DataPoints {
		why, _ := p.Attributes.Value("error.type")
		p.Count += points[why.AsString()].Count
		points[why.AsString()] = p
	}
	return points
}

func (s *stage) telemetry() *telemetry {
	return newTelemetry(append([]Option{WithPropagator(propagation.TraceContext{})}, s.options...))
}
