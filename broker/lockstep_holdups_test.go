package broker

import (
	"slices"
	"time"

	"github.com/leasemq/leasemq/protocol"
)

// A pop that gets nothing beside ready jobs must have a reason, and both LIST_BACKLOG and WAIT must name one. The
// exception is a reason that stops only some sessions of the group.

// checkHoldupsOfWaitingPops calls checkHoldup for the pops that wait. The broker must be idle.
func (d *lockstep) checkHoldupsOfWaitingPops() {
	if d.m.fineMs != d.m.nowMs { // a reason may have ended, and only the next tick wakes its pops
		return
	}
	for _, p := range d.m.waitingPops {
		d.checkHoldup(p, "")
	}
}

// checkHoldup checks the reports about the subscription of a pop that has just got nothing. They must have the cause want,
// unless that is empty.
func (d *lockstep) checkHoldup(p *modelPop, want string) {
	group := d.m.sessions[p.session].group
	g := d.m.groups[group]
	// The model does not know when a lagging key ends, or which jobs a pop meets in a disturbed index.
	if d.m.disturbance != "" || len(g.keys.lagging) > 0 {
		return
	}
	var backlog protocol.ListBacklogAnswer
	d.reporter.ok(protocol.OpListBacklog, 0, &protocol.ListBacklogRequest{Group: group, Topic: p.topic}, &backlog)
	if len(backlog.Rows) == 0 || backlog.Rows[0].Ready == 0 {
		return
	}
	var causes []string
	for _, r := range backlog.Reasons {
		causes = append(causes, r.Cause)
		d.coverage["pops held up by "+r.Cause]++
	}
	if want == "" && d.m.mayStopOnlyItsSession(p) {
		return
	}
	// Blocked jobs do not explain why the ready ones wait.
	if causes = slices.DeleteFunc(causes, func(c string) bool { return c == "keys" }); len(causes) == 0 || want != "" && !slices.Contains(causes, want) {
		d.fail("a pop gets nothing beside %d ready jobs of %s, and the causes are %q\n%s", backlog.Rows[0].Ready, p.topic, causes, d.m.describe(group))
	}
	for q, queue := range d.m.topics[p.topic].queues {
		for offset := d.m.topics[p.topic].begins[q]; offset < uint64(len(queue)); offset++ {
			if at := (modelPlace{uint16(q), offset}); d.m.isDue(g, p.topic, at) {
				// A waiting suspect may keep the last place of this job's queue or key, which pick decides.
				if sub := g.subs[p.topic]; want != "" || !sub.hasReadySuspect() || sub.entries[at] != nil && sub.entries[at].isReadySuspect() {
					d.checkHoldupOfJob(group, p.topic, at)
				}
				break
			}
		}
	}
}

// mayStopOnlyItsSession reports whether a reason of its session may stop p, while another session could take the jobs.
func (m *model) mayStopOnlyItsSession(p *modelPop) bool {
	group := m.sessions[p.session].group
	isFull := func(session uint64) bool { return m.leaseCount(session) >= m.leasesPerSession }
	bySuspect := m.mayBeHeldBack(p)
	for id, s := range m.sessions {
		if id == p.session || s.group != group || s.endReason != protocol.ReasonNone {
			continue
		}
		if isFull(p.session) && !isFull(id) || bySuspect && !m.runsAlone(id) {
			return true
		}
	}
	return false
}

func (d *lockstep) checkHoldupOfJob(group, topic string, at modelPlace) {
	var got protocol.WaitAnswer
	id := d.m.topics[topic].queues[at.queue][at.offset].id
	d.reporter.ok(protocol.OpWait, 0, &protocol.WaitRequest{MessageID: id, Topic: topic, Group: group}, &got)
	if got.State != protocol.JobReady && got.State != protocol.JobBlocked {
		return
	}
	if got.Holdup == protocol.WaitBusy || got.Holdup == protocol.WaitNoHoldup && got.HoldupCause == "" {
		d.fail("a pop gets nothing, but the job %s%v has the holdup %d\n%s", topic, at, got.Holdup, d.m.describe(group))
	}
	d.coverage["waits that name a holdup"]++
}

// stepDrainedPop has a client pop during a drain. The drain ends before any time passes, so the model needs none.
func (d *lockstep) stepDrainedPop() {
	x, topic := one(d.resultRnd, d.clients...), one(d.resultRnd, d.topics...)
	if !d.isLive(x.session) || d.m.groups[x.group].subs[topic] == nil {
		return
	}
	d.awaitIdle()
	req, p := popRequest(x.session, topic, 1), &modelPop{}
	if d.m.leaseCount(x.session) >= d.m.leasesPerSession {
		return
	}
	d.m.pop(req, p)
	d.logf("%s/%s pops %s during a drain", x.group, x.consumer, topic)
	demand := d.demandOf(x.group)
	d.reporter.prepareStop(time.Minute)
	if a := d.conns[0].call(protocol.OpPop, 0, req); a.Status != protocol.Empty && a.Status != protocol.LimitExceeded {
		d.fail("a pop gets %s during a drain", a.Status)
	}
	d.checkHoldup(p, "drain")
	d.wantEqual("the demand during a drain", d.demandOf(x.group), demand)
	d.reporter.prepareStop(0)
	d.awaitIdle()
}
