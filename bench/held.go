package bench

import (
	"context"
	"fmt"
	"time"

	"github.com/leasemq/leasemq/internal/bench/rig"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/protocol"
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
	fill := SendOptions{Target: run.Target, Topic: topic, Queues: heldQueues, Size: 100, Batch: rig.FillBatch, Producers: heldClients, Messages: uint64(leases + leases/10)}
	if _, err := Send(ctx, fill); err != nil {
		return nil, err
	}
	clients, err := run.dialAll(ctx, "leasemq bench, holding", heldClients)
	if err != nil {
		return nil, err
	}
	release = func() {
		cleanUpGroup(ctx, clients[0], group, nil)
		rig.CloseAll(clients)
	}
	if err := plumbing.CreateGroup(ctx, clients[0], group, protocol.GroupRules{MaxInvisibleMs: uint32(heldFor.Milliseconds())}); err != nil {
		return release, fmt.Errorf("bench: group %s: %w", group, err)
	}
	if err := rig.LeaseAll(ctx, clients, (leases+heldShare-1)/heldShare, leases, rig.HeldGroup{Group: group, Topic: topic, Invisible: heldFor}); err != nil {
		return release, err
	}
	metrics, err := rig.FetchMetrics(ctx, clients[0])
	run.Count("leases_held", metrics["leases"])
	return release, err
}
