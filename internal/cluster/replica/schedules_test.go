package replica

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/leasemq/client"
)

// tickLoad has a schedule of one second, and a worker that records which message each tick has sent.
type tickLoad struct {
	c        *cluster
	admin    *client.Client
	schedule client.Schedule
	first    time.Time // the first tick
	stop     func()

	mu      sync.Mutex
	ticks   map[uint64]time.Time // by offset
	handled map[uint64]bool      // by offset: a handler has succeeded
}

const tickTopic = "ticks"

func (c *cluster) startTickLoad(skipIfOpen bool) *tickLoad {
	l := &tickLoad{c: c, admin: c.dial(c.connect), ticks: map[uint64]time.Time{}, handled: map[uint64]bool{}}
	l.schedule = client.Schedule{
		Name: "s", Every: time.Second, SkipIfOpen: skipIfOpen, Message: client.Message{Topic: tickTopic},
	}
	ctx, cancel := context.WithCancel(c.t.Context())
	var running sync.WaitGroup
	l.stop = func() { cancel(); running.Wait() }
	c.t.Cleanup(l.stop)
	must(c.t, l.admin.CreateTopicWith(ctx, tickTopic, client.TopicOptions{Queues: 1}))
	must(c.t, l.admin.CreateGroupWith(ctx, tickTopic, client.GroupOptions{
		BackOff: client.BackOffNone, MaxFailures: 200, MaxExpiries: 200, MaxSessionLosses: 200,
		Heartbeat: time.Second, SessionTimeout: 6 * time.Second,
	}))
	c.subscribe(l.admin, tickTopic, tickTopic)
	put, err := l.admin.PutSchedule(ctx, l.schedule, client.PutScheduleOptions{})
	must(c.t, err)
	l.first = put.Next
	running.Go(func() {
		err := l.admin.Consumer(tickTopic, tickTopic, client.ConsumerOptions{Workers: 4}).Run(ctx, l.handle)
		if ctx.Err() == nil {
			c.t.Errorf("the worker of the schedule has ended: %v", err)
		}
	})
	running.Go(func() { l.administer(ctx) })
	return l
}

func (l *tickLoad) handle(ctx context.Context, d *client.Delivery) error {
	l.mu.Lock()
	if known, ok := l.ticks[d.Offset]; ok && !known.Equal(d.Tick()) {
		l.c.t.Errorf("offset %d had the tick %v, and now has %v", d.Offset, known, d.Tick())
	}
	if l.schedule.SkipIfOpen && d.Offset > 0 && !l.handled[d.Offset-1] {
		l.c.t.Errorf("the tick %v was sent while the previous job was open", d.Tick())
	}
	l.ticks[d.Offset] = d.Tick()
	l.mu.Unlock()
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(l.c.rnd.upTo(1500 * time.Millisecond)):
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.handled[d.Offset] = true
	return nil
}

// administer puts and deletes other schedules, on topics that load.administer purges and deletes. Any request may fail.
func (l *tickLoad) administer(ctx context.Context) {
	for rnd := l.c.rnd; ctx.Err() == nil; time.Sleep(rnd.upTo(4 * time.Second)) {
		s := client.Schedule{Name: fmt.Sprint("other", rnd.intN(2)), Every: time.Duration(1+rnd.intN(2)) * time.Second}
		if s.Message.Topic = fmt.Sprint("other", rnd.intN(2)); rnd.intN(3) == 0 {
			_ = l.admin.DeleteSchedule(ctx, s.Name)
		} else {
			_, _ = l.admin.PutSchedule(ctx, s, client.PutScheduleOptions{})
		}
	}
}

// finish ends the ticks of a healed cluster, checks that each was sent once or counted, and returns the counts.
func (l *tickLoad) finish() client.ScheduleInfo {
	t := l.c.t
	t.Helper()
	defer l.stop()
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	paused := l.schedule
	paused.Every, paused.Cron = 0, "0 0 29 2 *"
	var list []client.ScheduleInfo
	err := client.ErrOutcomeUnknown
	// A node that the last fault has hit may still answer once.
	for ; errors.Is(err, client.ErrOutcomeUnknown) || errors.Is(err, client.ErrDraining) ||
		errors.Is(err, client.ErrStoreFailed); time.Sleep(time.Millisecond) {
		if _, err = l.admin.PutSchedule(ctx, paused, client.PutScheduleOptions{}); err == nil {
			list, err = l.admin.Schedules(ctx, tickTopic)
		}
	}
	must(t, err)
	s := list[0]
	l.c.eventually("every sent tick is delivered", time.Minute, func() bool {
		l.mu.Lock()
		defer l.mu.Unlock()
		return uint64(len(l.ticks)) >= s.Sent
	})
	l.stop()
	previous := l.first.Add(-time.Second)
	for offset := range uint64(len(l.ticks)) {
		if !l.ticks[offset].After(previous) {
			t.Errorf("offset %d has the tick %v, after %v", offset, l.ticks[offset], previous)
		}
		previous = l.ticks[offset]
	}
	// Skipped and missed ticks can also follow the last message.
	due, counted := uint64(previous.Add(time.Second).Sub(l.first)/time.Second), s.Sent+s.Skipped+s.Missed
	if uint64(len(l.ticks)) != s.Sent || counted < due || counted > due && !s.SkipIfOpen {
		t.Errorf("%d messages for %d ticks, but the broker counts %+v", len(l.ticks), due, s)
	}
	return s
}

func TestScheduleSurvivesFailOvers(t *testing.T) {
	t.Parallel()
	tell(t, nil, func(t *testing.T, s *story) {
		l := s.startTickLoad(false)
		const faults = 4
		for i := range faults {
			time.Sleep(3*time.Second + s.rnd.upTo(time.Second))
			old := s.awaitLeader()
			if i%2 == 0 {
				// The old leader appends the next tick, and no other node gets it.
				time.Sleep(time.Until(time.Now().Add(time.Second).Truncate(time.Second)) - time.Millisecond)
				s.net.isolate(old)
			} else {
				s.losePower(old)
			}
			s.awaitSuccessor(old)
			s.heal()
		}
		time.Sleep(2 * time.Second)
		if info := l.finish(); info.Sent < 3*faults || time.Since(info.Last) > time.Minute {
			t.Errorf("the schedule has not continued: %+v", info)
		}
	})
}
