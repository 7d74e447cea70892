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
	"time"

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
	worker := c.Consumer("billing", "orders", client.ConsumerOptions{
		Workers: 8, Create: true, Profile: "jobs", // give up after 25 failures
		CloseGrace: 700 * time.Millisecond, // hand over within a second of a crash
	})
	err = worker.Run(ctx, func(ctx context.Context, d *client.Delivery) error {
		order, err := d.Body()
		if err != nil {
			return err // an error retries the job
		}
		log.Printf("attempt %d: %s", d.Attempt, order)
		return nil // nil acks the job
	})
	if err != nil {
		log.Fatal(err)
	}
}
