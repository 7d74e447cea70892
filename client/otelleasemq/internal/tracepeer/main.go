// Command tracepeer is the Go side of python/tests/test_otel.py. It handles one message of the topic "go" by sending
// one to the topic "end", and then prints its spans as JSON.
package main

import (
	"context"
	"encoding/json"
	"log"
	"os"

	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/propagation"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/otelleasemq"
)

func main() {
	if err := run(); err != nil {
		log.Fatal(err)
	}
}

func run() error {
	exporter := tracetest.NewInMemoryExporter()
	otel.SetTracerProvider(sdktrace.NewTracerProvider(sdktrace.WithSyncer(exporter)))
	otel.SetTextMapPropagator(propagation.TraceContext{})

	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	c, err := client.Dial(ctx, os.Getenv("LEASEMQ_ADDR"), client.Options{})
	if err != nil {
		return err
	}
	defer c.Close()
	producer := otelleasemq.WrapProducer(c.Producer(client.ProducerOptions{Create: true}))
	handle := func(ctx context.Context, _ *client.Delivery) error {
		defer stop()
		_, err := producer.Send(ctx, &client.Message{Topic: "end", Tag: "forward"})
		return err
	}
	consumer := c.Consumer("go", "go", client.ConsumerOptions{Create: true})
	if err := consumer.Run(ctx, otelleasemq.WrapHandler(handle, otelleasemq.WithSenderAsParent())); err != nil {
		return err
	}
	return json.NewEncoder(os.Stdout).Encode(exporter.GetSpans())
}
