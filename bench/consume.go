package bench

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/bench/rig"
	"github.com/leasemq/leasemq/protocol"
)

const (
	// singleSenders is the number of goroutines that fill a topic with one message per request.
	singleSenders = 256
	// consumeStall is how long a run may go without an ack before it fails.
	consumeStall = 30 * time.Second
	// idlePop is how long a pop waits once a taker has found all of its several topics empty.
	idlePop = 5 * time.Millisecond
)

// consumeWorkload implements "leasemq bench consume".
type consumeWorkload struct {
	flags       FlagSet
	singleSends bool
}

func (*consumeWorkload) About() About {
	return About{
		Name: "consume", Short: "Measure pops and acks at full speed",
		Long: `Fills topics and waits until they are on disk. It then pops batches over several connections, and
acks each batch while it pops the next. The run ends when all messages are acked, or after
--duration.

The topics are filled in batches, unless --single-sends is given. Without --batch, a pop asks for
256 messages, or for as few as 64 if --size or --window is large for the broker's limits.

Latency is the time from the start of a pop until its messages are acked. The report also has the
round-trip time of heartbeats.`,
	}
}

func (w *consumeWorkload) Flags(f *Flags) {
	w.flags = f.FlagSet
	f.Settings.Batch, f.Settings.Window, f.Settings.Messages = protocol.MaxPopMessages, 2, 1_000_000
	f.Share(brokerSettings...)
	f.Share("batch", "consumers", "window", "compression", "duration", "messages", "warm-up", "leases")
	f.BoolVar(&w.singleSends, "single-sends", false,
		"fill the topics with one message per request, so that the messages alternate among the queues")
}

func (w *consumeWorkload) summary(run *Run) (work, result string) {
	sent := "in batches"
	if w.singleSends {
		sent = "one message at a time"
	}
	work = fmt.Sprintf("pops and acks of %s over %s at full speed, from a backlog that was sent %s",
		run.messagesPhrase(min(run.Batch, protocol.MaxPopMessages)), plural(run.Consumers, "connection"), sent)
	return work, run.resultPhrase("pop_ack")
}

// defaultPopBatch returns the largest batch that fits into one answer, and of which a window takes half of the leases
// that a session may have. The other half is for the batches that are being acked. The result is never below
// rig.FillBatch, which is also the result if the broker does not report its limit.
func defaultPopBatch(ctx context.Context, c *client.Client, run *Run) int {
	metrics, _ := rig.FetchMetrics(ctx, c)
	leases := int(metrics["limit_session_leases"])
	return max(min(protocol.MaxPopMessages, protocol.MaxPopBytes/max(run.Size, 1), leases/2/run.Window), rig.FillBatch)
}

func (w *consumeWorkload) Run(ctx context.Context, run *Run) error {
	if run.Messages == 0 {
		return &SettingError{errors.New("--messages is too small")}
	}
	run.fillsSingly = w.singleSends
	run.Extra("single_sends", w.singleSends)
	clients, err := run.dialAll(ctx, "leasemq bench consume", run.Consumers)
	if err != nil {
		return err
	}
	defer rig.CloseAll(clients)
	if !w.flags.Changed("batch") && run.Batch == protocol.MaxPopMessages {
		run.Batch = defaultPopBatch(ctx, clients[0], run)
		run.set("batch", run.Batch)
	}
	taking, err := run.newTaking(ctx, clients)
	defer taking.cleanUp(ctx)
	if err != nil {
		return err
	}
	filled, err := run.fill(ctx, run.Consumers, run.Messages, true)
	run.Extra("fill", filled)
	if err != nil {
		return err
	}
	defer taking.report(run)
	return run.besideHeartbeats(ctx, clients[0], func() error { return taking.run(ctx, run.Messages, run.until()) })
}

// taking pops and acks batches directly on sessions, to measure them without the overhead of client.Consumer.
type taking struct {
	topics            []string
	batch             int
	group             string
	client            *client.Client
	sessions          []*client.Session
	takers            []*taker
	whole, pops, acks *Lane

	most     uint64 // the run ends after this many messages
	taken    atomic.Uint64
	settled  atomic.Uint64
	popping  context.Context // ends when the last message is popped, or at the time limit
	allTaken context.CancelFunc
	ended    context.CancelFunc // ends the run; called after the last ack or an error
	first    rig.FirstError
}

// taker is one of the Window goroutines of a consumer.
type taker struct {
	run               *taking
	session           *client.Session
	topics            []string // popped in turn
	turn              int
	whole, pops, acks *Recorder
	redelivered       uint64
	before            acking
	endedAt           time.Time // the time of the last ack
}

