package bench

import (
	"context"
	"fmt"
	"time"

	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/internal/bench/rig"
)

// Point is one sample of a run. It covers the interval since the previous sample.
type Point struct {
	At     float64              `json:"t_s"`               // the interval's end, since the start of the warm-up
	Warm   bool                 `json:"warm_up,omitempty"` // the interval began in the warm-up
	Lanes  map[string]LanePoint `json:"lanes"`
	Broker *BrokerPoint         `json:"broker,omitempty"` // nil if the broker did not answer in time
}

// LanePoint is one lane's part of a sample. The percentiles cover the operations that ended in the interval, and are
// zero in the warm-up.
type LanePoint struct {
	MessagesPerS float64 `json:"msgs_per_s"`
	P50          float64 `json:"p50_us"`
	P99          float64 `json:"p99_us"`
	Max          float64 `json:"max_us"`
}

// BrokerPoint is the broker's resource usage in a sample.
type BrokerPoint struct {
	Cores     float64 `json:"cpu_cores"`      // CPU time divided by elapsed time
	RSSAnon   uint64  `json:"rss_anon_bytes"` // anonymous memory; 0 if the system does not report it
	GCCycles  uint64  `json:"gc_cycles"`
	GCPauseUs uint64  `json:"gc_pause_us"` // the sum of the pauses
	Appended  uint64  `json:"log_appended"`
	Synced    uint64  `json:"log_synced"`

	LogBytes      uint64 `json:"log_bytes"`      // the size of the retained log
	SnapshotBytes uint64 `json:"snapshot_bytes"` // the size of the newest snapshot
}

// BrokerUse is the broker's resource usage over the whole run.
type BrokerUse struct {
	Source      string  `json:"source"`       // the source of the CPU time and the memory
	Cores       float64 `json:"cpu_cores"`    // mean, warm-up excluded
	RSSAnonMax  uint64  `json:"rss_anon_max"` // the peak of the samples
	GCCycles    uint64  `json:"gc_cycles"`
	GCPauseUs   uint64  `json:"gc_pause_us"`
	GCPauseMax  uint64  `json:"gc_pause_us_max"` // since the broker's start
	LogAppended uint64  `json:"log_appended"`    // bytes, during the run
}

// processUse is the CPU time and the anonymous memory of a process.
type processUse struct {
	cpu     time.Duration
	rssAnon uint64
}

// monitor samples the broker's metrics over a separate connection. For a child process, it takes CPU time and memory
// from /proc if that is available.
type monitor struct {
	c      *client.Client // nil if there is no broker or it is unreachable
	pid    int            // 0 if /proc is not used
	before brokerSample
	first  brokerSample // the first sample after the warm-up
	last   brokerSample
	rssMax uint64
}

type brokerSample struct {
	at       time.Time
	use      processUse
	metrics  map[string]uint64
	complete bool
}

func newMonitor(ctx context.Context, run *Run) *monitor {
	m := &monitor{}
	if run.Target.Addr == "" {
		return m
	}
	if c, err := client.Dial(ctx, run.Target.Addr, run.options("leasemq bench monitor")); err == nil {
		m.c = c
	}
	if run.child != nil {
		if _, err := processOf(run.child.PID()); err == nil {
			m.pid = run.child.PID()
		}
	}
	m.before = m.sample(ctx, time.Second)
	return m
}

func (m *monitor) close() {
	if m.c != nil {
		m.c.Close()
	}
}

// sample fetches the broker's metrics. The result is incomplete if the broker does not answer within patience.
func (m *monitor) sample(ctx context.Context, patience time.Duration) (s brokerSample) {
	s.at = time.Now()
	if m.c == nil {
		return s
	}
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	metrics, err := rig.FetchMetrics(ctx, m.c)
	if err != nil {
		return s
	}
	s.at, s.metrics, s.complete = time.Now(), metrics, true
	s.use = processUse{cpu: time.Duration(metrics["process_cpu_us"]) * time.Microsecond, rssAnon: metrics["process_rss_anon_bytes"]}
	if m.pid != 0 {
		if use, err := processOf(m.pid); err == nil {
			s.use = use
		}
	}
	return s
}

