package bench

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/bench/rig"
)

// delayWorkload implements "leasemq bench delay".
type delayWorkload struct{ spread, first time.Duration }

func (*delayWorkload) About() About {
	return About{
		Name: "delay", Short: "Measure the send rate and punctuality of delayed messages",
		Long: `Sends plain messages for a while, and then --messages delayed messages at full speed. Their due
times are spread evenly over --spread. Consumers pop the messages that fall due within the initial
period given by --first. Latency is the time from a message's due time until a consumer has it.

The report has both send rates and their ratio, and the numbers of lost, early and repeated
deliveries. With --embedded, it also has the broker's peak memory above its idle level. --check
requires at least half the plain send rate, a p50 of 2 ms, a p99 of 10 ms, and at most 100 MB of
additional memory.`,
	}
}

func (w *delayWorkload) Flags(f *Flags) {
	f.Settings.Embedded, f.Settings.Window, f.Settings.Messages, f.Settings.Duration = true, 8, 1_000_000, 5*time.Second
	f.Share(brokerSettings...)
	f.Share("batch", "producers", "consumers", "window", "messages", "duration")
	f.DurationVar(&w.spread, "spread", 50*time.Second, "period over which the due times are spread")
	f.DurationVar(&w.first, "first", 30*time.Second, "initial part of --spread in which deliveries are measured")
}

func (w *delayWorkload) summary(run *Run) (work, result string) {
	work = fmt.Sprintf("delayed sends of %s, with due times spread over %v", run.messagesPhrase(run.Batch), w.spread)
	late := run.result("delivery")
	return work, fmt.Sprintf("%.0f messages/s were sent, and they arrived a median of %s after their due time, with a p99 of %s",
		run.result("delayed").MessagesPerS, showUs(late.P50), showUs(late.P99))
}

// delaying is the state of one run of delayWorkload.
type delaying struct {
	run     *Run
	topic   string
	clients []*client.Client
	every   float64 // ns between the due times of consecutive messages

	base  time.Time // the due time of the first message
	seen  []atomic.Uint64
	early atomic.Uint64
	twice atomic.Uint64
	taken atomic.Uint64
	first rig.FirstError
}

func (w *delayWorkload) Run(ctx context.Context, run *Run) error {
	run.hasPhases = true
	if run.Messages == 0 || w.spread <= 0 || w.first <= 0 || run.Size < 16 {
		return &SettingError{errors.New("--messages, --spread or --first is too small, or --size less than 16")}
	}
	run.Extra("spread_s", w.spread.Seconds())
	run.Extra("first_s", w.first.Seconds())
	d := &delaying{
		run: run, topic: run.Topic, every: float64(w.spread) / float64(run.Messages),
		seen: make([]atomic.Uint64, run.Messages/64+1),
	}
	var err error
	if d.clients, err = run.dialAll(ctx, "leasemq bench delay", max(run.Producers, run.Consumers)); err != nil {
		return err
	}
	defer rig.CloseAll(d.clients)
	if err := run.needTopic(ctx, d.clients[0], d.topic, run.Queues); err != nil {
		return err
	}
	memory := run.watchMemory(ctx)
	plain, delayed, delivery := run.Lane("plain", false), run.Lane("delayed", true), run.Lane("delivery", true)
	run.Begin(0)
	if err := d.sendPlain(ctx, plain); err != nil {
		return err
	}
	// Choose the first due time so late that all messages are sent before it.
	patience := time.Duration(float64(run.Messages)/max(plain.rate().MessagesPerS, 1)*3*float64(time.Second)) + 5*time.Second
	d.base = time.Now().Add(patience).Truncate(time.Millisecond)
	delayed.begin(time.Now())
	if err := d.send(ctx, d.clients, d.topic, delayed, run.Messages, time.Time{}); err != nil {
		return err
	}
	if late := time.Since(d.base); late > 0 {
		run.noteDoubt("sending took %v longer than planned, so the first messages were due before all were sent", late)
	}
	if err := rig.Sleep(ctx, time.Until(d.base)-time.Second); err != nil {
		return err
	}
	if err := d.takeAll(ctx, delivery, w.first); err != nil {
		return err
	}
	d.report(ctx, plain, delayed, min(w.first, w.spread), memory())
	return nil
}

