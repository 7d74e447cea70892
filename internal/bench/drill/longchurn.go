package drill

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/bench/relay"
	"github.com/leasemq/leasemq/internal/bench/rig"
	"github.com/leasemq/leasemq/protocol"
)

const (
	longVisitEvery = 500 * time.Millisecond // the mean time between two visits
	longVisitTakes = 16                     // messages that a short-lived consumer pops
)

// comeAndDie runs one short-lived consumer after another. Each joins the workers' group and acks some messages. It then
// either shuts down gracefully, or loses its connection while it holds leases.
func (l *long) comeAndDie(ctx context.Context, random *rand.Rand) {
	for rig.Sleep(l.sending, time.Duration(random.Int64N(int64(2*longVisitEvery)))) == nil {
		if err := l.comeOnce(ctx, random); err != nil && ctx.Err() == nil {
			l.fail(fmt.Errorf("bench: a consumer that comes and goes: %w", err))
			return
		}
	}
}

func (l *long) comeOnce(ctx context.Context, random *rand.Rand) error {
	line, err := relay.Open(l.brokerAddr)
	if err != nil {
		return err
	}
	defer line.Close()
	o := rig.Quiet("leasemq crash long, for a short time")
	o.DialFor = rig.StartPatience
	c, err := client.Dial(ctx, line.Addr(), o)
	if err != nil {
		return err
	}
	defer c.Close()
	register := client.RegisterOptions{}
	if random.IntN(2) == 0 {
		register.CloseGrace = time.Second // otherwise only the timeout ends the session
	}
	s, err := c.Register(ctx, workGroup, register)
	if err != nil {
		return err
	}
	h := &holder{r: l.rounds, book: &l.workers, random: random, session: s, number: l.workers.leases.NewSession(), lease: workLease}
	taken := h.pop(ctx, longVisitTakes)
	for i := range taken {
		l.arrived(&taken[i])
	}
	h.ack(ctx, taken[:len(taken)/2])
	if random.IntN(2) == 0 {
		h.leave(ctx)
		return nil
	}
	l.workers.leases.Leaving(h.number, l.now())
	line.Close()
	l.died.Add(1)
	return nil
}

// makeAndDelete repeatedly creates a topic and a group, uses them, and deletes them while they still have messages.
func (l *long) makeAndDelete(ctx context.Context, random *rand.Rand) {
	c, err := rig.DialAll(ctx, l.brokerAddr, rig.Quiet("leasemq crash long"), 1)
	if err != nil {
		l.fail(err)
		return
	}
	defer c[0].Close()
	for n := 0; rig.Sleep(l.sending, time.Duration(random.Int64N(int64(2*longVisitEvery)))) == nil; n++ {
		if err := l.makeOnce(ctx, c[0], fmt.Sprintf("visit-%d", n), random); err != nil && ctx.Err() == nil {
			l.fail(fmt.Errorf("bench: a topic and a group for a short time: %w", err))
			return
		}
		l.visits.Add(1)
	}
}

// makeOnce creates, uses and deletes a topic and a group of the same name.
func (l *long) makeOnce(ctx context.Context, c *client.Client, name string, random *rand.Rand) error {
	if err := untilDone(func() error { return c.CreateTopicWith(ctx, name, client.TopicOptions{Queues: 1 + random.IntN(4)}) }, protocol.TopicExists); err != nil {
		return err
	}
	if err := untilDone(func() error { return c.CreateGroupWith(ctx, name, client.GroupOptions{}) }, protocol.GroupExists); err != nil {
		return err
	}
	messages := make([]*client.Message, longBatch)
	for i := range messages {
		m := &client.Message{Body: []byte(name)}
		switch random.IntN(4) {
		case 0:
			// Most of these are still delayed when the topic is deleted.
			m.Delay = time.Duration(1+random.IntN(60_000)) * time.Millisecond
		case 1:
			m.UniqueKey = fmt.Sprint(i)
		}
		messages[i] = m
	}
	results, _ := c.Producer(client.ProducerOptions{}).SendBatch(ctx, name, messages)
	l.producers.Add(1)
	for i := range results {
		if err := results[i].Err; err != nil && !errors.Is(err, client.ErrOutcomeUnknown) {
			return err
		}
	}
	s, err := c.Register(ctx, name, client.RegisterOptions{})
	if err != nil {
		return err
	}
	// Also pop from the shared topic, so that the group is deleted with open messages there. Start at its end, because
	// older messages that retention deletes would count as dropped.
	for _, pop := range []client.PopOptions{{Topic: name}, {Topic: roundsTopic, Start: client.StartLatest}} {
		pop.Max, pop.Await = longVisitTakes, popAwait
		batch, err := s.Pop(ctx, pop)
		if err != nil {
			return err
		}
		s.Ack(ctx, batch.Deliveries[:len(batch.Deliveries)/2]...)
		for _, d := range batch.Deliveries[len(batch.Deliveries)/2:] {
			if random.IntN(2) == 0 {
				s.Fail(ctx, d, "")
			}
		}
	}
	if err := s.Close(ctx); err != nil {
		return err
	}
	if random.IntN(4) == 0 {
		if err := untilDone(func() error { return admin.PurgeTopic(ctx, c, name) }, 0); err != nil {
			return err
		}
	}
	deletes := []func() error{
		func() error {
			return untilDone(func() error { return admin.DeleteTopic(ctx, c, name) }, protocol.TopicNotFound)
		},
		func() error {
			return untilDone(func() error { return admin.DeleteGroup(ctx, c, name) }, protocol.GroupNotFound)
		},
	}
	first := random.IntN(2)
	return errors.Join(deletes[first](), deletes[1-first]())
}

// untilDone repeats a change while its outcome is unknown. already is the status that means that an earlier try
// succeeded.
func untilDone(change func() error, already protocol.Status) error {
	for {
		err := change()
		var refusal *client.StatusError
		switch {
		case errors.As(err, &refusal) && protocol.Status(refusal.Status) == already:
			return nil
		case !errors.Is(err, client.ErrOutcomeUnknown):
			return err
		}
	}
}
