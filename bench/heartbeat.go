package bench

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/client/admin"
	"github.com/leasemq/leasemq/internal/bench/rig"
	"github.com/leasemq/leasemq/internal/system/plumbing"
	"github.com/leasemq/leasemq/protocol"
)

const (
	// fullSpeedFor is how long messages are sent at full speed to measure the maximum rate.
	fullSpeedFor = 2 * time.Second
	// mostHeartbeatCPU is the goal for the broker's CPU time, in percent of one core.
	mostHeartbeatCPU = 15
	// mostHeartbeatP99 is the goal for the latency of heartbeats under load.
	mostHeartbeatP99 = 5 * time.Millisecond
)

// heartbeatWorkload implements "leasemq bench heartbeat".
type heartbeatWorkload struct {
	sessions, connections, pops int
	interval                    time.Duration
	flags                       FlagSet
}

func (*heartbeatWorkload) About() About {
	return About{
		Name: "heartbeat", Short: "Measure the cost and latency of heartbeats of many sessions",
		Long: `Registers --sessions sessions over --connections connections and keeps them alive. Each connection
sends the heartbeats of its sessions in one write, and the connections take turns within --interval.

The first half of --duration, called quiet, has no other load and shows what heartbeats cost the
broker. In the second half, called busy, --pops pops wait while messages are sent at --rate, or at
half of the measured maximum rate. Latency is the time from the start of a connection's write until
all of its heartbeats are answered.

--check requires that no session ends, that heartbeats use at most 15% of one core of the broker,
and that the p99 of the busy half is at most 5 ms.`,
	}
}

func (w *heartbeatWorkload) Flags(f *Flags) {
	w.flags = f.FlagSet
	f.Settings.Window, f.Settings.Size, f.Settings.Duration = 4, 256, 30*time.Second
	f.Share(brokerSettings...)
	f.Share("batch", "producers", "window", "rate", "duration")
	f.IntVar(&w.sessions, "sessions", 100_000, "number of sessions")
	f.IntVar(&w.connections, "connections", 200, "number of connections; up to 1,024 sessions share one")
	f.IntVar(&w.pops, "pops", 1000, "number of waiting pops in the second half, each from a different session")
	f.DurationVar(&w.interval, "interval", 3*time.Second, "heartbeat interval; the session timeout is 10/3 of it")
}

func (w *heartbeatWorkload) summary(run *Run) (work, result string) {
	work = fmt.Sprintf("heartbeats of %s every %v, first alone and then beside sends of %s %s",
		plural(w.sessions, "session"), w.interval, run.messagesPhrase(run.Batch), run.pacePhrase())
	return work, fmt.Sprintf("the heartbeats cost the broker %d%% of a core, and their p99 latency beside the sends was %s",
		run.report.Counters["heartbeat_cpu_percent"], showUs(run.result("busy").P99))
}

// check returns an error for invalid or conflicting flags.
func (w *heartbeatWorkload) check(run *Run) error {
	switch {
	case w.sessions < 1 || w.connections < 1 || w.connections > w.sessions:
		return &SettingError{errors.New("--sessions or --connections is less than one, or there are more connections than sessions")}
	case w.sessions > w.connections*mostConnSessions:
		return &SettingError{fmt.Errorf("--sessions: up to %d share a connection, which takes --connections %d",
			mostConnSessions, (w.sessions+mostConnSessions-1)/mostConnSessions)}
	case w.pops < 0 || w.pops > min(w.sessions, protocol.MaxWaitingPops):
		return &SettingError{fmt.Errorf("--pops is less than 0, or more than --sessions or %d", protocol.MaxWaitingPops)}
	case w.interval < 100*time.Millisecond || w.interval > time.Minute:
		return &SettingError{errors.New("--interval is out of range: 100ms to 1m")}
	case run.Duration < 4*w.interval:
		return &SettingError{errors.New("--duration is less than four times --interval")}
	}
	return nil
}

