package bench

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/bench/rig"
)

// workWorkload implements "leasemq bench work".
type workWorkload struct {
	workers, prefetch, batch int
	maxPerKey                int
	ordered, assigned        bool
}

func (*workWorkload) About() About {
	return About{
		Name: "work", Short: "Measure workers whose handlers do nothing",
		Long: `Fills a topic and waits until it is on disk. Consumers (client.Consumer) then call a handler for
each message, which only reads the body. The run ends when all messages are acked, or after
--duration. Latency is the time from the start of a handler until the broker has accepted its ack.

With --assigned, each queue belongs to one consumer, which handles its messages one at a time
(RunAssigned). --queues then sets the concurrency, and --workers, --prefetch and --batch have no
effect.`,
	}
}

func (w *workWorkload) Flags(f *Flags) {
	f.Settings.Consumers, f.Settings.Messages = 1, 200_000
	f.Share("embedded", "dir", "fsync", "io", "topic", "queues", "size", "consumers", "duration", "messages", "warm-up")
	f.shareMessages()
	f.IntVar(&w.workers, "workers", 64, "number of concurrent handlers per consumer")
	f.IntVar(&w.prefetch, "prefetch", 0,
		"number of messages to prefetch; 0 prefetches 50 ms of work, and -1 disables prefetching")
	f.IntVar(&w.batch, "batch", 0,
		"maximum number of messages per handler call (RunBatch); 0 passes one at a time (Run)")
	f.BoolVar(&w.ordered, "ordered", false, "handle the messages of each key one at a time, in order")
	f.BoolVar(&w.assigned, "assigned", false, "assign each queue to one consumer, which commits offsets")
	f.IntVar(&w.maxPerKey, "max-per-key", 0, "maximum number of leased messages per key; 0 is no limit")
}

func (w *workWorkload) summary(run *Run) (work, result string) {
	handlers, batch := plural(w.workers, "empty handler"), w.batch
	if w.assigned {
		handlers, batch = "one empty handler per assigned queue", 1
	}
	work = fmt.Sprintf("%s with %s on a backlog of %s", plural(run.Consumers, "consumer"), handlers, run.messagesPhrase(batch))
	return work, run.resultPhrase("handler_to_ack")
}

func (w *workWorkload) Run(ctx context.Context, run *Run) error {
	if w.workers < 1 || w.prefetch < -1 || w.batch < 0 || w.maxPerKey < 0 || run.Messages == 0 {
		return &SettingError{errors.New("--workers, --prefetch, --batch, --max-per-key or --messages is too small")}
	}
	if w.assigned && (w.ordered || w.maxPerKey > 0) {
		return &SettingError{errors.New("--assigned has the order of its queues: --ordered and --max-per-key are for other groups")}
	}
	run.Extra("workers", w.workers)
	run.Extra("prefetch", w.prefetch)
	run.Extra("batch", w.batch)
	run.Extra("keys", run.OrderKeys)
	run.Extra("assigned", w.assigned)
	if err := run.useSource(0); err != nil {
		return err
	}
	run.doubtRepeats(max(run.Batch, rig.FillBatch))
	clients, err := run.dialAll(ctx, "leasemq bench work", run.Consumers)
	if err != nil {
		return err
	}
	defer rig.CloseAll(clients)
	sessions, err := run.subscribe(ctx, clients[:1], run.topics(), run.Group, run.Queues)
	if sessions != nil {
		defer cleanUpGroup(ctx, clients[0], run.Group, nil)
	}
	for _, s := range sessions {
		err = errors.Join(err, s.Close(ctx))
	}
	if err != nil {
		return err
	}
	if w.ordered || w.maxPerKey > 0 || w.assigned {
		o := client.GroupOptions{Ordered: w.ordered, MaxPerKey: w.maxPerKey, Assigned: w.assigned}
		if err := clients[0].UpdateGroupWith(ctx, run.Group, o); err != nil {
			return fmt.Errorf("bench: group %s: %w", run.Group, err)
		}
	}
	before := run.footprint(ctx, clients[0])
	filled, err := run.fill(ctx, run.Consumers, run.Messages, true)
	run.Extra("fill", filled)
	if err != nil {
		return err
	}
	return w.work(ctx, run, clients, before)
}

