package broker

import (
	"time"

	"github.com/leasemq/leasemq/heartbeat"
	"github.com/leasemq/leasemq/internal/histogram"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// What the broker measures lives in memory since its start: counters (stats.go), distributions of all leases
// (distribution.go), and here the same of each group. Heartbeats are measured without the section (heartbeat/beats.go).
// The metrics of package httpserver, MEASURE_GROUP and so "leasemq group advise" are made of that.

// groupMeasures is what happens to the leases of one group. It is made with the first of it and goes with the group.
// The sums of all groups are the counters of the broker, but for groups that were deleted.
type groupMeasures struct {
	work                                      histogram.Histogram
	ackedLate                                 uint64
	failures, died                            uint64
	expired, expiredAlive                     uint64
	renewals, renewalsRefused, renewalsUsedUp uint64
	sessionsExpired                           uint64
	stalledNow, stalled                       uint64 // sessions: marked at this moment, and how often one was
	redelivered                               [lease.Causes]uint64
}

func (m *leaseMeasures) of(group uint32) *groupMeasures {
	g := m.groups[group]
	if g == nil {
		g = &groupMeasures{work: histogram.Histogram{Scale: workMs}}
		m.groups[group] = g
	}
	return g
}

// nearEnd tells whether more than 0.8 of a time is over.
func nearEnd(passed, whole int64) bool { return passed*5 > whole*4 }

// measureAck measures an ack that settles a message.
func (e *section) measureAck(m *groupMeasures, r *lease.Receipt, v *lease.Verdict, nowMs int64) {
	granted := e.measures.grantMs(r.Token, r.GrantMs)
	e.measures.work.Add(nowMs - granted)
	e.measures.renewals.Add(int64(v.Renewals))
	m.work.Add(nowMs - granted)
	if v.Late || v.Renewals == 0 && v.EndMs > 0 && nearEnd(nowMs-granted, v.EndMs-granted) {
		m.ackedLate++
		e.stats.ackedLate.Add(1)
	}
}

// countRefusedRenewal counts a renewal that was refused. One that comes behind the ack of the same holder was not
// needed.
func (e *section) countRefusedRenewal(group uint32, res *protocol.SettleResult, r *lease.Receipt) {
	if res.Status == protocol.OK || res.Status == protocol.AlreadySettled && res.Token == r.Token {
		return
	}
	m := e.measures.of(group)
	m.renewalsRefused++
	e.stats.renewalsRefused.Add(1)
	if res.Status == protocol.RenewLimit {
		m.renewalsUsedUp++
		e.stats.renewalsUsedUp.Add(1)
	}
}

// countLostRenewals counts renewals of a session that has ended. Of one that is not known (group 0) nobody can tell.
func (e *section) countLostRenewals(group uint32, entries []protocol.ChangeEntry) {
	for i := range entries {
		if x := &entries[i]; group != 0 && x.Cause == protocol.CauseRenew && x.InvisibleMs > 0 {
			e.measures.of(group).renewalsRefused++
			e.stats.renewalsRefused.Add(1)
		}
	}
}

// GroupMeasures is what was measured of a group since the broker started.
type GroupMeasures struct {
	Group string
	Idle  bool // nothing has happened to it

	Work                                      Distribution // lease_work_ms, as of all groups
	WorkMax                                   int64        // ms
	AckedLate                                 uint64       // when more than 0.8 of a lease was over that was never renewed
	Failures, Died                            uint64
	Expired, ExpiredAlive                     uint64 // leases that ended by time; of those whose session lived
	Renewals, RenewalsRefused, RenewalsUsedUp uint64 // the last: refused as the rules allow no more
	SessionsExpired                           uint64
	Stalled, FoundStalled                     uint64            // sessions: at this moment, and how often one was found to be
	Redelivered                               map[string]uint64 // by cause
	HeartbeatsLate                            Distribution      // heartbeat_late_ms
	HeartbeatLateMax                          int64             // ms
	HeartbeatsNearEnd                         uint64            // after more than 0.8 of the session's timeout
}

// measuresOf copies the figures of a group.
func (e *section) measuresOf(name string) (GroupMeasures, bool) {
	g, ok := e.State.Sessions.GroupNamed(name)
	if !ok {
		return GroupMeasures{}, false
	}
	m := e.measures.groups[g.ID]
	if m == nil {
		m = &groupMeasures{work: histogram.Histogram{Scale: workMs}}
	}
	beats := e.State.Sessions.BeatsOf(g.ID)
	f := GroupMeasures{
		Group: name, Idle: e.measures.groups[g.ID] == nil && beats.Count == 0, Work: distributionOf("lease_work_ms", &m.work), WorkMax: m.work.Max, AckedLate: m.ackedLate, Failures: m.failures, Died: m.died,
		Expired: m.expired, ExpiredAlive: m.expiredAlive, Renewals: m.renewals, RenewalsRefused: m.renewalsRefused, RenewalsUsedUp: m.renewalsUsedUp,
		SessionsExpired: m.sessionsExpired, Stalled: m.stalledNow, FoundStalled: m.stalled, Redelivered: make(map[string]uint64, lease.Causes),
		HeartbeatsLate: lateBeats(&beats), HeartbeatLateMax: beats.LateMax, HeartbeatsNearEnd: beats.NearTimeout,
	}
	for cause := range lease.Causes {
		f.Redelivered[cause.String()] = m.redelivered[cause]
	}
	return f, true
}

// MeasureGroups gives visit what was measured of groups, until it returns false. Each group is one hold of the lock. A
// group that is gone is left out.
func (e *Engine) MeasureGroups(groups []string, visit func(*GroupMeasures) bool) {
	for _, name := range groups {
		var f GroupMeasures
		ok := false
		func() {
			sec := e.enter()
			defer sec.leave()
			f, ok = sec.measuresOf(name)
		}()
		if ok && !visit(&f) {
			return
		}
	}
}

// measureGroup answers MEASURE_GROUP.
func (e *section) measureGroup(o *op, r *protocol.NameRequest) {
	f, ok := e.measuresOf(r.Name)
	if !ok {
		o.refuse(protocol.GroupNotFound, 0, "no group "+r.Name)
		return
	}
	again := func(c lease.Cause) uint64 { return f.Redelivered[c.String()] }
	a := protocol.MeasureGroupAnswer{
		SinceMs: uint64((e.clock.Mono() - e.measures.began).Milliseconds()), WorkMs: uint64(f.Work.Sum), WorkMaxMs: uint64(f.WorkMax), AckedLate: f.AckedLate,
		Failures: f.Failures, DeadMade: f.Died, Expired: f.Expired, AliveStill: f.ExpiredAlive,
		RedeliveredExpired: again(lease.CauseExpired), RedeliveredLost: again(lease.CauseLost), RedeliveredFailed: again(lease.CauseFailed),
		RedeliveredPostponed: again(lease.CausePostponed), RedeliveredReleased: again(lease.CauseReleased),
		RedeliveredUnseen: again(lease.CauseUnseen), RedeliveredOther: again(lease.CauseOther),
		Renewals: f.Renewals, RenewalsRefused: f.RenewalsRefused, RenewalsUsedUp: f.RenewalsUsedUp, SessionsExpired: f.SessionsExpired,
		BeatLateMs: uint64(f.HeartbeatsLate.Sum), BeatLateMaxMs: uint64(f.HeartbeatLateMax), BeatsNearEnd: f.HeartbeatsNearEnd,
	}
	a.Work, a.Acked = classesOf(f.Work.Fine)
	a.BeatLate, a.Heartbeats = classesOf(f.HeartbeatsLate.Fine)
	o.body = a.Append(o.body[:0])
}

func classesOf(list []histogram.Class) (classes []protocol.TimeClass, count uint64) {
	for _, x := range list {
		classes = append(classes, protocol.TimeClass{MostMs: uint64(x.Most), Count: x.Count})
		count += x.Count
	}
	return classes, count
}

// leaseSlice is how many sessions one hold of the section looks at for their oldest leases: a tenth of a millisecond.
const leaseSlice = 4096

// OldestLeases tells for how long the lease has lasted that its holder has had for longest, by the name of the group.
// Groups without a lease are left out.
func (e *Engine) OldestLeases() map[string]time.Duration {
	oldest := map[string]int64{} // since when
	var rest rest
	for from, more := uint32(0), true; more; {
		var held time.Duration
		from, more, held = e.oldestOfSome(from, oldest)
		if more {
			rest.take(held, e.sleep)
		}
	}
	nowMs := e.lease.Fine(e.clock.Mono())
	ages := make(map[string]time.Duration, len(oldest))
	for group, since := range oldest {
		ages[group] = time.Duration(max(nowMs-since, 0)) * time.Millisecond
	}
	return ages
}

func (e *Engine) oldestOfSome(from uint32, oldest map[string]int64) (next uint32, more bool, held time.Duration) {
	sec := e.enter()
	defer sec.leave()
	began := time.Now()
	next, more = sec.State.Sessions.EachLive(from, leaseSlice, func(l *heartbeat.Live) {
		if since, ok := sec.State.Leases.OldestOf(l.Slot); ok {
			if first, known := oldest[l.GroupName()]; !known || since < first {
				oldest[l.GroupName()] = since
			}
		}
	})
	return next, more, time.Since(began)
}
