// Package timeline keeps the last hour of each group's backlog and throughput in memory, for charts.
//
// A sample is an immutable list of rows, one for each group that has anything to report. Counters in a row are totals,
// so the difference between any two samples is exact and a reader may skip the samples between them. Interval spaces
// samples so that an hour of them stays within MaxRows, however many groups there are.
package timeline

import (
	"cmp"
	"slices"
	"sync"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

const (
	// Span is how long samples are kept.
	Span = time.Hour
	// MinInterval is the time between samples unless the broker has very many groups or queues.
	MinInterval = 5 * time.Second
	// MaxRows bounds the rows of one Span, apart from the samples at its two ends. A row takes 24 bytes.
	MaxRows = 600_000
	// timePerCursor keeps sampling below 1% of a CPU, because reading a cursor takes about 1 µs.
	timePerCursor = 200 * time.Microsecond
)

// Interval returns the time from a sample to the next one. cursors measures the work that the sample took.
func Interval(rows, cursors int) time.Duration {
	return max(MinInterval, time.Duration(rows)*(Span/MaxRows), time.Duration(cursors)*timePerCursor)
}

// Row is the state of one group in a sample.
type Row struct {
	Group                     uint32 // id
	Backlog, Retrying, WaitMs uint32 // these saturate
	Done, Failed              uint32 // totals, which wrap around
}

type sample struct {
	at   time.Duration // monotonic time
	read time.Duration // when the rows were read; before at if the sample repeats an earlier one
	rows []Row         // by group id
}

// Timeline holds the samples. It is safe for concurrent use, and the zero value is empty.
type Timeline struct {
	mu      sync.Mutex
	samples []sample // oldest first
}

// Add appends a sample and takes ownership of rows. at is a monotonic time.
func (t *Timeline) Add(at time.Duration, rows []Row) {
	slices.SortFunc(rows, func(a, b Row) int { return cmp.Compare(a.Group, b.Group) })
	t.mu.Lock()
	defer t.mu.Unlock()
	t.push(sample{at, at, rows})
}

// Repeat appends a sample that shares the rows of the newest one, which must exist. Only its wait times grow.
func (t *Timeline) Repeat(at time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	s := t.samples[len(t.samples)-1]
	s.at = at
	t.push(s)
}

// push keeps one sample from before the span, because the first point's counts begin there.
func (t *Timeline) push(s sample) {
	t.samples = append(t.samples, s)
	t.samples = slices.Delete(t.samples, 0, max(firstSince(t.samples, s.at-Span)-1, 0))
}

func firstSince(samples []sample, at time.Duration) int {
	i, _ := slices.BinarySearchFunc(samples, at, func(s sample, at time.Duration) int { return cmp.Compare(s.at, at) })
	return i
}

// View is a selection of samples, from which series are computed without a lock.
type View struct {
	now     time.Duration
	samples []sample // the first one is only the base of the second one's counts
}

// View selects at most maxPoints evenly spaced samples of the last span, always including the newest.
func (t *Timeline) View(now, span time.Duration, maxPoints int) View {
	t.mu.Lock()
	defer t.mu.Unlock()
	v := View{now: now}
	if len(t.samples) == 0 {
		return v
	}
	first := min(firstSince(t.samples, now-span), len(t.samples)-1)
	stride := (len(t.samples) - first + maxPoints - 1) / maxPoints
	i := len(t.samples) - 1
	for ; i >= first; i -= stride {
		v.samples = append(v.samples, t.samples[i])
	}
	v.samples = append(v.samples, t.samples[max(i, 0)])
	slices.Reverse(v.samples)
	return v
}

// Group returns the series of one group.
func (v View) Group(id uint32) []protocol.TimelinePoint {
	return v.series(func(p *protocol.TimelinePoint, before, s *sample) {
		s.addTo(p, before.row(id), s.row(id))
	})
}

// Sum returns the sums over the groups that include accepts, with the longest of their wait times.
func (v View) Sum(include func(id uint32) bool) []protocol.TimelinePoint {
	return v.series(func(p *protocol.TimelinePoint, before, s *sample) {
		earlier := before.rows
		for _, row := range s.rows {
			for len(earlier) > 0 && earlier[0].Group < row.Group {
				earlier = earlier[1:]
			}
			var base Row
			if len(earlier) > 0 && earlier[0].Group == row.Group {
				base = earlier[0]
			}
			if include(row.Group) {
				s.addTo(p, base, row)
			}
		}
	})
}

func (v View) series(fill func(p *protocol.TimelinePoint, before, s *sample)) []protocol.TimelinePoint {
	points := make([]protocol.TimelinePoint, max(len(v.samples)-1, 0))
	for i := range points {
		before, s := &v.samples[i], &v.samples[i+1]
		points[i].AgeMs = uint32(max(v.now-s.at, 0).Milliseconds())
		points[i].IntervalMs = uint32((s.at - before.at).Milliseconds())
		fill(&points[i], before, s)
	}
	return points
}

// row returns the row of a group, or zeroes.
func (s *sample) row(id uint32) Row {
	if i, ok := slices.BinarySearchFunc(s.rows, id, func(r Row, id uint32) int { return cmp.Compare(r.Group, id) }); ok {
		return s.rows[i]
	}
	return Row{}
}

// addTo adds a row of s to a point. base is the group's row in the previous sample.
func (s *sample) addTo(p *protocol.TimelinePoint, base, row Row) {
	if row.Group == 0 {
		return
	}
	p.Backlog += uint64(row.Backlog)
	p.Retrying += uint64(row.Retrying)
	p.Done += uint64(row.Done - base.Done)
	p.Failed += uint64(row.Failed - base.Failed)
	if row.WaitMs > 0 {
		p.WaitMs = max(p.WaitMs, uint64(row.WaitMs)+uint64((s.at-s.read).Milliseconds()))
	}
}