// newTaking creates the group, the sessions and the lanes for consuming over clients. The group starts at the current
// end of the topics. The caller must call cleanUp on the result, even after an error.
func (run *Run) newTaking(ctx context.Context, clients []*client.Client) (*taking, error) {
	t := &taking{
		topics: run.topics(), batch: run.Batch, group: run.Group, client: clients[0],
		whole: run.Lane("pop_ack", true), pops: run.Lane("pop", false), acks: run.Lane("ack", false),
	}
	var err error
	if t.sessions, err = run.subscribe(ctx, clients, t.topics, t.group, run.Queues); err != nil {
		return t, err
	}
	takers := len(t.sessions) * run.Window
	for i, s := range t.sessions {
		for j := range run.Window {
			t.takers = append(t.takers, &taker{
				run: t, session: s, topics: roundOf(t.topics, i*run.Window+j, takers),
				whole: t.whole.Recorder(), pops: t.pops.Recorder(), acks: t.acks.Recorder(),
			})
		}
	}
	return t, nil
}

// roundOf returns the topics from which taker i of n pops in turn. With at least one taker per topic, that is a single
// topic. Otherwise each taker gets all topics, starting at a different one, so that the load is even.
func roundOf(topics []string, i, n int) []string {
	if n >= len(topics) {
		return shareOf(topics, i, n)
	}
	at := i * len(topics) / n
	return slices.Concat(topics[at:], topics[:at])
}

// cleanUp closes the sessions and deletes the group that newTaking created.
func (t *taking) cleanUp(ctx context.Context) {
	if t.sessions != nil {
		cleanUpGroup(ctx, t.client, t.group, t.sessions)
	}
}

// report adds the number of redeliveries and the latencies of pops and acks to the run's report.
func (t *taking) report(run *Run) {
	var redelivered uint64
	for _, x := range t.takers {
		redelivered += x.redelivered
	}
	run.Count("redelivered", redelivered)
	pops, acks := t.pops.rate(), t.acks.rate()
	run.Extra("pop_p50_us", pops.P50)
	run.Extra("pop_p99_us", pops.P99)
	run.Extra("ack_p50_us", acks.P50)
	run.Extra("ack_p99_us", acks.P99)
}

// subscribe creates the group and any missing topics, opens a session on each client, and binds the group to the topics
// at their current end. If it returns nil sessions, it did not create the group, and the caller must not delete it: an
// existing group of that name belongs to another user.
func (run *Run) subscribe(ctx context.Context, clients []*client.Client, topics []string, group string, queues int) ([]*client.Session, error) {
	for _, topic := range topics {
		if err := run.needTopic(ctx, clients[0], topic, queues); err != nil {
			return nil, err
		}
	}
	if err := clients[0].CreateGroupWith(ctx, group, client.GroupOptions{}); err != nil {
		return nil, fmt.Errorf("bench: group %s: %w", group, err)
	}
	sessions := make([]*client.Session, 0, len(clients))
	for _, c := range clients {
		s, err := c.Register(ctx, group, client.RegisterOptions{})
		if err != nil {
			return sessions, fmt.Errorf("bench: group %s: %w", group, err)
		}
		sessions = append(sessions, s)
	}
	for _, topic := range topics {
		b, err := sessions[0].Pop(ctx, client.PopOptions{Topic: topic, Start: client.StartLatest})
		switch {
		case err != nil:
			return sessions, fmt.Errorf("bench: first pop of %s: %w", topic, err)
		case len(b.Deliveries) > 0:
			return sessions, fmt.Errorf("bench: another client is sending to topic %s", topic)
		}
	}
	return sessions, nil
}

// takeEach pops batches, calls visit with each message and the time of its pop, and acks them, until something fails.
func takeEach(ctx context.Context, s *client.Session, o client.PopOptions, visit func(*client.Delivery, time.Time) error) error {
	for {
		batch, err := s.Pop(ctx, o)
		if err != nil {
			return fmt.Errorf("bench: pop: %w", err)
		}
		if len(batch.Deliveries) == 0 {
			continue
		}
		now := time.Now()
		for _, d := range batch.Deliveries {
			if err := visit(d, now); err != nil {
				return err
			}
		}
		if _, err := s.BeginAck(batch.Deliveries...).Wait(ctx); err != nil {
			return fmt.Errorf("bench: ack: %w", err)
		}
		batch.Release()
	}
}

