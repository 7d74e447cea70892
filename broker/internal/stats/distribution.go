package stats

import (
	"sync"
	"time"

	"github.com/leasemq/leasemq/internal/container/histogram"
	"github.com/leasemq/leasemq/lease"
)

// Distribution is a snapshot of a histogram.
type Distribution struct {
	Name   string
	Bounds []int64  // inclusive upper bounds, in the unit that ends Name
	Counts []uint64 // one count per bound, not cumulative, and a last one for larger values
	Sum    int64    // of all values
	// Fine has the same values in buckets that are 3% wide, or is nil if they are not known that precisely.
	Fine []histogram.Class
}

// DistributionOf returns a snapshot of h.
func DistributionOf(name string, h *histogram.Histogram) Distribution {
	classes := h.Classes()
	return Distribution{name, h.Scale.Bounds, histogram.Within(classes, h.Scale.Bounds), h.Sum, classes}
}

const second, minute, hour = 1000, 60_000, 3_600_000 // in ms

var (
	// WorkMs is the scale for the time from a grant to its ack.
	WorkMs = histogram.NewScale(5, 10, 25, 50, 100, 250, 500, second, 2500, 5*second, 10*second, 30*second,
		minute, 2*minute, 5*minute, 10*minute, 30*minute, hour, 2*hour, 4*hour, 6*hour)
	renewalCounts = histogram.NewScale(0, 1, 2, 5, 10, 20, 50, 100, 200, 500, 1000)
	expiryLateMs  = histogram.NewScale(1, 5, 10, 25, 50, 100, 250, 500, second, 5*second, 30*second, minute)
	flushUs       = histogram.NewScale(100, 250, 500, 1000, 2500, 5000, 10_000, 25_000, 50_000, 100_000, 250_000,
		500_000, 1_000_000, 2_500_000, 10_000_000)
	flushBytes = histogram.NewScale(1<<10, 4<<10, 16<<10, 64<<10, 256<<10, 1<<20, 4<<20, 16<<20, 64<<20)
)

// Leases holds the measurements of leases. The journal lock guards it.
type Leases struct {
	Work     histogram.Histogram // from a grant to the ack that settles the message
	Renewals histogram.Histogram // renewals per acked lease
	Late     histogram.Histogram // from the end of a lease to the record of its expiry
	granted  [1 << 13]grantTime
	Groups   map[uint32]*Group // by id; only groups that have measurements
	Began    time.Duration     // by the monotonic clock
}

// grantTime is the exact time of a grant. Records have only the time of the last tick, which may be 250 ms old, so
// recent grants are kept in a table that is indexed by their token.
type grantTime struct {
	token uint64
	ms    int64
}

// NewLeases returns empty measurements that begin at the monotonic time now.
func NewLeases(now time.Duration) *Leases {
	return &Leases{
		Work: histogram.Histogram{Scale: WorkMs}, Renewals: histogram.Histogram{Scale: renewalCounts}, Late: histogram.Histogram{Scale: expiryLateMs},
		Groups: map[uint32]*Group{}, Began: now,
	}
}

// Grant records the time of a grant, by the lease clock.
func (m *Leases) Grant(token uint64, ms int64) {
	m.granted[token%uint64(len(m.granted))] = grantTime{token, ms}
}

// GrantMs returns the exact time of a grant, or recordMs if that is no longer known.
func (m *Leases) GrantMs(token uint64, recordMs int64) int64 {
	if g := &m.granted[token%uint64(len(m.granted))]; g.token == token {
		return g.ms
	}
	return recordMs
}

// Flushes measures the flushes of the log. It is safe for concurrent use.
type Flushes struct {
	mu    sync.Mutex
	times histogram.Histogram
	sizes histogram.Histogram
}

// NewFlushes returns empty measurements.
func NewFlushes() Flushes {
	return Flushes{times: histogram.Histogram{Scale: flushUs}, sizes: histogram.Histogram{Scale: flushBytes}}
}

// Add records one flush.
func (m *Flushes) Add(took time.Duration, bytes int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.times.Add(took.Microseconds())
	m.sizes.Add(bytes)
}

// Distributions returns the distributions of the durations and sizes of flushes.
func (m *Flushes) Distributions() []Distribution {
	m.mu.Lock()
	defer m.mu.Unlock()
	return []Distribution{DistributionOf("log_flush_us", &m.times), DistributionOf("log_flush_bytes", &m.sizes)}
}

// Group holds the measurements of one group's leases. It is deleted with the group, so the broker's Counters can exceed
// the sum over all groups.
type Group struct {
	Work                                      histogram.Histogram
	AckedLate                                 uint64
	Committed                                 uint64 // messages of an assigned group
	Failures, Died                            uint64
	Failed                                    failureCount // failed attempts, whatever the cause
	Expired, ExpiredAlive                     uint64
	Renewals, RenewalsRefused, RenewalsUsedUp uint64
	SessionsExpired                           uint64
	StalledNow, Stalled                       uint64 // sessions that are stalled now, and stalls in total
	Redelivered                               [lease.Causes]uint64
}

// Of returns the measurements of a group, creating them if necessary.
func (m *Leases) Of(group uint32) *Group {
	g := m.Groups[group]
	if g == nil {
		g = &Group{Work: histogram.Histogram{Scale: WorkMs}}
		m.Groups[group] = g
	}
	return g
}