// beatingSessions is the state of one run of heartbeatWorkload.
type beatingSessions struct {
	*heartbeatWorkload
	run     *Run
	raw     *rawWorkers
	epoch   time.Time                // the origin of the connections' turns
	record  atomic.Pointer[Recorder] // the recorder of the current phase
	lane    atomic.Pointer[Lane]     // the lane of the current phase
	refused atomic.Uint64            // heartbeats of sessions that have ended
	failure rig.FirstError           // the first error of a connection
}

func (w *heartbeatWorkload) Run(ctx context.Context, run *Run) error {
	run.hasPhases = true
	if w.pops > w.sessions && !w.flags.Changed("pops") {
		w.pops = w.sessions
		run.set("pops", w.pops)
	}
	if err := w.check(run); err != nil {
		return err
	}
	clients, err := run.dialAll(ctx, "leasemq bench heartbeat", run.Producers)
	if err != nil {
		return err
	}
	defer rig.CloseAll(clients)
	if err := w.checkSessionLimit(ctx, clients[0]); err != nil {
		return err
	}
	ms := uint32(w.interval.Milliseconds())
	rules := protocol.GroupRules{HeartbeatMs: ms, SessionTimeoutMs: max(ms*10/3, protocol.MinSessionTimeoutMs)}
	if err := plumbing.CreateGroup(ctx, clients[0], run.Group, rules); err != nil {
		return fmt.Errorf("bench: group %s: %w", run.Group, err)
	}
	defer cleanUpGroup(ctx, clients[0], run.Group, nil)
	if run.Rate == 0 {
		if err := run.useHalfMaxRate(ctx, clients); err != nil {
			return err
		}
	}
	b := &beatingSessions{heartbeatWorkload: w, run: run, epoch: time.Now()}
	b.useLane(newLane("", 0)) // discard measurements until the first phase begins
	b.raw = &rawWorkers{
		target: run.Target, group: run.Group, every: w.interval, info: "leasemq bench heartbeat",
		share: (w.sessions + w.connections - 1) / w.connections, keep: b.keep,
	}
	defer b.raw.close()
	began := time.Now()
	err = b.raw.register(ctx, w.sessions)
	if err == nil {
		run.Count("registered_per_s", uint64(float64(w.sessions)/time.Since(began).Seconds()))
		err = b.measure(ctx, clients)
	}
	close(b.raw.ending)
	b.raw.beating.Wait()
	return errors.Join(err, b.failure.Get())
}

// checkSessionLimit returns an error if the broker's session limit is too low for the run.
func (w *heartbeatWorkload) checkSessionLimit(ctx context.Context, c *client.Client) error {
	metrics, err := rig.FetchMetrics(ctx, c)
	if err != nil {
		return err
	}
	if most, there := metrics["limit_sessions"], metrics["sessions"]; there+uint64(w.sessions) > most {
		return &SettingError{fmt.Errorf("--sessions: the broker has %d, and takes %d in all (--limit sessions=%d)", there, most, most)}
	}
	return nil
}

// useHalfMaxRate measures the broker's maximum send rate, and sets the run's rate to half of it.
func (run *Run) useHalfMaxRate(ctx context.Context, clients []*client.Client) error {
	lane := newLane("flat out", run.Size)
	s, err := run.newSending(ctx, clients, lane)
	if err != nil {
		return err
	}
	began := time.Now()
	lane.begin(began)
	if err := s.run(ctx, newPacer(began, began.Add(fullSpeedFor), 0, 0)); err != nil {
		return err
	}
	run.Rate = max(int(lane.rate().MessagesPerS/2), 1)
	run.Extra("scheduled_per_s", run.Rate) // the flag names a row of a sweep, so it must be the same in each round
	return nil
}

// useLane directs the measurements of further heartbeats to l.
func (b *beatingSessions) useLane(l *Lane) {
	b.record.Store(l.Recorder())
	b.lane.Store(l)
}

