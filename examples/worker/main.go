// Command worker handles the jobs of the topic "orders" until it gets SIGINT or SIGTERM. It needs a running broker.
// examples/producer sends it a job.
package main

import (
	"cmp"
	"context"
	"log"
	"os"
	"os/signal"
	"syscall"

	"github.com/leasemq/leasemq/client"
)

func main() {
	signal.Ignore(syscall.SIGPIPE) // survive a closed log pipe
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	defer stop()
	c, err := client.Dial(ctx, cmp.Or(os.Getenv("LEASEMQ_ADDR"), "127.0.0.1:7650"), client.Options{})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	err = c.Work(ctx, "billing", "orders", func(ctx context.Context, d *client.Delivery) error {
		order, err := d.Body()
		if err != nil {
			return err // an error retries the job
		}
		log.Printf("attempt %d: %s", d.Attempt, order)
		return nil // nil acks the job
	}, client.Handlers(8))
	if err != nil {
		log.Fatal(err)
	}
}
