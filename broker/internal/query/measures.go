package query

import (
	"time"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/broker/internal/stats"
	"github.com/leasemq/leasemq/heartbeat"
	"github.com/leasemq/leasemq/internal/container/histogram"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// Measurements live in memory and restart with the broker. Package stats keeps those of leases, and package heartbeat
// those of heartbeats. The metrics of package httpserver and "leasemq group advise" are built from them.

// GroupMeasures holds the measurements of a group since the broker started.
type GroupMeasures struct {
	Group string
	Idle  bool // nothing was measured

	Work                                      stats.Distribution // lease_work_ms: from the grant to the ack
	WorkMax                                   int64              // ms
	AckedLate                                 uint64             // after over 80% of a lease that was never renewed
	Failures, Died                            uint64
	Expired, ExpiredAlive                     uint64 // expired leases, and those of them whose session was alive
	Renewals, RenewalsRefused, RenewalsUsedUp uint64 // RenewalsUsedUp: refused because the rules allow no more
	SessionsExpired                           uint64
	Stalled, FoundStalled                     uint64             // sessions that are stalled now, and stalls in total
	Redelivered                               map[string]uint64  // by cause
	HeartbeatsLate                            stats.Distribution // heartbeat_late_ms
	HeartbeatLateMax                          int64              // ms
	HeartbeatsNearEnd                         uint64             // after over 80% of the session timeout
}

// measuresOf copies the measurements of a group.
func (qs *Queries) measuresOf(name string) (GroupMeasures, bool) {
	g, ok := qs.State.Sessions.GroupNamed(name)
	if !ok {
		return GroupMeasures{}, false
	}
	m := qs.Measures.Groups[g.ID]
	if m == nil {
		m = &stats.Group{Work: histogram.Histogram{Scale: stats.WorkMs}}
	}
	beats := qs.State.Sessions.BeatsOf(g.ID)
	f := GroupMeasures{
		Group: name, Idle: qs.Measures.Groups[g.ID] == nil && beats.Count == 0, Work: stats.DistributionOf("lease_work_ms", &m.Work), WorkMax: m.Work.Max, AckedLate: m.AckedLate, Failures: m.Failures, Died: m.Died,
		Expired: m.Expired, ExpiredAlive: m.ExpiredAlive, Renewals: m.Renewals, RenewalsRefused: m.RenewalsRefused, RenewalsUsedUp: m.RenewalsUsedUp,
		SessionsExpired: m.SessionsExpired, Stalled: m.StalledNow, FoundStalled: m.Stalled, Redelivered: make(map[string]uint64, lease.Causes),
		HeartbeatsLate: lateBeats(&beats), HeartbeatLateMax: beats.LateMax, HeartbeatsNearEnd: beats.NearTimeout,
	}
	for cause := range lease.Causes {
		f.Redelivered[cause.String()] = m.Redelivered[cause]
	}
	return f, true
}

// MeasureGroups calls visit with the measurements of each group, until visit returns false. It takes the lock once per
// group. Deleted groups are skipped.
func (qs *Queries) MeasureGroups(groups []string, visit func(*GroupMeasures) bool) {
	for _, name := range groups {
		var f GroupMeasures
		ok := false
		func() {
			qs.Lock()
			defer qs.Unlock()
			f, ok = qs.measuresOf(name)
		}()
		if ok && !visit(&f) {
			return
		}
	}
}

// measureGroup answers MEASURE_GROUP.
func (qs *Queries) measureGroup(o *request.Request, r *protocol.NameRequest) {
	f, ok := qs.measuresOf(r.Name)
	if !ok {
		o.Refuse(protocol.GroupNotFound, 0, "no group "+r.Name)
		return
	}
	again := func(c lease.Cause) uint64 { return f.Redelivered[c.String()] }
	a := protocol.MeasureGroupAnswer{
		SinceMs: uint64((qs.Clock.Mono() - qs.Measures.Began).Milliseconds()), WorkMs: uint64(f.Work.Sum), WorkMaxMs: uint64(f.WorkMax), AckedLate: f.AckedLate,
		Failures: f.Failures, DeadMade: f.Died, Expired: f.Expired, AliveStill: f.ExpiredAlive,
		RedeliveredExpired: again(lease.CauseExpired), RedeliveredLost: again(lease.CauseLost), RedeliveredFailed: again(lease.CauseFailed),
		RedeliveredPostponed: again(lease.CausePostponed), RedeliveredReleased: again(lease.CauseReleased),
		RedeliveredUnseen: again(lease.CauseUnseen), RedeliveredOther: again(lease.CauseOther),
		Renewals: f.Renewals, RenewalsRefused: f.RenewalsRefused, RenewalsUsedUp: f.RenewalsUsedUp, SessionsExpired: f.SessionsExpired,
		BeatLateMs: uint64(f.HeartbeatsLate.Sum), BeatLateMaxMs: uint64(f.HeartbeatLateMax), BeatsNearEnd: f.HeartbeatsNearEnd,
	}
	a.Work, a.Acked = classesOf(f.Work.Fine)
	a.BeatLate, a.Heartbeats = classesOf(f.HeartbeatsLate.Fine)
	o.Reply(&a)
}

func classesOf(list []histogram.Class) (classes []protocol.TimeClass, count uint64) {
	for _, x := range list {
		classes = append(classes, protocol.TimeClass{MostMs: uint64(x.Most), Count: x.Count})
		count += x.Count
	}
	return classes, count
}

// leaseSlice is how many sessions OldestLeases checks in one hold of the lock, which takes about 100 µs.
const leaseSlice = 4096

// OldestLeases returns the age of the oldest lease of each group that has one, by group name. It takes the lock.
func (qs *Queries) OldestLeases() map[string]time.Duration {
	oldest := map[string]int64{} // grant times, by the lease clock
	var rest node.Rest
	for from, more := uint32(0), true; more; {
		var held time.Duration
		from, more, held = qs.oldestOfSome(from, oldest)
		if more {
			rest.Take(held, qs.Sleep)
		}
	}
	nowMs := qs.NowMs()
	ages := make(map[string]time.Duration, len(oldest))
	for group, since := range oldest {
		ages[group] = time.Duration(max(nowMs-since, 0)) * time.Millisecond
	}
	return ages
}

func (qs *Queries) oldestOfSome(from uint32, oldest map[string]int64) (next uint32, more bool, held time.Duration) {
	qs.Lock()
	defer qs.Unlock()
	began := time.Now()
	next, more = qs.State.Sessions.EachLive(from, leaseSlice, func(l *heartbeat.Live) {
		if token, recordMs, ok := qs.State.Leases.OldestGrantOf(l.Slot); ok {
			since := qs.Measures.GrantMs(token, recordMs)
			if first, known := oldest[l.GroupName()]; !known || since < first {
				oldest[l.GroupName()] = since
			}
		}
	})
	return next, more, time.Since(began)
}

// Distributions returns the broker's histograms of durations and sizes since its start. It takes the lock.
func (qs *Queries) Distributions() []stats.Distribution {
	list := append(qs.Flushes.Distributions(), qs.delayLateness(), qs.heartbeatLateness())
	qs.Lock()
	defer qs.Unlock()
	m := qs.Measures
	return append(list, stats.DistributionOf("lease_work_ms", &m.Work), stats.DistributionOf("lease_renewals_before_ack", &m.Renewals),
		stats.DistributionOf("lease_expiry_late_ms", &m.Late))
}

func (qs *Queries) delayLateness() stats.Distribution {
	d := stats.Distribution{Name: "delay_late_ms"}
	d.Bounds, d.Counts, d.Sum = qs.Delays.Lateness()
	return d
}

func (qs *Queries) heartbeatLateness() stats.Distribution {
	f := qs.State.Sessions.Beats()
	return lateBeats(&f)
}

func lateBeats(f *heartbeat.BeatFigures) stats.Distribution {
	bounds := heartbeat.LateMs.Bounds
	return stats.Distribution{
		Name: "heartbeat_late_ms", Bounds: bounds, Counts: histogram.Within(f.Late, bounds), Sum: f.LateSum, Fine: f.Late,
	}
}
