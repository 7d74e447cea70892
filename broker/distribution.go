package broker

import (
	"sync"
	"time"

	"github.com/leasemq/leasemq/heartbeat"
	"github.com/leasemq/leasemq/internal/histogram"
)

// Distribution counts values by upper bounds.
type Distribution struct {
	Name   string
	Bounds []int64  // in the unit that the end of Name says
	Counts []uint64 // of the values up to each bound and above the one before; the last: of those above all bounds
	Sum    int64    // of all values
	// Fine has the same values in classes that are 3 % wide; nil: they are not known so finely.
	Fine []histogram.Class
}

func distributionOf(name string, h *histogram.Histogram) Distribution {
	classes := h.Classes()
	return Distribution{name, h.Scale.Bounds, histogram.Within(classes, h.Scale.Bounds), h.Sum, classes}
}

const second, minute, hour = 1000, 60_000, 3_600_000 // in ms

var (
	workMs = histogram.NewScale(5, 10, 25, 50, 100, 250, 500, second, 2500, 5*second, 10*second, 30*second,
		minute, 2*minute, 5*minute, 10*minute, 30*minute, hour, 2*hour, 4*hour, 6*hour)
	renewalCounts = histogram.NewScale(0, 1, 2, 5, 10, 20, 50, 100, 200, 500, 1000)
	expiryLateMs  = histogram.NewScale(1, 5, 10, 25, 50, 100, 250, 500, second, 5*second, 30*second, minute)
	flushUs       = histogram.NewScale(100, 250, 500, 1000, 2500, 5000, 10_000, 25_000, 50_000, 100_000, 250_000,
		500_000, 1_000_000, 2_500_000, 10_000_000)
	flushBytes = histogram.NewScale(1<<10, 4<<10, 16<<10, 64<<10, 256<<10, 1<<20, 4<<20, 16<<20, 64<<20)
)

// leaseMeasures are distributions of what happens to leases. The section guards them.
type leaseMeasures struct {
	work     histogram.Histogram // from a grant to the ack that settles the message
	renewals histogram.Histogram // of the leases that acks have ended
	late     histogram.Histogram // from the end of a lease to its record
	granted  [1 << 13]grantTime
	groups   map[uint32]*groupMeasures // by id: those of which there is anything
	began    time.Duration             // by the monotonic clock
}

// grantTime is when a grant was made. Records have that time only as of the newest tick, which may be 250 ms old. So
// the newest grants are kept here, each in the place that the end of its number names.
type grantTime struct {
	token uint64
	ms    int64
}

func newLeaseMeasures(now time.Duration) *leaseMeasures {
	return &leaseMeasures{
		work: histogram.Histogram{Scale: workMs}, renewals: histogram.Histogram{Scale: renewalCounts}, late: histogram.Histogram{Scale: expiryLateMs},
		groups: map[uint32]*groupMeasures{}, began: now,
	}
}

func (m *leaseMeasures) grant(token uint64, ms int64) {
	m.granted[token%uint64(len(m.granted))] = grantTime{token, ms}
}

// grantMs is when the grant with a token was made, as exactly as it is known.
func (m *leaseMeasures) grantMs(token uint64, recordMs int64) int64 {
	if g := &m.granted[token%uint64(len(m.granted))]; g.token == token {
		return g.ms
	}
	return recordMs
}

// flushMeasures are distributions of the log's flushes.
type flushMeasures struct {
	mu    sync.Mutex
	times histogram.Histogram
	sizes histogram.Histogram
}

func newFlushMeasures() flushMeasures {
	return flushMeasures{times: histogram.Histogram{Scale: flushUs}, sizes: histogram.Histogram{Scale: flushBytes}}
}

func (m *flushMeasures) add(took time.Duration, bytes int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.times.Add(took.Microseconds())
	m.sizes.Add(bytes)
}

func (m *flushMeasures) distributions() []Distribution {
	m.mu.Lock()
	defer m.mu.Unlock()
	return []Distribution{distributionOf("log_flush_us", &m.times), distributionOf("log_flush_bytes", &m.sizes)}
}

// Distributions are how long things take in this broker, and how large they are, since its start.
func (e *Engine) Distributions() []Distribution {
	list := append(e.flushes.distributions(), e.delayLateness(), e.heartbeatLateness())
	sec := e.enter()
	defer sec.leave()
	m := sec.measures
	return append(list, distributionOf("lease_work_ms", &m.work), distributionOf("lease_renewals_before_ack", &m.renewals),
		distributionOf("lease_expiry_late_ms", &m.late))
}

func (e *Engine) delayLateness() Distribution {
	d := Distribution{Name: "delay_late_ms"}
	d.Bounds, d.Counts, d.Sum = e.delays.Lateness()
	return d
}

func (e *Engine) heartbeatLateness() Distribution {
	f := e.sessions.Beats()
	return lateBeats(&f)
}

func lateBeats(f *heartbeat.BeatFigures) Distribution {
	bounds := heartbeat.LateMs.Bounds
	return Distribution{"heartbeat_late_ms", bounds, histogram.Within(f.Late, bounds), f.LateSum, f.Late}
}