// run pops and acks until most messages are acked, the time until has come, or ctx ends. A zero until means no time
// limit.
func (t *taking) run(ctx context.Context, most uint64, until time.Time) error {
	work, ended := context.WithCancel(ctx)
	defer ended()
	t.most, t.ended = most, ended
	t.popping, t.allTaken = context.WithCancel(work)
	defer t.allTaken()
	if !until.IsZero() {
		defer time.AfterFunc(time.Until(until), t.allTaken).Stop()
	}
	var working sync.WaitGroup
	for _, x := range t.takers {
		working.Go(func() { x.work(work) })
	}
	go t.watch(work)
	working.Wait()
	ended()
	if err := t.first.Get(); err != nil {
		return err
	}
	return ctx.Err()
}

// watch fails the run if no message is acked for consumeStall.
func (t *taking) watch(ctx context.Context) {
	for before := uint64(0); rig.Sleep(ctx, consumeStall) == nil; {
		now := t.settled.Load()
		if now == before {
			t.first.Set(fmt.Errorf("bench: %d messages were acked, then none for %v", now, consumeStall))
			t.ended()
			return
		}
		before = now
	}
}

func (x *taker) work(ctx context.Context) {
	defer func() {
		for _, l := range []*Lane{x.run.whole, x.run.pops, x.run.acks} {
			l.End(x.endedAt)
		}
	}()
	err := x.rounds(ctx)
	if err == nil {
		err = x.awaitAck(ctx)
	}
	if err != nil && ctx.Err() == nil {
		x.run.first.Set(fmt.Errorf("bench: consume: %w", err))
		x.run.ended()
	}
}

// rounds pops until all messages are popped or the time is over. The last ack may still be in flight when it returns.
func (x *taker) rounds(ctx context.Context) error {
	options := client.PopOptions{Max: min(x.run.batch, protocol.MaxPopMessages)}
	for empty := 0; x.run.popping.Err() == nil; {
		options.Topic = x.topics[x.turn]
		x.turn = (x.turn + 1) % len(x.topics)
		switch {
		case len(x.topics) == 1:
			options.Await = consumeStall
		case empty >= len(x.topics):
			options.Await = idlePop
		default:
			options.Await = 0
		}
		n, err := x.round(ctx, options)
		if err != nil {
			return err
		}
		if empty++; n > 0 {
			empty = 0
		}
	}
	return nil
}

// acking is a batch whose ack is in flight.
type acking struct {
	batch         *client.Batch
	ack           *client.PendingAck
	began, popped time.Time
}

// round pops one batch, starts its ack, and returns its size. It does not wait for the ack, so that the ack and the
// next pop go out in one write.
func (x *taker) round(ctx context.Context, options client.PopOptions) (n int, err error) {
	began := time.Now()
	batch, err := x.session.Pop(x.run.popping, options)
	popped := time.Now()
	if failed := x.awaitAck(ctx); failed != nil {
		return 0, failed
	}
	if err != nil {
		if x.run.popping.Err() != nil {
			return 0, nil // the end of the run cancelled the pop
		}
		return 0, err
	}
	n = len(batch.Deliveries)
	if n == 0 {
		batch.Release()
		return 0, nil
	}
	for _, d := range batch.Deliveries {
		if err := d.Err(); err != nil {
			x.whole.Fail(1)
			return n, err
		}
		if d.Attempt > 1 {
			x.redelivered++
		}
	}
	x.before = acking{batch, x.session.BeginAck(batch.Deliveries...), began, popped}
	if x.run.taken.Add(uint64(n)) >= x.run.most {
		x.run.allTaken()
	}
	return n, nil
}

// awaitAck waits for the ack in flight, if there is one, and records the batch's latencies.
func (x *taker) awaitAck(ctx context.Context) error {
	b := x.before
	if b.ack == nil {
		return nil
	}
	x.before = acking{}
	n := len(b.batch.Deliveries)
	if _, err := b.ack.Wait(ctx); err != nil {
		if ctx.Err() == nil {
			x.whole.Fail(n)
		}
		return err
	}
	b.batch.Release()
	acked := time.Now()
	x.pops.Record(b.began, b.popped.Sub(b.began), n)
	x.acks.Record(b.began, acked.Sub(b.popped), n)
	x.whole.Record(b.began, acked.Sub(b.began), n)
	x.endedAt = acked
	if x.run.settled.Add(uint64(n)) >= x.run.most {
		x.run.ended()
	}
	return nil
}
