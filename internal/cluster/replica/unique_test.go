package replica

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/leasemq/leasemq/client"
)

// uniqueLoad sends the same few unique keys again and again, and checks each result against what the worker has seen.
type uniqueLoad struct {
	c     *cluster
	until client.UniqueUntil

	mu      sync.Mutex
	handled map[client.MessageID]bool      // a handler has succeeded
	freed   map[client.MessageID]time.Time // when the worker first knew that the job's key is free
}

const uniqueTopic = "unique"

func (c *cluster) startUniqueLoad() (stop func()) {
	u := &uniqueLoad{
		c: c, until: []client.UniqueUntil{client.UniqueUntilStarted, client.UniqueUntilEnded}[c.rnd.intN(2)],
		handled: map[client.MessageID]bool{}, freed: map[client.MessageID]time.Time{},
	}
	sender, worker := c.dial(c.connect), c.dial(c.connect)
	ctx, cancel := context.WithCancel(c.t.Context())
	var running sync.WaitGroup
	stop = func() { cancel(); running.Wait() }
	c.t.Cleanup(stop)
	must(c.t, sender.CreateTopicWith(ctx, uniqueTopic, client.TopicOptions{Queues: 2, UniqueUntil: u.until}))
	must(c.t, sender.CreateGroupWith(ctx, uniqueTopic, client.GroupOptions{
		BackOff: client.BackOffNone, MaxFailures: 200, MaxExpiries: 200, MaxSessionLosses: 200,
		Heartbeat: time.Second, SessionTimeout: 6 * time.Second,
	}))
	c.subscribe(sender, uniqueTopic, uniqueTopic)
	running.Go(func() { u.produce(ctx, sender.Producer(client.ProducerOptions{})) })
	running.Go(func() { u.work(ctx, worker) })
	return stop
}

func (u *uniqueLoad) produce(ctx context.Context, p *client.Producer) {
	rnd, newest := u.c.rnd, map[string]client.MessageID{}
	for ; ctx.Err() == nil; time.Sleep(rnd.upTo(400 * time.Millisecond)) {
		m := &client.Message{Topic: uniqueTopic, UniqueKey: fmt.Sprint(rnd.intN(2)), Tag: []string{"", "a"}[rnd.intN(2)]}
		if rnd.intN(3) == 0 {
			m.Delay = rnd.upTo(time.Second).Truncate(time.Millisecond)
		}
		began := time.Now()
		res, err := p.Send(ctx, m)
		if err != nil {
			if ctx.Err() == nil {
				u.c.t.Errorf("a producer that retries has failed: %v", err)
			}
			return
		}
		u.check(m.UniqueKey, newest[m.UniqueKey], &res, began)
		newest[m.UniqueKey] = res.ID
	}
}

// check compares the result of a send with what is known of the key's jobs. A duplicate may name another job than before,
// because an earlier try of a dropped send can arrive late and be stored.
func (u *uniqueLoad) check(key string, before client.MessageID, res *client.SendResult, began time.Time) {
	u.mu.Lock()
	defer u.mu.Unlock()
	freedAt, freed := u.freed[res.ID]
	switch {
	case !res.Duplicate && res.ID == before:
		u.c.t.Errorf("a send with key %s was dropped for job %v, but is not reported as a duplicate", key, before)
	case res.Duplicate && freed && freedAt.Before(began):
		u.c.t.Errorf("key %s is still taken although job %v has %s", key, res.ID, u.until)
	case !res.Duplicate && u.until == client.UniqueUntilEnded && before != (client.MessageID{}) && !u.handled[before]:
		u.c.t.Errorf("key %s is free although job %v is open", key, before)
	}
}

func (u *uniqueLoad) noteFreed(id client.MessageID) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if _, ok := u.freed[id]; !ok {
		u.freed[id] = time.Now()
	}
}

func (u *uniqueLoad) work(ctx context.Context, cl *client.Client) {
	rnd := u.c.rnd
	err := cl.Consumer(uniqueTopic, uniqueTopic, client.ConsumerOptions{
		Workers: 2, Invisible: 8 * time.Second, OnOutage: client.StopInOutage, CloseGrace: 4 * time.Second,
		OnSettled: func(d *client.Delivery, err error) {
			if outcome, _ := d.Outcome(); err == nil && outcome == client.OutcomeAcked {
				u.noteFreed(d.ID)
			}
		},
	}).Run(ctx, func(_ context.Context, d *client.Delivery) error {
		if u.until == client.UniqueUntilStarted {
			u.noteFreed(d.ID)
		}
		time.Sleep(rnd.upTo(600 * time.Millisecond))
		if rnd.intN(5) == 0 {
			return errors.New("the attempt fails")
		}
		u.mu.Lock()
		defer u.mu.Unlock()
		u.handled[d.ID] = true
		return nil
	})
	if ctx.Err() == nil {
		u.c.t.Errorf("the worker of the unique jobs has ended: %v", err)
	}
}