// sendPlain measures sends without a delay. With --embedded it uses a separate broker, so that they do not count
// towards the measured memory.
func (d *delaying) sendPlain(ctx context.Context, lane *Lane) (err error) {
	run, clients := d.run, d.clients
	if run.child != nil {
		dir, err := os.MkdirTemp(run.Dir, "leasemq-bench-")
		if err != nil {
			return fmt.Errorf("bench: %w", err)
		}
		defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
		child, err := StartChild(ctx, ChildOptions{Dir: dir, Args: []string{"--fsync", run.Fsync, "--io", run.IO}})
		if err != nil {
			return err
		}
		defer func() { err = errors.Join(err, child.Stop(childStop)) }()
		if clients, err = rig.DialAll(ctx, child.Addr, rig.Quiet("leasemq bench delay"), run.Producers); err != nil {
			return err
		}
		defer rig.CloseAll(clients)
	}
	topic := d.topic + "-plain"
	if err := run.needTopic(ctx, clients[0], topic, run.Queues); err != nil {
		return err
	}
	return d.send(ctx, clients, topic, lane, math.MaxUint64, time.Now().Add(run.Duration))
}

// send sends up to most messages. If until is zero, they are delayed messages; otherwise they are plain ones, and
// sending stops at until. The lane's clock stops at the last answer.
func (d *delaying) send(ctx context.Context, clients []*client.Client, topic string, lane *Lane, most uint64, until time.Time) error {
	var next atomic.Uint64
	var working sync.WaitGroup
	delayed := until.IsZero()
	for _, c := range clients[:d.run.Producers] {
		p := c.Producer(d.run.producerOptions())
		for range d.run.Window {
			record := lane.Recorder()
			working.Go(func() {
				bodies := make([]byte, d.run.Batch*d.run.Size)
				copy(bodies, noise(len(bodies), 1))
				messages, results := make([]*client.Message, 0, d.run.Batch), make([]client.SendResult, 0, d.run.Batch)
				memory := make([]client.Message, d.run.Batch)
				for ctx.Err() == nil && d.first.Get() == nil && (delayed || time.Now().Before(until)) {
					from := next.Add(uint64(d.run.Batch)) - uint64(d.run.Batch)
					if from >= most {
						return
					}
					messages = messages[:0]
					for i := range min(uint64(d.run.Batch), most-from) {
						memory[i] = d.message(bodies[int(i)*d.run.Size:][:d.run.Size], from+i, delayed)
						messages = append(messages, &memory[i])
					}
					began := time.Now()
					var err error
					if results, err = p.SendBatchInto(ctx, topic, messages, results[:0]); err != nil {
						d.first.Set(fmt.Errorf("bench: send: %w", err))
						return
					}
					record.Record(began, time.Since(began), len(messages))
				}
			})
		}
	}
	working.Wait()
	lane.End(time.Now())
	return errors.Join(d.first.Get(), ctx.Err())
}

// message returns message number n. The body of a delayed message contains its number and its due time.
func (d *delaying) message(body []byte, n uint64, delayed bool) client.Message {
	m := client.Message{Body: body}
	if delayed {
		m.DeliverAt = d.due(n)
		binary.LittleEndian.PutUint64(body, n)
		binary.LittleEndian.PutUint64(body[8:], uint64(m.DeliverAt.UnixMilli()))
	}
	return m
}

// due returns the due time of message n, in whole milliseconds.
func (d *delaying) due(n uint64) time.Time {
	return d.base.Add(time.Duration(float64(n) * d.every)).Truncate(time.Millisecond)
}

