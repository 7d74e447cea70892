package rig

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/leasemq/leasemq/client"
)

// heldPop is the most messages that one pop of LeaseAll asks for.
const heldPop = 256

// HeldGroup names the group, the topic and the lease length for LeaseAll.
type HeldGroup struct {
	Group, Topic string
	Invisible    time.Duration
}

// LeaseAll opens the given number of sessions, which together pop the given number of messages and keep them leased.
func LeaseAll(ctx context.Context, clients []*client.Client, sessions, leases int, g HeldGroup) error {
	var working sync.WaitGroup
	var first FirstError
	for i, c := range clients {
		working.Go(func() {
			for n := i; n < sessions; n += len(clients) {
				share := leases*(n+1)/sessions - leases*n/sessions
				if err := g.take(ctx, c, share); err != nil {
					first.Set(err)
					return
				}
			}
		})
	}
	working.Wait()
	return errors.Join(first.Get(), ctx.Err())
}

// take opens a session and leases share messages with it.
func (g *HeldGroup) take(ctx context.Context, c *client.Client, share int) error {
	s, err := c.Register(ctx, g.Group, client.RegisterOptions{})
	if err != nil {
		return err
	}
	for share > 0 {
		batch, err := s.Pop(ctx, client.PopOptions{Topic: g.Topic, Max: min(share, heldPop), Invisible: g.Invisible, Await: 10 * time.Second})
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
