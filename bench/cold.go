package bench

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/leasemq/leasemq/bench/internal/rig"
	"github.com/leasemq/leasemq/codec"
)

// coldWorkload implements "leasemq bench cold".
type coldWorkload struct{ backlog int64 }

func (*coldWorkload) About() About {
	return About{
		Name: "cold", Short: "Measure sends while a backlog is read from disk",
		Long: `Fills a topic, flushes it, and evicts it from the page cache. It then sends to another topic at full
speed in three phases of --duration each: alone, while consumers read the backlog from disk, and
alone again. The report has the three send rates, the second rate as a share of the mean of the
others, and the latency of heartbeats.

The benchmark needs access to the broker's files, so it requires --embedded.`,
	}
}

func (w *coldWorkload) Flags(f *Flags) {
	f.Settings.Embedded, f.Settings.Fsync, f.Settings.Window, f.Settings.Duration = true, "interval", 4, 10*time.Second
	w.backlog = 20 << 30
	f.Share(brokerSettings...)
	f.Share("batch", "producers", "consumers", "window", "duration")
	f.BytesVar(&w.backlog, "backlog", "size of the backlog in the log")
}

func (w *coldWorkload) summary(run *Run) (work, result string) {
	work = fmt.Sprintf("sends of %s while consumers read a backlog of %d MiB from disk", run.messagesPhrase(run.Batch), w.backlog>>20)
	return work, fmt.Sprintf("%.0f messages/s, which is %d%% of the rate without those reads",
		run.result("send").MessagesPerS, run.report.Counters["sends_kept_percent"])
}

func (w *coldWorkload) Run(ctx context.Context, run *Run) error {
	run.hasPhases = true
	messages := uint64(w.backlog) / uint64(codec.Padded(recordHeadBytes+run.Size))
	if !run.Embedded || run.Duration == 0 || w.backlog < 0 || messages == 0 {
		return &SettingError{errors.New("--embedded is off, or --duration or --backlog is too small")}
	}
	consumers, err := run.dialAll(ctx, "leasemq bench cold", run.Consumers)
	if err != nil {
		return err
	}
	defer rig.CloseAll(consumers)
	producers, err := run.dialAll(ctx, "leasemq bench cold", run.Producers)
	if err != nil {
		return err
	}
	defer rig.CloseAll(producers)
	taking, err := run.newTaking(ctx, consumers)
	defer taking.cleanUp(ctx)
	if err != nil {
		return err
	}
	filled, err := run.fill(ctx, run.Producers, messages, true)
	run.Extra("fill", filled)
	if err != nil {
		return err
	}
	if _, err := rig.DropCache(run.dir); err != nil {
		return err
	}
	run.Topic += "-live"
	var parts [3]*sending // alone, during the read, and alone again
	for i, name := range []string{"alone", "send", "alone again"} {
		if parts[i], err = run.newSending(ctx, producers, run.Lane(name, i == 1)); err != nil {
			return err
		}
	}
	err = run.besideHeartbeats(ctx, producers[0], func() error { return run.cold(ctx, parts, taking) })
	taking.report(run)
	if err != nil {
		return err
	}
	rate := func(i int) float64 { return parts[i].lane.rate().MessagesPerS }
	if alone := (rate(0) + rate(2)) / 2; alone > 0 {
		run.Count("sends_kept_percent", uint64(100*rate(1)/alone))
	}
	if read := taking.settled.Load(); read >= messages {
		run.noteDoubt("the backlog ran out early, so the send rate beside it is too high; raise --backlog")
	}
	return nil
}

// cold runs the three phases of sends. During the second one, consumers read the backlog.
func (run *Run) cold(ctx context.Context, parts [3]*sending, taking *taking) error {
	for i, s := range parts {
		began := time.Now()
		s.lane.begin(began)
		p := newPacer(began, began.Add(run.Duration), 0, 0)
		if i != 1 {
			if err := s.run(ctx, p); err != nil {
				return err
			}
			continue
		}
		for _, l := range []*Lane{taking.whole, taking.pops, taking.acks} {
			l.begin(began)
		}
		if err := besideTaking(ctx, taking, func() error { return s.run(ctx, p) }); err != nil {
			return fmt.Errorf("bench: beside the reading: %w", err)
		}
	}
	return nil
}
