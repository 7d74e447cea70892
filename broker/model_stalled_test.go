package broker

import (
	"cmp"
	"slices"

	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/protocol"
)

// This file models REPORT_STALLED. The heartbeats of a history report no held messages, so no session stalls entirely.

// modelStalls is what decides about the reports of a session. A restart forgets it.
type modelStalls struct {
	recovered    bool // the session is older than the broker's start
	hasHeartbeat bool
	heartbeatMs  int64        // of the newest heartbeat
	trustedMs    int64        // reports before this time are ignored
	release      []modelLease // by the next tick
}

type modelLease struct {
	topic string
	at    modelPlace
	token uint64
}

// noteHeartbeat notes the time of a heartbeat. While the lease clock stands still, a heartbeat only keeps its session alive.
func (m *model) noteHeartbeat(s *modelSession) {
	if m.fineMs-m.nowMs >= journal.MaxStepMs {
		return
	}
	rules, x := &m.groups[s.group].rules, &s.stalls
	if !x.hasHeartbeat && x.recovered || x.hasHeartbeat && m.fineMs-x.heartbeatMs > 2*int64(rules.HeartbeatMs) {
		x.trustedMs = m.fineMs + int64(rules.SessionTimeoutMs)
	}
	x.hasHeartbeat, x.heartbeatMs = true, m.fineMs
}

// trusts reports whether the heartbeats of a session have been regular for long enough.
func (m *model) trusts(s *modelSession) bool {
	x := &s.stalls
	return x.hasHeartbeat && m.fineMs-x.heartbeatMs <= 2*int64(m.groups[s.group].rules.HeartbeatMs) && m.fineMs >= x.trustedMs
}

// modelOutage is a time on the machine's clock during which the lease clock stood still.
type modelOutage struct{ fromMs, toMs int64 }

// noteOutage notes the part of the time since the previous tick that the lease clock has not counted.
func (m *model) noteOutage(countedMs int64) {
	if x := (modelOutage{m.tickedMs + countedMs, m.machineMs()}); x.fromMs < x.toMs {
		m.outages = append(m.outages, x)
	}
	m.tickedMs = m.machineMs()
}

// withoutOutages deducts the broker's outages from a time that a client has measured, and that ends at the newest tick.
func (m *model) withoutOutages(idleMs int64) int64 {
	beganMs := m.tickedMs - idleMs
	for _, x := range m.outages {
		idleMs -= max(x.toMs-max(x.fromMs, beganMs), 0)
	}
	return idleMs
}

// sortedLeases returns the leases of a session in a fixed order.
func (m *model) sortedLeases(s *modelSession) (list []modelLease) {
	for topic, sub := range m.groups[s.group].subs {
		for at, e := range sub.entries {
			if e.state == modelLeased && e.session == s.id {
				list = append(list, modelLease{topic, at, e.token})
			}
		}
	}
	slices.SortFunc(list, func(a, b modelLease) int {
		return cmp.Or(cmp.Compare(a.token, b.token), cmp.Compare(a.at.queue, b.at.queue),
			cmp.Compare(a.at.offset, b.at.offset))
	})
	return list
}

// reportStalled returns the answer to a report, and whether the report marks the session.
func (m *model) reportStalled(s *modelSession, jobs []protocol.StalledJob) (revoked []uint16, marks bool) {
	if !m.trusts(s) {
		return nil, false
	}
	g, held := m.groups[s.group], m.sortedLeases(s)
	for i, x := range jobs {
		if uint64(m.withoutOutages(int64(x.IdleMs))) < g.rules.StalledMs {
			continue
		}
		marks = true
		k := slices.IndexFunc(held, func(l modelLease) bool {
			return l.token == x.Token && l.at == modelPlace{x.Queue, x.Offset}
		})
		switch {
		case g.rules.OnStalled != protocol.OnStalledRelease:
		case k < 0:
			revoked = append(revoked, uint16(i))
		default:
			s.stalls.release = append(s.stalls.release, held[k])
		}
	}
	return revoked, marks
}

// releaseStalled ends the reported leases that are old enough and have outlasted the other timers of a tick. Each counts
// as an expiry.
func (m *model) releaseStalled() {
	m.event++
	for _, s := range m.sessions {
		g := m.groups[s.group]
		for _, l := range s.stalls.release {
			e := g.subs[l.topic].entries[l.at]
			if e.state != modelLeased || !m.trusts(s) || m.nowMs-e.sinceMs < int64(g.rules.StalledMs) {
				continue
			}
			m.revoke(s.group, l.topic, l.at, m.fineMs+int64(g.rules.InvisibleMs))
			if e.counts.expiries++; reachesLimit(e.counts.expiries, g.rules.MaxExpiries) {
				m.makeDead(e, protocol.ReasonReleased)
			} else {
				m.requeue(e, protocol.ReasonReleased, 0)
			}
			e.revoked, e.stalled = true, true
			for _, p := range m.waitingPops {
				p.withdrawn = p.withdrawn || p.session == s.id
			}
		}
		s.stalls.release = nil
	}
}

func (d *lockstep) chooseStallRules(rules *protocol.GroupRules) {
	rules.StalledMs = 1000
	rules.OnStalled = one(d.rnd, protocol.OnStalledMark, protocol.OnStalledRelease, protocol.OnStalledRelease)
}

// stepStalled lets some time pass with regular heartbeats, and then has a consumer report some of its jobs.
func (d *lockstep) stepStalled() {
	x := one(d.rnd, d.clients...)
	for _, other := range d.clients {
		if d.isLive(other.session) && (!d.isLive(x.session) || d.m.leaseCount(other.session) > d.m.leaseCount(x.session)) {
			x = other
		}
	}
	for range d.rnd.IntN(7) {
		for _, other := range d.clients {
			d.heartbeat(other)
		}
		d.tick(250)
	}
	if d.heartbeat(x); !d.isLive(x.session) {
		return
	}
	s, _ := d.m.touchSession(x.session)
	req := protocol.ReportStalledRequest{Session: s.id}
	for _, l := range d.m.sortedLeases(s) {
		if d.rnd.IntN(3) > 0 {
			req.Jobs = append(req.Jobs, protocol.StalledJob{
				Token: l.token + one[uint64](d.rnd, 0, 0, 0, 1<<20), Queue: l.at.queue, Offset: l.at.offset,
				IdleMs: one[uint32](d.rnd, 999, 1000, 60_000),
			})
		}
	}
	d.logf("session %x reports the stalled jobs %+v", s.id, req.Jobs)
	var got protocol.ReportStalledAnswer
	one(d.rnd, d.conns...).ok(protocol.OpReportStalled, 0, &req, &got)
	revoked, marks := d.m.reportStalled(s, req.Jobs)
	d.wantEqual("revoked jobs", append([]uint16(nil), got.Revoked...), revoked)
	if !d.m.trusts(s) {
		d.coverage["reports that are ignored"]++
	}
	reported := s.stalls.release
	d.tick(1)
	for _, l := range reported {
		if d.m.groups[s.group].subs[l.topic].entries[l.at].stalled {
			d.coverage["leases of stalled handlers released"]++
		}
	}
	if marks && !d.isMarked(s.id) {
		d.fail("session %x is not marked as stalled", s.id)
	}
}

func (d *lockstep) isMarked(session uint64) bool {
	sec := d.e.enter()
	defer sec.Unlock()
	s, _ := sec.State.Sessions.Session(session)
	_, _, stalled := d.e.leader().SessionWork(s.Slot)
	return stalled
}
