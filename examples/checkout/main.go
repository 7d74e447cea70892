// Command checkout runs a job with steps. It reserves stock and books a courier in parallel, waits for an approval if the order
// is large, charges the card in a child job, and ships. If anything before the shipment fails, it undoes the reservations.
//
// Start "leasemq broker" and this program. Then send an order, and approve it with the id that the first command prints:
//
//	leasemq send --topic tasks --tag shop.checkout '{"item": "piano", "cents": 500000, "card": "4242"}'
//	leasemq message signal ID approved '{"by": "ann"}'
//
// The card "0000" is declined. Stop and start the program at any time; each job resumes where it stopped.
package main

import (
	"context"
	"flag"
	"log"
	"os"
	"os/signal"

	"github.com/leasemq/leasemq/client"
)

func main() {
	addr := flag.String("addr", "127.0.0.1:7650", "address of the broker")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	c, err := client.Dial(ctx, *addr, client.Options{})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	s := shop{provider: func(_ context.Context, key, request string) error {
		log.Printf("%s (idempotency key %s)", request, key)
		return nil
	}}
	if err := s.mux().Work(ctx, c); err != nil {
		log.Fatal(err)
	}
}
