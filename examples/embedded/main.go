// Command embedded runs a broker, a sender and a worker in one process, without a port. It sends each argument as a job,
// and works until Ctrl-C. Jobs that are unfinished then stay in the data directory, and run after the next start.
//
//	go run ./examples/embedded --data /tmp/embedded "two coffees" tea
package main

import (
	"context"
	"errors"
	"flag"
	"log"
	"os/signal"
	"syscall"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/broker/embedded"
	"github.com/leasemq/leasemq/client"
)

func main() {
	dir := flag.String("data", "data", "the broker's data directory")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, *dir, flag.Args(), printOrder); err != nil {
		log.Fatal(err)
	}
}

func printOrder(_ context.Context, d *client.Delivery) error {
	order, err := d.Body()
	if err != nil {
		return err
	}
	log.Printf("attempt %d: %q", d.Attempt, order)
	return nil
}

func run(ctx context.Context, dir string, orders []string, handle client.Handler) (err error) {
	// To let other processes connect too, such as "leasemq top", add Listen: "127.0.0.1:7650".
	b, err := embedded.Start(ctx, embedded.Options{Broker: broker.Options{Dir: dir}})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, b.Close()) }()

	c := b.Client()
	producer := c.Producer(client.ProducerOptions{Create: true})
	for _, order := range orders {
		if _, err := producer.Send(ctx, &client.Message{Topic: "orders", Body: []byte(order)}); err != nil {
			return err
		}
	}
	return c.Work(ctx, "billing", "orders", handle)
}
