package bench

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/bench/rig"
)

const (
	shortLease = time.Second
	// expiryWait is the back-off between the end of a lease and the redelivery.
	expiryWait = time.Second
	// shortMessages is the number of messages that are leased repeatedly, at staggered times.
	shortMessages = 100
)

// shortLeases is a load that pops messages under one-second leases and lets them expire.
type shortLeases struct {
	client  *client.Client
	name    string // the name of both its topic and its group
	session *client.Session
	sampled chan struct{} // closed when run has recorded a sample or has ended
}

func newShortLeases(ctx context.Context, c *client.Client, name string) (*shortLeases, error) {
	if err := rig.NeedTopic(ctx, c, name, 1); err != nil {
		return nil, err
	}
	s, err := c.Register(ctx, name, client.RegisterOptions{Create: true})
	if err != nil {
		return nil, fmt.Errorf("bench: group %s: %w", name, err)
	}
	return &shortLeases{c, name, s, make(chan struct{})}, nil
}

func (l *shortLeases) close(ctx context.Context) {
	cleanUpGroup(ctx, l.client, l.name, []*client.Session{l.session})
	admin.DeleteTopic(context.WithoutCancel(ctx), l.client, l.name)
}

// run lets leases expire until ctx ends, and records how late each redelivery is.
func (l *shortLeases) run(ctx context.Context, lane *Lane) error {
	noteSampled := sync.OnceFunc(func() { close(l.sampled) })
	defer noteSampled()
	record := lane.Recorder()
	came := make(map[client.MessageID]time.Time, shortMessages)
	p := l.client.Producer(client.ProducerOptions{})
	for ctx.Err() == nil {
		if len(came) < shortMessages {
			if _, err := p.Send(ctx, &client.Message{Topic: l.name, Body: []byte("short")}); err != nil {
				return unlessOver(ctx, fmt.Errorf("bench: send: %w", err))
			}
			if rig.Sleep(ctx, (shortLease+expiryWait)/shortMessages) != nil {
				return nil
			}
		}
		batch, err := l.session.Pop(ctx, client.PopOptions{Topic: l.name, Invisible: shortLease, Await: 10 * time.Second})
		if err != nil {
			return unlessOver(ctx, fmt.Errorf("bench: pop of a short lease: %w", err))
		}
		now := time.Now()
		for _, m := range batch.Deliveries {
			if before, again := came[m.ID]; again {
				due := before.Add(shortLease + expiryWait)
				record.Record(due, max(now.Sub(due), time.Microsecond), 1)
				lane.End(now)
				noteSampled()
			}
			came[m.ID] = now
		}
		batch.Release()
	}
	return nil
}

// awaitSample waits up to patience until run has recorded a sample or has ended.
func (l *shortLeases) awaitSample(patience time.Duration) {
	select {
	case <-l.sampled:
	case <-time.After(patience):
	}
}

// unlessOver returns err, or nil if ctx has ended.
func unlessOver(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return nil
	}
	return err
}
