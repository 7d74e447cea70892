package bench

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/bench/internal/rig"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/protocol"
)

// outageWorkload implements "leasemq bench outage".
type outageWorkload struct {
	outage, calm time.Duration
	scale        float64
	sameError    bool
}

const (
	// outageBatch is how many jobs a worker pops at once.
	outageBatch = 256
	// outageLease is long enough that no lease expires.
	outageLease = time.Minute
	// outageSampleInterval is how often the broker's metrics are sampled.
	outageSampleInterval = time.Second / 2
)

// outagePhases name the lanes, and end the names of the counters of each phase.
var outagePhases = []string{"before", "during", "after"}

func (*outageWorkload) About() About {
	return About{
		Name: "outage", Short: "Measure how a group whose jobs all fail affects another group",
		Long: `Simulates an outage of a service that all jobs depend on. The benchmark fills a topic with
--messages jobs, and every attempt fails until --outage has passed. The group uses the profile
"jobs", whose back-off starts at 1 s and doubles after each failure. After the outage, each job
succeeds at its next attempt. --scale shortens the outage and the back-off equally, so the number of
attempts stays the same.

Throughout the run, another group receives --rate messages per second from another topic. The rows
before, during and after show its latency from a message's send until a consumer has it.

The report also shows the growth of the broker's memory and log. Any retrying job needs 93 bytes of
memory, and the rest is its failure history.`,
	}
}

func (w *outageWorkload) Flags(f *Flags) {
	f.Settings.Messages, f.Settings.Rate, f.Settings.Fsync = 1_000_000, 2000, "interval"
	f.Share("embedded", "dir", "fsync", "io", "queues", "size", "consumers", "rate", "messages")
	f.DurationVar(&w.outage, "outage", time.Hour, "duration of the outage before scaling")
	f.Float64Var(&w.scale, "scale", 0.05, "factor for the outage and the back-off")
	f.DurationVar(&w.calm, "calm", 20*time.Second, "how long the other group runs alone before the outage")
	f.BoolVar(&w.sameError, "same-error", false,
		"fail all jobs with the same error text instead of one that names the job")
}

func (*outageWorkload) summary(run *Run) (work, result string) {
	work = fmt.Sprintf("a healthy group that gets %d-byte messages %s, while %d jobs of another group keep failing",
		run.Size, run.pacePhrase(), run.Messages)
	return work, fmt.Sprintf("the healthy group's p99 latency was %s before the outage, %s during it and %s after it",
		showUs(run.result("before").P99), showUs(run.result("during").P99), showUs(run.result("after").P99))
}

// outage is the state of one run of outageWorkload.
type outage struct {
	*outageWorkload
	run     *Run
	jobs    string // the topic of the failing jobs
	workers []*client.Client
	beside  *paced
	lanes   []*Lane // one for each phase

	down     atomic.Bool
	attempts atomic.Uint64 // failed attempts
	done     atomic.Uint64
	again    atomic.Uint64 // acks that were refused
	first    rig.FirstError
}

func (w *outageWorkload) Run(ctx context.Context, run *Run) (err error) {
	run.hasPhases = true
	if w.outage <= 0 || w.scale <= 0 || w.calm <= 0 || run.Messages == 0 || run.Rate == 0 || run.Size < pacedBytes {
		return &SettingError{errors.New("--outage, --scale, --calm, --messages, --rate or --size is too small")}
	}
	o := &outage{outageWorkload: w, run: run, jobs: run.Group + "-jobs"}
	if o.workers, err = run.dialAll(ctx, "leasemq bench outage", run.Consumers); err != nil {
		return err
	}
	defer rig.CloseAll(o.workers)
	operator := o.workers[0]
	fill := SendOptions{Target: run.Target, Topic: o.jobs, Queues: run.Queues, Size: run.Size, Batch: rig.FillBatch, Producers: heldClients, Messages: run.Messages}
	if _, err := Send(ctx, fill); err != nil {
		return err
	}
	defer admin.DeleteTopic(context.WithoutCancel(ctx), operator, o.jobs)
	if err := operator.CreateGroupWith(ctx, run.Group, o.rules()); err != nil {
		return fmt.Errorf("bench: group %s: %w", run.Group, err)
	}
	defer cleanUpGroup(ctx, operator, run.Group, nil)
	if o.beside, err = run.newPaced(ctx, run.Group+"-beside"); err != nil {
		return err
	}
	defer o.beside.close(ctx)
	run.Extra("scale", w.scale)
	if w.scale != 1 {
		run.Note("times are scaled by %g: the outage, and the waits after failures", w.scale)
	}
	for _, phase := range outagePhases {
		o.lanes = append(o.lanes, run.Lane(phase, true))
	}
	run.Begin(0)
	return o.phases(ctx)
}

func (o *outage) scaled(d time.Duration) time.Duration {
	return max(time.Duration(float64(d)*o.scale).Truncate(time.Millisecond), 10*time.Millisecond)
}

// rules returns the rules of the profile "jobs", with its back-off scaled.
func (o *outage) rules() client.GroupOptions {
	jobs, err := protocol.ProfileNamed("jobs")
	if err != nil {
		panic(err)
	}
	wait := func(ms uint32) time.Duration { return o.scaled(time.Duration(ms) * time.Millisecond) }
	return client.GroupOptions{Profile: jobs.Name, BackOffMin: wait(jobs.Rules.BackOffMinMs), BackOffMax: wait(jobs.Rules.BackOffMaxMs)}
}