// keep sends the heartbeats of a connection's sessions until the run ends.
func (b *beatingSessions) keep(c *workerConn) error {
	c.refused = &b.refused
	turn := b.interval * time.Duration(c.number) / time.Duration(b.connections)
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		timer.Reset(b.interval - (time.Since(b.epoch)-turn)%b.interval)
		select {
		case <-timer.C:
		case <-b.raw.ending:
			return nil
		}
		record, lane, began := b.record.Load(), b.lane.Load(), time.Now()
		err := c.askAll(protocol.OpHeartbeat, len(c.sessions), func(i int, dst []byte) []byte {
			return (&protocol.HeartbeatRequest{Session: c.sessions[i]}).Append(dst)
		}, nil)
		if err != nil {
			record.Fail(len(c.sessions))
			b.failure.Set(err)
			return err
		}
		now := time.Now()
		record.Record(began, now.Sub(began), len(c.sessions))
		lane.End(now)
	}
}

// measure runs the quiet half and then the busy half.
func (b *beatingSessions) measure(ctx context.Context, clients []*client.Client) error {
	run := b.run
	quiet, busy, send := run.Lane("quiet", true), run.Lane("busy", true), run.Lane("send", false)
	quiet.size, busy.size = 0, 0
	sending, err := run.newSending(ctx, clients, send)
	if err != nil {
		return err
	}
	run.Begin(0)
	half := run.Duration / 2
	b.useLane(quiet)
	m := newMonitor(ctx, run)
	defer m.close()
	before := m.sample(ctx, heartbeatPatience)
	if err := rig.Sleep(ctx, half); err != nil {
		return err
	}
	after := m.sample(ctx, heartbeatPatience)
	if !before.complete || !after.complete {
		return fmt.Errorf("bench: the broker did not report its metrics within %v", heartbeatPatience)
	}
	run.Extra("heartbeat_cpu_cores", cores(&before, &after))
	run.Count("heartbeat_cpu_percent", uint64(100*cores(&before, &after)+0.5))
	run.report.always = append(run.report.always, Goal{Metric: "heartbeat_cpu_percent", Most: true, Bound: mostHeartbeatCPU},
		latencyGoal(busy.name, "p99", mostHeartbeatP99))

	waiting, err := b.startWaitingPops(ctx, clients[0])
	if err != nil {
		return err
	}
	defer waiting.conn.Close()
	began := time.Now()
	for _, l := range []*Lane{busy, send} {
		l.begin(began)
	}
	b.useLane(busy)
	if err := sending.run(ctx, newPacer(began, began.Add(half), run.Rate, 0)); err != nil {
		return err
	}
	if err := rig.Sleep(ctx, time.Until(began.Add(half))); err != nil { // the last batch may have finished early
		return err
	}
	metrics, err := rig.FetchMetrics(ctx, clients[0])
	if err != nil {
		return err
	}
	run.Count("pops_waiting", metrics["pops_parked"])
	run.report.always = append(run.report.always, Goal{Metric: "pops_waiting", Bound: float64(b.pops)})
	groups, err := admin.ListGroups(ctx, clients[0])
	if err != nil {
		return fmt.Errorf("bench: groups: %w", err)
	}
	live := 0
	for i := range groups {
		if groups[i].Name == run.Group {
			live = int(groups[i].Sessions)
		}
	}
	run.Count("sessions", uint64(live))
	run.MustBeZero("sessions_lost", uint64(b.sessions-live))
	run.MustBeZero("heartbeats_refused", b.refused.Load())
	return nil
}

// startWaitingPops sends pops for an empty topic, which then wait in the broker. The caller must close the returned
// connection.
func (b *beatingSessions) startWaitingPops(ctx context.Context, c *client.Client) (*FrameConn, error) {
	topic := b.run.Group + "-empty"
	if err := b.run.needTopic(ctx, c, topic, b.run.Queues); err != nil {
		return nil, err
	}
	h, err := b.run.Target.DialFrameConn(ctx)
	if err != nil {
		return nil, err
	}
	pop := protocol.PopRequest{Topic: topic, Max: 1, AwaitMs: protocol.MaxAwaitMs}
	sessions := make([]uint64, 0, b.sessions)
	for _, c := range b.raw.conns {
		sessions = append(sessions, c.sessions...)
	}
	err = h.sendAll(protocol.OpPop, b.pops, func(i int, dst []byte) []byte {
		pop.Session = sessions[i*len(sessions)/b.pops] // spread over the connections
		return pop.Append(dst)
	})
	if err != nil {
		h.conn.Close()
		return nil, err
	}
	return h, nil
}