// workCommitInterval is short, since the last messages of a run wait for it.
const workCommitInterval = 10 * time.Millisecond

// workRun is the state of one run.
type workRun struct {
	batch    int
	assigned bool
	most     uint64
	running  context.Context
	ended    context.CancelFunc
	settled  atomic.Uint64
	cut      atomic.Uint64 // acks that the end of the run cut off
	first    rig.FirstError
}

func (w *workWorkload) work(ctx context.Context, run *Run, clients []*client.Client, before footprint) error {
	running, ended := context.WithCancel(ctx)
	defer ended()
	x := &workRun{batch: w.batch, assigned: w.assigned, most: run.Messages, running: running, ended: ended}
	lane := run.Lane("handler_to_ack", true)
	takers := make([]workTaker, len(clients))
	run.Begin(0)
	if until := run.until(); !until.IsZero() {
		defer time.AfterFunc(time.Until(until), ended).Stop()
	}
	var working sync.WaitGroup
	for i, c := range clients {
		t := &takers[i]
		t.run, t.record = x, lane.Recorder()
		t.consumer = c.Consumer(run.Group, run.Topic, client.ConsumerOptions{
			Workers: w.workers, Prefetch: w.prefetch, Batch: w.batch, OnSettled: t.settled,
			Assigned: client.AssignedOptions{CommitInterval: workCommitInterval},
		})
		working.Go(func() { t.work(running) })
	}
	working.Wait()
	var redelivered, renewals uint64
	for i := range takers {
		lane.End(takers[i].endedAt)
		redelivered += takers[i].redelivered
		renewals += takers[i].consumer.Stats().Renewals
	}
	run.Count("redelivered", redelivered)
	run.Count("renewals", renewals)
	run.Count("cut_off", x.cut.Load())
	if err := x.first.Get(); err != nil {
		return err
	}
	if ctx.Err() == nil {
		run.reportBytes(ctx, clients[0], before, run.Messages, x.settled.Load())
	}
	return ctx.Err()
}

// workTaker is one consumer.
type workTaker struct {
	run      *workRun
	consumer *client.Consumer
	starts   sync.Map // *client.Delivery to time.Time
	record   *Recorder

	// Only OnSettled writes these, from one goroutine. They are read after Run has returned.
	redelivered uint64
	endedAt     time.Time
}

func (t *workTaker) work(ctx context.Context) {
	begin := func(_ context.Context, d *client.Delivery) error {
		t.starts.Store(d, time.Now())
		t.readBody(d)
		return nil
	}
	var err error
	switch {
	case t.run.assigned:
		err = t.consumer.RunAssigned(ctx, begin)
	case t.run.batch > 0:
		err = t.consumer.RunBatch(ctx, func(_ context.Context, batch []*client.Delivery) error {
			now := time.Now()
			for _, d := range batch {
				t.starts.Store(d, now)
				t.readBody(d)
			}
			return nil
		})
	default:
		err = t.consumer.Run(ctx, begin)
	}
	if err != nil {
		t.run.first.Set(fmt.Errorf("bench: work: %w", err))
		t.run.ended()
	}
}

// readBody does what every real handler does, so that the run pays for decompression.
func (t *workTaker) readBody(d *client.Delivery) {
	if _, err := d.Body(); err != nil {
		t.run.first.Set(fmt.Errorf("bench: work: %w", err))
		t.run.ended()
	}
}

func (t *workTaker) settled(d *client.Delivery, err error) {
	now := time.Now()
	began, _ := t.starts.LoadAndDelete(d)
	switch {
	case err == nil:
	case t.run.running.Err() != nil:
		t.run.cut.Add(1)
		return
	default:
		t.record.Fail(1)
		return
	}
	if d.Attempt > 1 {
		t.redelivered++
	}
	start := began.(time.Time)
	t.record.Record(start, now.Sub(start), 1)
	t.endedAt = now
	if t.run.settled.Add(1) == t.run.most {
		t.run.ended()
	}
}
