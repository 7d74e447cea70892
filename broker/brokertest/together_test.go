package brokertest

import (
	"context"
	"errors"
	"iter"
	"log/slog"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/internal/testing/testdir"
	"github.com/leasemq/leasemq/mmaplog"
)

// together is a broker with a short log, and goroutines that wake at the same moments to work on it.
type together struct {
	t       *testing.T
	e       *broker.Engine
	c       *client.Client
	working context.Context
	actors  sync.WaitGroup
	done    sync.Map // by handled
}

type handled struct{ group, key string }

// Most tests of the engine make its passes by hand, one after the other, so the race detector sees nothing in them.
// Here retention, snapshots and all views run beside traffic, and every group must get every message.
func TestBackgroundWorkBesideTraffic(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, err := broker.Open(broker.Options{
			Dir: testdir.New(t), IO: mmaplog.IOStaged, Fsync: mmaplog.SyncNever, SegmentBytes: 128 << 10, SnapshotBytes: 256 << 10,
			Clock:     NewClock(),
			RingBytes: 1 << 20, Retention: broker.Retention{Age: 5 * time.Second}, Logger: slog.New(slog.DiscardHandler),
		})
		x, ctx := &together{t: t, e: e}, t.Context()
		x.must(err)
		s := New(e)
		defer func() {
			s.Close()
			x.must(e.Err(), e.Check(), e.Close())
		}()
		x.c, err = client.Dial(ctx, "anywhere", client.Options{Dialer: s.Dial})
		x.must(err)
		defer x.c.Close()
		var stop func()
		x.working, stop = context.WithCancel(ctx)
		defer x.actors.Wait()
		defer stop()

		x.must(x.c.CreateTopicWith(ctx, "jobs", client.TopicOptions{Queues: 2}), x.c.CreateTopicWith(ctx, "limited", client.TopicOptions{Queues: 1, MaxBytes: 64 << 10}))
		groups := map[string]client.GroupOptions{
			"plain": {MaxFailures: 1}, "ordered": {Ordered: true}, "assigned": {Assigned: true}, "paused": {},
		}
		for group, o := range groups {
			x.must(x.c.CreateGroupWith(ctx, group, o))
			x.consume(group, o.Assigned)
		}
		time.Sleep(time.Second) // all have subscribed
		x.must(admin.PauseGroup(ctx, x.c, "paused", 50*time.Second))
		const messages = 240
		x.send(messages)
		x.look()
		x.every(250*time.Millisecond, func(int) error { e.Clean(); return nil })
		x.every(5*time.Second, func(int) error { return errOf(x.c.RetryDead(ctx, "plain", client.DeadQuery{}, client.DeadOptions{})) })
		time.Sleep(100 * time.Second)

		for group := range groups {
			for n := range messages {
				if _, ok := x.done.Load(handled{group, strconv.Itoa(n)}); !ok {
					t.Fatalf("group %s has not done message %d", group, n)
				}
			}
		}
		stats := map[string]bool{}
		for _, stat := range e.Stats() {
			stats[stat.Name] = stat.Value > 0
		}
		for _, name := range []string{"log_segments_removed", "messages_copied_forward", "messages_kept_unread"} {
			if !stats[name] {
				t.Errorf("%s is 0: the test has not come to that work", name)
			}
		}
	})
}

func (x *together) must(errs ...error) {
	x.t.Helper()
	if err := errors.Join(errs...); err != nil {
		x.t.Fatal(err)
	}
}

func (x *together) every(interval time.Duration, do func(n int) error) {
	x.actors.Go(func() {
		for n, tick := 0, time.Tick(interval); x.working.Err() == nil; n++ {
			if err := do(n); err != nil {
				x.t.Error(err)
				return
			}
			<-tick
		}
	})
}

// consume fails some messages once.
func (x *together) consume(group string, assigned bool) {
	k := x.c.Consumer(group, "jobs", client.ConsumerOptions{Logger: slog.New(slog.DiscardHandler)})
	run := k.Run
	if assigned {
		run = k.RunAssigned
	}
	var failed sync.Map
	x.actors.Go(func() {
		err := run(x.working, func(_ context.Context, d *client.Delivery) error {
			body, err := d.Body()
			if err != nil {
				return err
			}
			if _, before := failed.LoadOrStore(string(body), true); !before && d.Offset%20 == 7 {
				return errors.New("not this time")
			}
			x.done.Store(handled{group, string(body)}, true)
			return nil
		})
		if x.working.Err() == nil {
			x.t.Errorf("the consumer of %s has ended: %v", group, err)
		}
	})
}

func (x *together) send(messages int) {
	p, ctx := x.c.Producer(client.ProducerOptions{Compression: client.CompressNone}), x.t.Context()
	x.every(250*time.Millisecond, func(n int) error {
		if n >= messages {
			return nil
		}
		m := client.Message{Topic: "jobs", Body: []byte(strconv.Itoa(n)), OrderKey: strconv.Itoa(n % 7), UniqueKey: strconv.Itoa(n)}
		if n%10 == 0 {
			m.Delay = 25 * time.Second
		}
		return errOf(p.Send(ctx, &m))
	})
	x.every(250*time.Millisecond, func(int) error {
		return errOf(p.Send(ctx, &client.Message{Topic: "limited", Body: make([]byte, 8<<10)}))
	})
}

func (x *together) look() {
	c, e, ctx := x.c, x.e, x.t.Context()
	for _, view := range []func() error{
		func() error { return errOf(admin.Stats(ctx, c)) },
		func() error { return errOf(c.Backlog(ctx, client.BacklogFilter{})) },
		func() error { return errOf(c.ShowGroup(ctx, "paused")) },
		func() error { return errOf(c.Keys(ctx, "ordered")) },
		func() error { return errOf(admin.GroupOffsets(ctx, c, "assigned", "jobs")) },
		func() error { return errOf(admin.MeasureGroup(ctx, c, "plain")) },
		func() error { return errOf(c.TopicLimits(ctx)) },
		func() error { return errOf(plumbing.StalledConsumers(ctx, c)) },
		func() error { return errIn(admin.Leases(ctx, c, "plain", admin.LeaseQuery{})) },
		func() error { return errIn(c.Sessions(ctx, "plain")) },
		func() error {
			return errIn(c.DeadLetters(ctx, "plain", client.DeadQuery{Messages: true}))
		},
		func() error { return errIn(admin.Actions(ctx, c, admin.ActionFilter{})) },
		func() error {
			return errOf(c.ResetGroup(ctx, "paused", client.At(time.Now().Add(-20*time.Second)), client.ResetOptions{DryRun: true}))
		},
		func() error { _, err := admin.CountDelayed(ctx, c, "jobs"); return err },
		func() error { e.AllGroups(); e.Distributions(); e.OldestLeases(); return nil },
	} {
		x.every(time.Second, func(int) error { return view() })
	}
}

func errOf[T any](_ T, err error) error { return err }

func errIn[T any](list iter.Seq2[T, error]) error {
	for _, err := range list {
		if err != nil {
			return err
		}
	}
	return nil
}
