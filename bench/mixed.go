package bench

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/leasemq/leasemq/internal/bench/rig"
)

// mixedWorkload implements "leasemq bench mixed".
type mixedWorkload struct {
	scenario string
	scale    float64
	flags    FlagSet
}

// noScenario is the value of --scenario for sending and consuming at full speed.
const noScenario = "flat-out"

func (*mixedWorkload) About() About {
	var about strings.Builder
	for _, s := range scenarios {
		fmt.Fprintf(&about, "  %-6s %s\n", s.name, s.about)
	}
	return About{
		Name: "mixed", Short: "Send and consume at the same time, at full speed or in a scenario",
		Long: `Without a scenario, the benchmark sends, pops and acks batches at full speed, and measures
heartbeats at the same time. A scenario instead sends at a fixed rate, and consumers
(client.Consumer) simulate work on each message:

` + about.String() + `
A scenario sets the rate, message size, queues and consumers; flags override them. --scale
multiplies the durations of work, pauses and leases. It does not change rates, sizes, heartbeats or
session timeouts. The simulated work uses no CPU time. The report has the number of duplicates, how
many of them ran in another consumer, the number of renewals, and how long messages were leased.`,
	}
}

func (w *mixedWorkload) Flags(f *Flags) {
	w.flags = f.FlagSet
	f.Settings.Window, f.Settings.Duration, f.Settings.WarmUp = 4, 10*time.Second, time.Second
	f.Share(brokerSettings...)
	f.Share("batch", "producers", "consumers", "window", "compression", "rate", "duration", "warm-up", "leases")
	names := []string{noScenario}
	for _, s := range scenarios {
		names = append(names, s.name)
	}
	w.scenario = noScenario
	f.WordVar(&w.scenario, "scenario", names, "scenario to run")
	f.Float64Var(&w.scale, "scale", 1, "factor for the durations in a scenario")
}

func (w *mixedWorkload) summary(run *Run) (work, result string) {
	if w.scenario != noScenario {
		work = fmt.Sprintf("the time from send to handler in the scenario %q, with simulated work on %s %s",
			w.scenario, run.messagesPhrase(1), run.pacePhrase())
		return work, run.resultPhrase("send_to_handler")
	}
	work = fmt.Sprintf("concurrent sends, pops and acks of %s %s", run.messagesPhrase(run.Batch), run.pacePhrase())
	return work, fmt.Sprintf("%.0f messages/s were sent, and %.0f messages/s were acked",
		run.result("send").MessagesPerS, run.result("pop_ack").MessagesPerS)
}

func (w *mixedWorkload) Run(ctx context.Context, run *Run) error {
	if w.scale <= 0 || run.Duration == 0 {
		return &SettingError{errors.New("--scale or --duration is too small")}
	}
	s, ok := findScenario(w.scenario)
	useless := []string{"scale"}
	if ok {
		useless = []string{"batch", "window"}
	}
	for _, name := range useless {
		if w.flags.Changed(name) {
			return &SettingError{fmt.Errorf("--%s does not apply to --scenario %s", name, w.scenario)}
		}
	}
	if !ok {
		return run.mixed(ctx)
	}
	own := s.settings
	for name, x := range map[string]struct{ to, from *int }{
		"rate": {&run.Rate, &own.Rate}, "size": {&run.Size, &own.Size},
		"queues": {&run.Queues, &own.Queues}, "consumers": {&run.Consumers, &own.Consumers},
	} {
		if !w.flags.Changed(name) {
			*x.to = *x.from
			run.set(name, *x.from)
		}
	}
	run.Extra("scenario", s.name)
	run.Extra("scale", w.scale)
	if w.scale != 1 {
		run.Note("times are scaled by %g: work, pauses and leases; not rates, sizes, heartbeats and timeouts of sessions", w.scale)
	}
	return run.load(ctx, s.handling(w.scale))
}

// mixed sends, pops and acks at the same time, all at full speed.
func (run *Run) mixed(ctx context.Context) error {
	lane := run.Lane("send", true)
	producers, err := run.dialAll(ctx, "leasemq bench mixed", run.Producers)
	if err != nil {
		return err
	}
	defer rig.CloseAll(producers)
	consumers, err := run.dialAll(ctx, "leasemq bench mixed", run.Consumers)
	if err != nil {
		return err
	}
	defer rig.CloseAll(consumers)
	taking, err := run.newTaking(ctx, consumers)
	defer taking.cleanUp(ctx)
	if err != nil {
		return err
	}
	sending, err := run.newSending(ctx, producers, lane)
	if err != nil {
		return err
	}
	defer run.reportMixed(sending, taking)
	return run.besideHeartbeats(ctx, producers[0], func() error {
		return besideTaking(ctx, taking, func() error {
			if err := run.sendPaced(ctx, sending); err != nil {
				return err
			}
			return run.flush(ctx, producers[0], lane)
		})
	})
}

// besideTaking runs t in the background until send returns.
func besideTaking(ctx context.Context, t *taking, send func() error) error {
	working, ended := context.WithCancel(ctx)
	defer ended()
	var consumed error
	var consuming sync.WaitGroup
	consuming.Go(func() { consumed = t.run(working, ^uint64(0), time.Time{}) })
	err := send()
	ended()
	consuming.Wait()
	if errors.Is(consumed, context.Canceled) && ctx.Err() == nil {
		consumed = nil
	}
	return errors.Join(err, consumed)
}

func (run *Run) reportMixed(s *sending, t *taking) {
	sent, settled := s.sent.Load(), t.settled.Load()
	run.Extra("send", s.lane.rate())
	run.Extra("consume", t.whole.rate())
	t.report(run)
	run.Count("sent", sent)
	run.Count("settled", settled)
	run.Count("left", sent-min(settled, sent))
	run.MustBeZero("out_of_count", settled-min(settled, sent)) // more messages were acked than sent
}
