package bench

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/leasemq/leasemq/client"
)

const (
	heldQueues  = 128       // keeps a million leases below the default limit of 10,000 per queue
	heldShare   = 4000      // leases per session; the default limit is 4,096
	heldClients = 4         // connections that the sessions share
	heldFor     = time.Hour // the length of each lease
)

// hold creates a separate topic and group, whose sessions hold the given number of leases until release is called.
func (run *Run) hold(ctx context.Context, leases int) (release func(), err error) {
	topic, group := run.Topic+"-held", run.Group+"-holders"
	// Send a tenth more, so that no session has to search for the last messages.
	fill := SendOptions{Target: run.Target, Topic: topic, Queues: heldQueues, Size: 100, Batch: fillBatch, Producers: heldClients, Messages: uint64(leases + leases/10)}
	if _, err := Send(ctx, fill); err != nil {
		return nil, err
	}
	clients, err := run.dialAll(ctx, "leasemq bench, holding", heldClients)
	if err != nil {
		return nil, err
	}
	release = func() {
		cleanUpGroup(ctx, clients[0], group, nil)
		closeAll(clients)
	}
	if err := clients[0].CreateGroup(ctx, group, client.GroupRules{MaxInvisibleMs: uint32(heldFor.Milliseconds())}); err != nil {
		return release, fmt.Errorf("bench: group %s: %w", group, err)
	}
	if err := leaseAll(ctx, clients, (leases+heldShare-1)/heldShare, leases, heldGroup{group, topic, heldFor}); err != nil {
		return release, err
	}
	metrics, err := fetchMetrics(ctx, clients[0])
	run.Count("leases_held", metrics["leases"])
	return release, err
}

// heldGroup names the group, the topic and the lease length for leaseAll.
type heldGroup struct {
	group, topic string
	invisible    time.Duration
}

// leaseAll opens the given number of sessions, which together pop the given number of messages and keep them leased.
func leaseAll(ctx context.Context, clients []*client.Client, sessions, leases int, g heldGroup) error {
	var working sync.WaitGroup
	var first firstError
	for i, c := range clients {
		working.Go(func() {
			for n := i; n < sessions; n += len(clients) {
				share := leases*(n+1)/sessions - leases*n/sessions
				if err := g.take(ctx, c, share); err != nil {
					first.set(err)
					return
				}
			}
		})
	}
	working.Wait()
	return errors.Join(first.get(), ctx.Err())
}

// take opens a session and leases share messages with it.
func (g *heldGroup) take(ctx context.Context, c *client.Client, share int) error {
	s, err := c.Register(ctx, g.group, client.RegisterOptions{})
	if err != nil {
		return err
	}
	for share > 0 {
		batch, err := s.Pop(ctx, client.PopOptions{Topic: g.topic, Max: min(share, keepPop), Invisible: g.invisible, Await: 10 * time.Second})
		if err != nil {
			return fmt.Errorf("bench: pop: %w", err)
		}
		if len(batch.Deliveries) == 0 {
			return fmt.Errorf("bench: a session still wants %d messages, and gets none", share)
		}
		share -= len(batch.Deliveries)
		batch.Release()
	}
	return nil
}