func (o *outage) phases(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	before := o.phase(ctx, o.lanes[0], func() error { return rig.Sleep(ctx, o.calm) })
	if before.err != nil {
		return before.err
	}
	var working sync.WaitGroup
	defer working.Wait()
	defer cancel()
	o.down.Store(true)
	for _, c := range o.workers {
		working.Go(func() {
			if err := o.work(ctx, c); err != nil && ctx.Err() == nil {
				o.first.Set(err)
			}
		})
	}
	during := o.phase(ctx, o.lanes[1], func() error {
		// The outage counts from the first failed attempt, because the workers may need longer to start than it lasts.
		if err := o.until(ctx, rig.StartPatience, func() bool { return o.attempts.Load() > 0 }); err != nil {
			return err
		}
		return o.until(ctx, o.scaled(o.outage), func() bool { return false })
	})
	if during.err != nil {
		return during.err
	}
	o.down.Store(false)
	// The last job's back-off can be as long as the outage, and the broker may lag by as much again.
	after := o.phase(ctx, o.lanes[2], func() error {
		return o.until(ctx, 3*o.scaled(o.outage)+time.Minute, func() bool { return o.done.Load() >= o.run.Messages })
	})
	run := o.run
	run.Count("failed_attempts", o.attempts.Load())
	run.Count("bytes_a_job", uint64(max(int64(during.heapMost)-int64(before.heap), 0))/run.Messages)
	run.Count("done", o.done.Load())
	run.Count("acks_refused", o.again.Load())
	run.MustBeZero("not_done", run.Messages-min(o.done.Load(), run.Messages))
	run.MustBeZero("dead_letters", after.metrics["dead_letters"])
	return errors.Join(after.err, o.beside.first.Get())
}

// until waits until is returns true or d has passed. It returns an error if a client fails or ctx ends.
func (o *outage) until(ctx context.Context, d time.Duration, is func() bool) error {
	for end := time.Now().Add(d); time.Now().Before(end) && !is(); {
		if err := errors.Join(o.first.Get(), o.beside.first.Get(), rig.Sleep(ctx, 20*time.Millisecond)); err != nil {
			return err
		}
	}
	return nil
}

// outagePhase is the broker's resource usage in one phase of the run.
type outagePhase struct {
	heap, heapMost uint64 // the live heap at the end, and its peak
	metrics        map[string]uint64
	err            error
}

// phase calls do. Meanwhile it records the other group's latencies in lane, and samples the broker's metrics.
func (o *outage) phase(ctx context.Context, lane *Lane, do func() error) (p outagePhase) {
	lane.begin(time.Now())
	o.beside.record.Store(lane.Recorder())
	first, err := rig.FetchMetrics(ctx, o.workers[0])
	if err != nil {
		p.err = err
		return p
	}
	watching, stop := context.WithCancel(ctx)
	var watcher sync.WaitGroup
	rssMost := uint64(0)
	look := func() {
		if metrics, err := rig.FetchMetrics(ctx, o.workers[0]); err == nil {
			p.metrics, p.heap = metrics, metrics["process_heap_live_bytes"]
			p.heapMost, rssMost = max(p.heapMost, p.heap), max(rssMost, metrics["process_rss_anon_bytes"])
		}
	}
	watcher.Go(func() {
		for rig.Sleep(watching, outageSampleInterval) == nil {
			look()
		}
	})
	p.err = do()
	stop()
	watcher.Wait()
	look()
	lane.End(time.Now())
	o.run.Count("heap_mb_"+lane.name, p.heapMost>>20)
	o.run.Count("rss_anon_mb_"+lane.name, rssMost>>20)
	o.run.Count("log_mb_"+lane.name, (p.metrics["log_appended"]-first["log_appended"])>>20)
	return p
}

// work pops jobs. It fails them during the outage, and acks them afterwards.
func (o *outage) work(ctx context.Context, c *client.Client) error {
	s, err := c.Register(ctx, o.run.Group, client.RegisterOptions{})
	if err != nil {
		return fmt.Errorf("bench: a worker: %w", err)
	}
	defer s.Close(context.WithoutCancel(ctx))
	changes := make([]client.Change, 0, outageBatch)
	for {
		batch, err := s.Pop(ctx, client.PopOptions{Topic: o.jobs, Max: outageBatch, Invisible: outageLease, Await: time.Second})
		if err != nil {
			return fmt.Errorf("bench: pop: %w", err)
		}
		switch {
		case len(batch.Deliveries) == 0:
			continue
		case o.down.Load():
			changes = changes[:0]
			for _, d := range batch.Deliveries {
				changes = append(changes, client.Change{Delivery: d, Cause: client.CauseFailed, Reason: o.reason(d)})
			}
			if _, err := s.ChangeInvisible(ctx, changes); err != nil {
				return fmt.Errorf("bench: failures: %w", err)
			}
			o.attempts.Add(uint64(len(changes)))
		default:
			results, _ := s.Ack(ctx, batch.Deliveries...)
			for i := range results {
				if results[i].Err == nil {
					o.done.Add(1)
				} else {
					o.again.Add(1)
				}
			}
		}
		batch.Release()
	}
}

// reason returns the error text of an attempt during the outage.
func (o *outage) reason(d *client.Delivery) string {
	const text = "dial tcp 10.1.4.7:5432: connect: connection refused"
	if o.sameError {
		return text
	}
	return fmt.Sprintf("charge of order %d-%d: %s", d.Queue, d.Offset, text)
}
