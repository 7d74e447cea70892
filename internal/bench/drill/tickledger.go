package drill

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/bench/rig"
)

// TickVerdict is what became of the ticks of a schedule of one second during FailOver.
type TickVerdict struct {
	Ticks   int `json:"ticks"`   // from the first one up to the last one that was sent
	Missed  int `json:"missed"`  // had no message, as the downtime rule allows
	Twice   int `json:"twice"`   // had more than one message
	Lost    int `json:"lost"`    // had no message, although the broker does not count them as missed
	Stalled int `json:"stalled"` // had no message, although the cluster had a leader
}

const (
	ticksTopic = "ticks"
	// tickSlack is how long a tick may take to be committed.
	tickSlack = 500 * time.Millisecond
)

// tickLedger runs the schedule and records the messages of each tick.
type tickLedger struct {
	admin   *client.Client
	first   time.Time
	outages [][2]time.Time // from each failure until the next leader answered
	stop    context.CancelFunc
	working sync.WaitGroup

	mu       sync.Mutex
	messages map[client.MessageID]time.Time // the tick of each
}

func (l *tickLedger) put(ctx context.Context, s client.Schedule) (client.PutScheduleResult, error) {
	s.Name, s.Message.Topic = ticksTopic, ticksTopic
	return l.admin.PutSchedule(ctx, s, client.PutScheduleOptions{})
}

func (l *tickLedger) start(ctx context.Context, r *rounds, admin *client.Client) error {
	l.admin, l.messages = admin, map[client.MessageID]time.Time{}
	err := errors.Join(admin.CreateTopicWith(ctx, ticksTopic, client.TopicOptions{Queues: 2}), admin.CreateGroupWith(ctx, ticksTopic, client.GroupOptions{}))
	_, bound := admin.Subscribe(ctx, ticksTopic, ticksTopic, client.SubscribeOptions{})
	put, created := l.put(ctx, client.Schedule{Every: time.Second})
	if err = errors.Join(err, bound, created); err != nil {
		return fmt.Errorf("bench: creating the schedule: %w", err)
	}
	l.first = put.Next
	ctx, l.stop = context.WithCancel(ctx)
	l.working.Go(func() {
		consumer := admin.Consumer(ticksTopic, ticksTopic, client.ConsumerOptions{})
		err := consumer.Run(ctx, func(_ context.Context, d *client.Delivery) error {
			l.mu.Lock()
			defer l.mu.Unlock()
			l.messages[d.ID] = d.Tick()
			return nil
		})
		if ctx.Err() == nil {
			r.fail(fmt.Errorf("bench: the worker of the schedule has ended: %w", err))
		}
	})
	return nil
}

// finish ends the ticks, waits for their messages, and judges them.
func (l *tickLedger) finish(ctx context.Context) (TickVerdict, error) {
	defer l.stop()
	ctx, cancel := context.WithTimeout(ctx, rig.StartPatience)
	defer cancel()
	// Unlike a deletion, new times keep the schedule's counts.
	_, err := l.put(ctx, client.Schedule{Cron: "0 0 29 2 *"})
	for errors.Is(err, client.ErrOutcomeUnknown) && ctx.Err() == nil {
		_, err = l.put(ctx, client.Schedule{Cron: "0 0 29 2 *"})
	}
	list, listed := l.admin.Schedules(ctx, ticksTopic)
	if err = errors.Join(err, listed); err != nil || len(list) != 1 {
		return TickVerdict{}, errors.Join(errors.New("bench: cannot read the counts of the schedule"), err)
	}
	for {
		rows, err := l.admin.Backlog(ctx, client.BacklogFilter{Group: ticksTopic})
		if err != nil {
			return TickVerdict{}, fmt.Errorf("bench: waiting for the messages of the schedule: %w", err)
		}
		if len(rows) == 1 && rows[0].Open == 0 {
			return l.judge(&list[0]), nil
		}
		time.Sleep(20 * time.Millisecond)
	}
}

func (l *tickLedger) judge(s *client.ScheduleInfo) (v TickVerdict) {
	l.mu.Lock()
	defer l.mu.Unlock()
	messages := map[time.Time]int{}
	for _, tick := range l.messages {
		if messages[tick]++; messages[tick] == 2 {
			v.Twice++
		}
	}
	for tick := l.first; !tick.After(s.Last); tick = tick.Add(time.Second) {
		if v.Ticks++; messages[tick] > 0 {
			continue
		}
		v.Missed++
		// The rule skips a tick only if no leader could send it until the next one was due.
		if !slices.ContainsFunc(l.outages, func(o [2]time.Time) bool {
			return tick.After(o[0].Add(-tickSlack)) && tick.Add(time.Second).Before(o[1].Add(tickSlack))
		}) {
			v.Stalled++
		}
	}
	v.Lost = max(v.Missed-int(s.Missed), 0)
	v.Missed -= v.Lost
	return v
}
