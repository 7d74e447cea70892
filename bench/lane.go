package bench

import (
	"sync"
	"time"

	"github.com/leasemq/leasemq/internal/bench/rig"
)

// Lane collects the measurements of one kind of operation in a report, such as sends, pops with their acks, or the time
// from a send to a handler. Many goroutines write to its Recorders, and the run's sampler gathers them periodically.
type Lane struct {
	name string
	main bool // goals that name no lane apply to this one
	size int  // bytes per body

	mu        sync.Mutex
	recorders []*Recorder
	turn      int       // selects the next recorder to share, once there are mostRecorders
	total     Histogram // gathered so far, warm-up excluded
	errors    uint64
	from, to  time.Time // the measured period, after the warm-up; to is zero until End
	flushed   time.Time // when the log was on disk; zero if the run did not wait for that
}

// Recorder records measurements for a lane. It is safe for concurrent use. Its mutex is held for tens of nanoseconds
// per batch, so it is rarely contended.
type Recorder struct {
	mu         sync.Mutex
	from       time.Time // operations that began earlier belong to the warm-up
	now, spare *Histogram
	warm       uint64 // warm-up messages since the last gather
	errors     uint64 // failed messages since the last gather
}

// newLane returns a lane whose clock starts now. Run.Begin restarts the clocks of a run's lanes.
func newLane(name string, size int) *Lane { return &Lane{name: name, size: size, from: time.Now()} }

// mostRecorders bounds the cost of a lane. Each recorder takes up to 0.6 MB of memory, and 0.2 ms of CPU time per
// gather, which the broker then lacks.
const mostRecorders = 8

// Recorder returns a recorder for one goroutine. Once the lane has enough recorders, it returns a shared one.
func (l *Lane) Recorder() *Recorder {
	l.mu.Lock()
	defer l.mu.Unlock()
	if n := len(l.recorders); n >= mostRecorders {
		l.turn++
		return l.recorders[l.turn%n]
	}
	c := &Recorder{from: l.from, now: new(Histogram), spare: new(Histogram)}
	l.recorders = append(l.recorders, c)
	return c
}

// begin sets the start of the measured period.
func (l *Lane) begin(from time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.from = from
	for _, c := range l.recorders {
		c.mu.Lock()
		c.from = from
		c.mu.Unlock()
	}
}

// Record counts an operation on n messages that began, or was due, at began and lasted for took. An operation that
// began in the warm-up counts only towards the throughput over time.
func (c *Recorder) Record(began time.Time, took time.Duration, n int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if began.Before(c.from) {
		c.warm += uint64(n)
		return
	}
	c.now.Record(took, n)
}

// Fail counts n messages for which a call failed.
func (c *Recorder) Fail(n int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.errors += uint64(n)
}

// End stops the lane's clock at the given time. If it is called several times, the latest time counts.
func (l *Lane) End(at time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if at.After(l.to) {
		l.to = at
	}
}

// Flushed extends the lane's clock to the time at which the log was on disk. End marks the last answer.
func (l *Lane) Flushed(at time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.flushed = at
}

// laneInterval holds the measurements of a lane between two calls of gather.
type laneInterval struct {
	h    Histogram
	warm uint64
}

// gather empties the recorders, adds their measurements to the lane's total, and returns them.
func (l *Lane) gather() (s laneInterval) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, c := range l.recorders {
		c.mu.Lock()
		full, warm, failed := c.now, c.warm, c.errors
		c.now, c.spare, c.warm, c.errors = c.spare, nil, 0, 0
		c.mu.Unlock()
		s.h.Merge(full)
		s.warm += warm
		l.errors += failed
		full.Reset()
		c.mu.Lock()
		c.spare = full
		c.mu.Unlock()
	}
	l.total.Merge(&s.h)
	return s
}

// rate returns the lane's totals so far.
func (l *Lane) rate() Rate {
	l.gather()
	l.mu.Lock()
	defer l.mu.Unlock()
	to := l.to
	if to.IsZero() {
		to = time.Now()
	}
	answered := max(to.Sub(l.from), time.Nanosecond)
	r := rateOf(&l.total, l.errors, l.size, max(l.flushed.Sub(l.from), answered))
	if !l.flushed.IsZero() {
		r.Answered = float64(r.Messages) / answered.Seconds()
		r.FlushSeconds = max(l.flushed.Sub(to), 0).Seconds()
	}
	return r
}

// percentiles returns the points of the lane's percentile plot.
func (l *Lane) percentiles() (points []Percentile) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.total.Count() == 0 {
		return nil
	}
	for _, p := range percentilePoints {
		points = append(points, Percentile{P: p, Us: rig.Microseconds(l.total.Quantile(p / 100))})
	}
	return points
}

// percentilePoints stop at 99.999, above which a run of several million messages has about a hundred left.
var percentilePoints = []float64{
	0, 10, 20, 30, 40, 50, 60, 70, 75, 80, 85, 90, 92.5, 95, 96, 97, 98, 99, 99.5, 99.75, 99.9, 99.95, 99.99, 99.995, 99.999, 100,
}
