package drill

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/leasemq/leasemq/internal/bench/rig"
)

// FigureVerdict compares a metric of the broker early in a run and at its end. First and Last are means over a twelfth
// of the run.
type FigureVerdict struct {
	Name  string  `json:"name"`  // a name from "leasemq stats", or descriptors, files or files_bytes
	First float64 `json:"first"` // at a sixth of the run
	Last  float64 `json:"last"`
	Most  float64 `json:"most"`
	Bound float64 `json:"bound"` // the upper bound for Last
	Why   string  `json:"why"`   // how Bound is calculated
}

// Broken reports whether the metric exceeds its bound at the end.
func (v *FigureVerdict) Broken() bool { return v.Last > v.Bound }

// boundedMetric is a metric that must not grow over time.
type boundedMetric struct {
	name string
	// slack is added to 1.5 times the early value to get the bound. It covers noise and, in a run of only a few
	// minutes, state that has not yet reached the end of its retention.
	slack float64
	// again is the growth that is allowed per redelivered message. The broker remembers those for 24 h, for late acks.
	again float64
	limit string // if set, the name of another metric that is the bound instead
}

var longMetrics = []boundedMetric{
	{name: "process_rss_anon_bytes", slack: 32 << 20, again: 256},
	{name: "descriptors", slack: 32},
	{name: "files", slack: 64},
	{name: "files_bytes", slack: 64 << 20, again: 256},
	{name: "log_segments", slack: 12},
	{name: "snapshot_bytes", slack: 2 << 20, again: 128},
	{name: "messages", slack: 50_000},
	{name: "messages_unsettled", slack: 2_000},
	{name: "messages_waiting", slack: 500},
	{name: "leases", slack: 1_000},
	{name: "dead_letters", slack: 1_000},
	{name: "settled_kept", slack: 1_000, again: 1},
	{name: "settled_kept_bytes", slack: 1 << 20, again: 64},
	{name: "producers_busy", slack: 500},
	{name: "producers", limit: "producers_made"}, // remembered for 24 h
	{name: "producer_sequences", limit: "limit_sequences"},
	{name: "unique_keys", slack: 5_000},
	{name: "delay_pending", slack: 5_000},
	{name: "delay_index_entries", slack: 20_000},
	{name: "delay_index_memory", slack: 4 << 20},
	{name: "delay_index_bytes", slack: 4 << 20},
	{name: "sessions", slack: 40},
	{name: "connections", slack: 4},
	{name: "topics", slack: 0.5},
	{name: "groups", slack: 0.5},
	{name: "copies_per_s", slack: 1_500}, // delayed messages are copied in bursts
}

// metricSeries holds samples of the metrics over time.
type metricSeries struct {
	at      []time.Duration
	metrics []map[string]uint64
}

func (s *metricSeries) add(at time.Duration, metrics map[string]uint64) {
	s.at, s.metrics = append(s.at, at), append(s.metrics, metrics)
}

// mean returns the mean of a metric after from and up to to. ok is false if that period has no sample of it.
func (s *metricSeries) mean(name string, from, to time.Duration) (mean float64, ok bool) {
	n := 0
	for i, metrics := range s.metrics {
		if v, has := metrics[name]; has && s.at[i] > from && s.at[i] <= to {
			mean += float64(v)
			n++
		}
	}
	return mean / float64(max(n, 1)), n > 0
}

// judge compares the second half of the first sixth of the time with the last twelfth. In a short run, a slow
// restart or a pause can leave either period without a sample. That period then extends to the nearest sample.
func (s *metricSeries) judge(d time.Duration) (all []FigureVerdict, err error) {
	earlyEnd, lateStart := d/6, d-d/12
	if i := slices.IndexFunc(s.at, func(at time.Duration) bool { return at > d/12 }); i >= 0 && s.at[i] <= d/2 {
		earlyEnd = max(earlyEnd, s.at[i])
	}
	if n := len(s.at); n > 0 && s.at[n-1] > d/2 {
		lateStart = min(lateStart, s.at[n-1]-1)
	}
	s.rate("messages_copied_forward", "copies_per_s")
	for _, f := range longMetrics {
		v := FigureVerdict{Name: f.name}
		var early, late bool
		v.First, early = s.mean(f.name, d/12, earlyEnd)
		v.Last, late = s.mean(f.name, lateStart, d+rig.StartPatience)
		if !early || !late {
			continue // this broker or system does not report the metric
		}
		for _, metrics := range s.metrics {
			v.Most = max(v.Most, float64(metrics[f.name]))
		}
		s.bound(&v, f)
		all = append(all, v)
	}
	if len(all) == 0 {
		return nil, errors.New("bench: the run was too short to compare any metric")
	}
	return all, nil
}

func (s *metricSeries) bound(v *FigureVerdict, f boundedMetric) {
	newest := s.metrics[len(s.metrics)-1]
	if f.limit != "" {
		v.Bound, v.Why = float64(newest[f.limit]), f.limit
		return
	}
	v.Bound, v.Why = 1.5*v.First+f.slack, fmt.Sprintf("1.5 x the first + %g", f.slack)
	if f.slack >= 1<<20 {
		v.Why = fmt.Sprintf("1.5 x the first + %g MiB", f.slack/(1<<20))
	}
	if f.again > 0 {
		v.Bound += f.again * float64(newest["messages_again"])
		v.Why += fmt.Sprintf(" + %g x messages_again", f.again)
	}
}

// rate adds the metric name, which is the growth of a counter per second. It skips intervals with a restart, which
// resets the counter.
func (s *metricSeries) rate(counter, name string) {
	for i := 1; i < len(s.metrics); i++ {
		before, now := s.metrics[i-1], s.metrics[i]
		if passed := s.at[i] - s.at[i-1]; before["epoch"] == now["epoch"] && passed > 0 {
			now[name] = uint64(float64(now[counter]-before[counter]) / passed.Seconds())
		}
	}
}

// filesOf returns the number of files below dir and their disk usage. It tolerates files that are deleted meanwhile.
func filesOf(dir string) (files, bytes uint64, err error) {
	err = filepath.WalkDir(dir, func(_ string, d fs.DirEntry, err error) error {
		if errors.Is(err, os.ErrNotExist) {
			return nil
		}
		if err != nil || d.IsDir() {
			return err
		}
		info, err := d.Info()
		if errors.Is(err, os.ErrNotExist) {
			return nil
		}
		if err != nil {
			return err
		}
		files++
		if stat, ok := info.Sys().(*syscall.Stat_t); ok {
			bytes += uint64(stat.Blocks) * 512
		}
		return nil
	})
	if err != nil {
		err = fmt.Errorf("bench: %w", err)
	}
	return files, bytes, err
}
