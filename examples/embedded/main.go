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
	"log/slog"
	"net"
	"os/signal"
	"syscall"
	"time"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/netserver"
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

// run stops its parts in the reverse order of their start, so that the worker's last acks reach the disk.
func run(ctx context.Context, dir string, orders []string, handle client.Handler) (err error) {
	engine, err := broker.Open(broker.Options{Dir: dir, Watermark: broker.AutoWatermark, Logger: slog.Default()})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, engine.Err(), engine.Close()) }()

	// To let other processes connect too, such as "leasemq top", call netserver.Listen with Listen: "127.0.0.1:7650".
	server, err := netserver.Start(netserver.Options{
		NewHandler: func(wake func()) netserver.Handler { return engine.NewLoop(wake) },
	})
	if err != nil {
		return err
	}
	defer func() {
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		defer cancel()
		err = errors.Join(err, server.Shutdown(ctx))
	}()

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		select {
		case <-engine.Failed(): // for example after a disk error; only a restart recovers from it
			cancel()
		case <-ctx.Done():
		}
	}()

	c, err := client.Dial(ctx, "embedded", client.Options{
		Dialer: func(_ context.Context, name string) (net.Conn, error) { return server.Connect(name) },
	})
	if err != nil {
		return err
	}
	defer c.Close()

	producer := c.Producer(client.ProducerOptions{Create: true})
	for _, order := range orders {
		if _, err := producer.Send(ctx, &client.Message{Topic: "orders", Body: []byte(order)}); err != nil {
			return err
		}
	}
	return c.Work(ctx, "billing", "orders", handle)
}
