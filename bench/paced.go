package bench

import (
	"context"
	"encoding/binary"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/bench/internal/rig"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
)

// pacedBytes is the minimum size of a body, which holds the start of its latency.
const pacedBytes = 8

// paced is a background load that sends and consumes messages on a separate topic at the run's rate, until it is
// closed. It records the time from each message's send to its pop in the current recorder.
type paced struct {
	record atomic.Pointer[Recorder]
	first  rig.FirstError

	topic, group string
	clients      []*client.Client
	session      *client.Session
	stop         context.CancelFunc
	working      sync.WaitGroup
}

func (run *Run) newPaced(ctx context.Context, name string) (p *paced, err error) {
	p = &paced{topic: name, group: name}
	if p.clients, err = run.dialAll(ctx, "leasemq bench, beside", 2); err != nil {
		return nil, err
	}
	sessions, err := run.subscribe(ctx, p.clients[1:], []string{name}, name, run.Queues)
	if err != nil {
		rig.CloseAll(p.clients)
		return nil, err
	}
	p.session = sessions[0]
	ctx, p.stop = context.WithCancel(ctx)
	p.record.Store(newLane("", run.Size).Recorder()) // discard measurements until a phase begins
	began := time.Now()
	p.working.Go(func() { p.send(ctx, run, began) })
	p.working.Go(func() {
		if err := p.take(ctx, began); ctx.Err() == nil {
			p.first.Set(err)
		}
	})
	return p, nil
}

// close stops the load, and deletes its group and its topic.
func (p *paced) close(ctx context.Context) {
	p.stop()
	p.working.Wait()
	cleanUpGroup(ctx, p.clients[0], p.group, []*client.Session{p.session})
	admin.DeleteTopic(context.WithoutCancel(ctx), p.clients[0], p.topic)
	rig.CloseAll(p.clients)
}

func (p *paced) send(ctx context.Context, run *Run, began time.Time) {
	producer, pace := p.clients[0].Producer(run.producerOptions()), newPacer(began, time.Time{}, run.Rate, 0)
	body := run.body(run.Size, 5)
	timer := rig.SendTimer{Sleep: sleepAtLeastOneTick}
	for {
		due, _ := pace.next(time.Now(), 1)
		start, err := timer.Wait(ctx, due)
		if err != nil {
			return
		}
		binary.LittleEndian.PutUint64(body, uint64(start.Sub(began)))
		err = producer.SendAsync(ctx, &client.Message{Topic: p.topic, Body: body}, func(_ client.SendResult, err error) {
			if err != nil && ctx.Err() == nil {
				p.first.Set(fmt.Errorf("bench: send: %w", err))
			}
		})
		if err != nil {
			return
		}
	}
}

func (p *paced) take(ctx context.Context, began time.Time) error {
	options := client.PopOptions{Topic: p.topic, Max: 64, Await: time.Second}
	return takeEach(ctx, p.session, options, func(d *client.Delivery, now time.Time) error {
		body, err := d.Body()
		if err != nil || len(body) < pacedBytes {
			return fmt.Errorf("bench: a body of %d bytes: %w", len(body), err)
		}
		start := began.Add(time.Duration(binary.LittleEndian.Uint64(body)))
		p.record.Load().Record(start, now.Sub(start), 1)
		return nil
	})
}