// takeAll consumes the messages that become due within first of the first due time. It fails if the run is interrupted,
// because the remaining messages would count as lost.
func (d *delaying) takeAll(runCtx context.Context, lane *Lane, first time.Duration) error {
	lane.begin(d.base)
	ctx, cancel := context.WithDeadline(runCtx, d.base.Add(first))
	defer cancel()
	var working sync.WaitGroup
	for _, c := range d.clients[:d.run.Consumers] {
		s, err := c.Register(ctx, d.run.Group, client.RegisterOptions{Create: true})
		if err != nil {
			return err
		}
		for range 4 {
			record := lane.Recorder()
			working.Go(func() {
				if err := d.take(ctx, s, record); ctx.Err() == nil {
					d.first.Set(err)
					cancel()
				}
			})
		}
	}
	working.Wait()
	lane.End(time.Now())
	return errors.Join(d.first.Get(), runCtx.Err())
}

// take pops, counts and acks messages until ctx ends.
func (d *delaying) take(ctx context.Context, s *client.Session, record *Recorder) error {
	options := client.PopOptions{Topic: d.topic, Max: 64, Await: 10 * time.Second}
	return takeEach(ctx, s, options, func(m *client.Delivery, now time.Time) error {
		body, err := m.Body()
		if err != nil || len(body) < 16 {
			return fmt.Errorf("bench: a body of %d bytes: %w", len(body), err)
		}
		d.got(record, now, binary.LittleEndian.Uint64(body), time.UnixMilli(int64(binary.LittleEndian.Uint64(body[8:]))))
		return nil
	})
}

// got counts a delivery.
func (d *delaying) got(record *Recorder, now time.Time, n uint64, due time.Time) {
	late := now.Sub(due)
	if late < 0 {
		d.early.Add(1)
	}
	bit := uint64(1) << (n % 64)
	if n >= d.run.Messages || d.seen[n/64].Or(bit)&bit != 0 {
		d.twice.Add(1)
		return
	}
	d.taken.Add(1)
	record.Record(due, max(late, 0), 1)
}

// A message that was not delivered counts as lost only if it was due at least grace before the measurement ended.
const grace = 2 * time.Second

func (d *delaying) report(ctx context.Context, plain, delayed *Lane, first time.Duration, aboveIdle uint64) {
	run := d.run
	lost, end := uint64(0), d.base.Add(first-grace)
	for n := uint64(0); n < run.Messages && d.due(n).Before(end); n++ {
		if d.seen[n/64].Load()&(1<<(n%64)) == 0 {
			lost++
		}
	}
	run.Count("delivered", d.taken.Load())
	run.MustBeZero("lost", lost)
	run.MustBeZero("early", d.early.Load())
	run.MustBeZero("delivered_twice", d.twice.Load())
	run.Count("delayed_percent_of_plain", uint64(100*delayed.rate().MessagesPerS/max(plain.rate().MessagesPerS, 1)))
	run.report.always = append(run.report.always, Goal{Metric: "delayed_percent_of_plain", Bound: 50},
		latencyGoal("delivery", "p50", 2*time.Millisecond), latencyGoal("delivery", "p99", 10*time.Millisecond))
	if run.child != nil {
		run.Count("rss_anon_mb_above_idle", aboveIdle/1e6)
		run.report.always = append(run.report.always, Goal{Metric: "rss_anon_mb_above_idle", Most: true, Bound: 100})
	}
	if metrics, err := rig.FetchMetrics(ctx, d.clients[0]); err == nil {
		for _, name := range []string{"delay_pending", "delay_overdue_ms", "delay_index_runs", "delay_index_bytes", "delay_loops_live", "delay_error_max_ms"} {
			run.Count(name, metrics[name])
		}
	}
}

// watchMemory samples the anonymous memory of an embedded broker. The returned function stops the sampling and returns
// the peak growth in bytes, or 0 without an embedded broker.
func (run *Run) watchMemory(ctx context.Context) (aboveIdle func() uint64) {
	if run.child == nil {
		return func() uint64 { return 0 }
	}
	ctx, stop := context.WithCancel(ctx)
	idle, _ := processOf(run.child.PID())
	most := idle.rssAnon
	var watching sync.WaitGroup
	watching.Go(func() {
		for rig.Sleep(ctx, time.Second/4) == nil {
			if use, err := processOf(run.child.PID()); err == nil {
				most = max(most, use.rssAnon)
			}
		}
	})
	return func() uint64 {
		stop()
		watching.Wait()
		return most - idle.rssAnon
	}
}
