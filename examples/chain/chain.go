package main

import (
	"context"

	"github.com/leasemq/leasemq/client"
)

// sendNext sends the job that follows d. Call it at the end of a handler, and return its error.
//
// If the worker dies between this send and its ack, d runs again. The second send has the same unique key, so the broker
// drops it. For this, the topic must keep the default --unique-until window, and its --unique-for must outlast all
// retries of d. A handler that sends several jobs to one topic gives each its own step.
func sendNext(ctx context.Context, p *client.Producer, d *client.Delivery, step string, next client.Message) error {
	next.UniqueKey = d.ID.String() + "/" + step
	_, err := p.Send(ctx, &next)
	return err
}
