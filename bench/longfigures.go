package bench

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"
)

// FigureVerdict compares a figure of the broker early in a run and at its end. Each value is the mean over a twelfth
// of the time.
type FigureVerdict struct {
	Name  string  `json:"name"`  // as in leasemq stats; or descriptors, files, files_bytes: of the process and its data directory
	First float64 `json:"first"` // at a sixth of the time
	Last  float64 `json:"last"`
	Most  float64 `json:"most"`
	Bound float64 `json:"bound"` // of Last
	Why   string  `json:"why"`   // the bound is what it is
}

// Broken tells whether the figure is above its bound in the end.
func (v *FigureVerdict) Broken() bool { return v.Last > v.Bound }

// boundedFigure is a figure that must not grow with the time.
type boundedFigure struct {
	name string
	// slack is by how much it may be above one and a half of what it was: the noise, and in a run of less than some
	// minutes what belongs to the longest time for which something is kept.
	slack float64
	// again is how many bytes of it a message takes that was given out again: those are remembered for 24 h, for late
	// acks.
	again float64
	limit string // another figure that is its bound instead
}

var longFigures = []boundedFigure{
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
	{name: "copies_per_s", slack: 1_500}, // what is delayed is copied in bursts
}

// figureSeries are figures over the time.
type figureSeries struct {
	at      []time.Duration
	figures []map[string]uint64
}

func (s *figureSeries) add(at time.Duration, figures map[string]uint64) {
	s.at, s.figures = append(s.at, at), append(s.figures, figures)
}

// mean is that of a figure between two moments; ok is false where there is none.
func (s *figureSeries) mean(name string, from, to time.Duration) (mean float64, ok bool) {
	n := 0
	for i, figures := range s.figures {
		if v, has := figures[name]; has && s.at[i] > from && s.at[i] <= to {
			mean += float64(v)
			n++
		}
	}
	return mean / float64(max(n, 1)), n > 0
}

// judge compares the second half of the first sixth of the time with the last twelfth. In a short run, a slow
// restart or a pause can leave either period without a sample. That period then extends to the nearest sample.
func (s *figureSeries) judge(d time.Duration) (all []FigureVerdict, err error) {
	earlyEnd, lateStart := d/6, d-d/12
	if i := slices.IndexFunc(s.at, func(at time.Duration) bool { return at > d/12 }); i >= 0 && s.at[i] <= d/2 {
		earlyEnd = max(earlyEnd, s.at[i])
	}
	if n := len(s.at); n > 0 && s.at[n-1] > d/2 {
		lateStart = min(lateStart, s.at[n-1]-1)
	}
	s.rate("messages_copied_forward", "copies_per_s")
	for _, f := range longFigures {
		v := FigureVerdict{Name: f.name}
		var early, late bool
		v.First, early = s.mean(f.name, d/12, earlyEnd)
		v.Last, late = s.mean(f.name, lateStart, d+startPatience)
		if !early || !late {
			continue // not a figure of this broker, or of this system
		}
		for _, figures := range s.figures {
			v.Most = max(v.Most, float64(figures[f.name]))
		}
		s.bound(&v, f)
		all = append(all, v)
	}
	if len(all) == 0 {
		return nil, errors.New("bench: the run was too short for any figure")
	}
	return all, nil
}

func (s *figureSeries) bound(v *FigureVerdict, f boundedFigure) {
	newest := s.figures[len(s.figures)-1]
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

// rate makes a figure of how fast a counter grows in a second. A broker that was started anew counts from zero.
func (s *figureSeries) rate(counter, name string) {
	for i := 1; i < len(s.figures); i++ {
		before, now := s.figures[i-1], s.figures[i]
		if passed := s.at[i] - s.at[i-1]; before["epoch"] == now["epoch"] && passed > 0 {
			now[name] = uint64(float64(now[counter]-before[counter]) / passed.Seconds())
		}
	}
}

// filesOf is how many files a directory has, and what they take of the disk. They may come and go meanwhile.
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