// watch adds samples to the run's report until ctx ends.
func (m *monitor) watch(ctx context.Context, run *Run) {
	every := run.interval()
	tick := time.NewTicker(every)
	defer tick.Stop()
	before, shown := run.began, run.began
	var messages float64 // in the first lane, including the warm-up
	for done := false; !done; {
		select {
		case <-tick.C:
		case <-ctx.Done():
			done = true
		}
		now := time.Now()
		took := now.Sub(before)
		if took <= 0 || done && took < every/4 { // too short for a sample; the totals still count it
			continue
		}
		p := Point{At: now.Sub(run.began).Seconds(), Warm: before.Before(run.from), Lanes: map[string]LanePoint{}}
		for _, l := range run.lanes {
			p.Lanes[l.name] = l.point(took)
		}
		if len(run.lanes) > 0 {
			messages += p.Lanes[run.lanes[0].name].MessagesPerS * took.Seconds()
		}
		p.Broker = m.point(context.WithoutCancel(ctx), every, !p.Warm)
		run.report.Series = append(run.report.Series, p)
		before = now
		if run.progress != nil && now.Sub(shown) >= time.Second-every/2 {
			shown = now
			writeProgress(run.progress, run.lanes, &p, run.timeLeft(now, messages))
		}
	}
	run.report.Broker = m.sum()
}

// point gathers the lane's measurements for a sample that lasted for took.
func (l *Lane) point(took time.Duration) LanePoint {
	s := l.gather()
	return LanePoint{
		MessagesPerS: float64(s.h.Count()+s.warm) / took.Seconds(),
		P50:          rig.Microseconds(s.h.Quantile(0.5)), P99: rig.Microseconds(s.h.Quantile(0.99)), Max: rig.Microseconds(s.h.Max()),
	}
}

func (m *monitor) point(ctx context.Context, patience time.Duration, counts bool) *BrokerPoint {
	s := m.sample(ctx, patience)
	if !s.complete {
		return nil
	}
	before := m.before
	m.before = s
	if !before.complete {
		return nil
	}
	if counts {
		if !m.first.complete {
			m.first = before
		}
		m.last = s
		m.rssMax = max(m.rssMax, s.use.rssAnon)
	}
	return &BrokerPoint{
		Cores: cores(&before, &s), RSSAnon: s.use.rssAnon,
		GCCycles: grown(&before, &s, "gc_cycles"), GCPauseUs: grown(&before, &s, "gc_pause_us_total"),
		Appended: s.metrics["log_appended"], Synced: s.metrics["log_synced"],
		LogBytes: rig.LogBytes(s.metrics), SnapshotBytes: s.metrics["snapshot_bytes"],
	}
}

func (m *monitor) sum() *BrokerUse {
	if !m.last.complete {
		return nil
	}
	u := &BrokerUse{
		Source: "STATS", Cores: cores(&m.first, &m.last), RSSAnonMax: m.rssMax,
		GCCycles: grown(&m.first, &m.last, "gc_cycles"), GCPauseUs: grown(&m.first, &m.last, "gc_pause_us_total"),
		GCPauseMax: m.last.metrics["gc_pause_us_max"], LogAppended: grown(&m.first, &m.last, "log_appended"),
	}
	switch {
	case m.pid != 0:
		u.Source = fmt.Sprintf("/proc/%d", m.pid)
	case m.last.use == processUse{}:
		u.Source = "none: this system does not tell"
	}
	return u
}

func cores(a, b *brokerSample) float64 {
	took := b.at.Sub(a.at).Seconds()
	if took <= 0 {
		return 0
	}
	return max((b.use.cpu-a.use.cpu).Seconds()/took, 0)
}

func grown(a, b *brokerSample, name string) uint64 {
	return b.metrics[name] - min(a.metrics[name], b.metrics[name])
}
