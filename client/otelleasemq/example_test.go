package otelleasemq_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"os"

	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/propagation"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/broker/embedded"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/otelleasemq"
)

// startBroker starts a broker for an example. Yours is started with "leasemq broker --data DIR" and listens at
// 127.0.0.1:7650.
func startBroker() (addr string, stop func()) {
	dir, err := os.MkdirTemp("", "leasemq-example-")
	if err != nil {
		log.Fatal(err)
	}
	b, err := embedded.Start(context.Background(), embedded.Options{
		Broker: broker.Options{Dir: dir, SegmentBytes: 4 << 20, Logger: slog.New(slog.DiscardHandler)},
		Listen: "127.0.0.1:0",
	})
	if err != nil {
		log.Fatal(err)
	}
	return b.Addr(), func() {
		if err := errors.Join(b.Close(), os.RemoveAll(dir)); err != nil {
			log.Fatal(err)
		}
	}
}

// A service sets the providers and the propagator of OpenTelemetry once. Then a producer and a handler take one line
// each.
func Example() {
	addr, stop := startBroker() // "127.0.0.1:7650"
	defer stop()
	spans := tracetest.NewSpanRecorder() // in a service: sdktrace.WithBatcher(exporter)
	otel.SetTracerProvider(sdktrace.NewTracerProvider(sdktrace.WithSpanProcessor(spans)))
	otel.SetTextMapPropagator(propagation.NewCompositeTextMapPropagator(propagation.TraceContext{}, propagation.Baggage{}))

	ctx, cancel := context.WithCancel(context.Background()) // in a service: signal.NotifyContext
	defer cancel()
	c, err := client.Dial(ctx, addr, client.Options{})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	p := otelleasemq.WrapProducer(c.Producer(client.ProducerOptions{Create: true}))
	if _, err := p.Send(ctx, &client.Message{Topic: "orders", Body: []byte("two coffees")}); err != nil {
		log.Fatal(err)
	}
	err = c.Work(ctx, "billing", "orders", otelleasemq.WrapHandler(func(ctx context.Context, d *client.Delivery) error {
		cancel() // one is enough for an example
		return nil
	}))
	if err != nil {
		log.Fatal(err)
	}

	ended := spans.Ended()
	send, process := ended[0], ended[1]
	fmt.Println(send.Name())
	fmt.Println(process.Name(), "links to it:", process.Links()[0].SpanContext.SpanID() == send.SpanContext().SpanID())
	// Output:
	// send orders
	// process orders links to it: true
}
