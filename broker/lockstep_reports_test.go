package broker

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/leasemq/leasemq/protocol"
)

// compareReports compares the backlogs, their holdups and the demands with the model (model_reports_test.go).
func (d *lockstep) compareReports() {
	c := d.conns[0]
	if c.r.inspect(c).Features&protocol.FeatureHoldups == 0 {
		c = d.conns[1]
	}
	var a protocol.ListBacklogAnswer
	c.ok(protocol.OpListBacklog, 0, &protocol.ListBacklogRequest{}, &a)
	holdups := make([]protocol.Holdup, len(a.Rows))
	for _, x := range a.Holdups {
		holdups[x.Row] = x
	}
	withHoldups := c.r.inspect(c).Features&protocol.FeatureHoldups != 0
	for _, group := range d.groups {
		g := d.m.groups[group]
		var all []modelBacklog
		for i := range a.Rows {
			if row := &a.Rows[i]; row.Group == group {
				queues := d.m.backlogsOf(g, row.Topic)
				all = append(all, queues...)
				d.compareBacklog(row, queues, holdups[i], withHoldups)
				d.compareWaitingJobs(g, row.Topic, queues)
			}
		}
		got, want := d.demandOf(group), d.m.expectedDemand(g, all)
		if !want.has(got) {
			d.fail("the demand of %s is %d, want %+v", group, got, want)
		}
		d.coverage[fmt.Sprint("demands that are predicted exactly: ", want.least == want.most)]++
	}
}

func (d *lockstep) demandOf(group string) uint64 {
	var a protocol.ShowDemandAnswer
	d.conns[0].ok(protocol.OpShowDemand, 0, &protocol.NameRequest{Name: group}, &a)
	return a.Handlers
}

func (d *lockstep) compareBacklog(row *protocol.Backlog, queues []modelBacklog, holdup protocol.Holdup, withHoldups bool) {
	want, exact := d.m.expectedBacklog(d.m.groups[row.Group], queues)
	if !withHoldups {
		want.atRate, want.atMaxInFlight = false, false
	}
	got := modelBacklogRow{int(row.Ready), int(row.ForKeys), int(row.HeldKeys), holdup.AtRate, holdup.AtMaxInFlight}
	if exact && got != want || got.ready+got.blocked != want.ready+want.blocked {
		d.fail("the backlog of %s in %s:\n got %+v\nwant %+v", row.Group, row.Topic, got, want)
	}
	if got.atRate {
		d.coverage["backlogs held up by a rate"]++
	}
	if got.atMaxInFlight {
		d.coverage["backlogs held up by MaxInFlight"]++
	}
	if withHoldups && row.Ready > 0 {
		d.compareSuspects(row, holdup)
	}
}

// compareWaitingJobs checks that the table calls as many jobs of each key blocked as the model. WAIT reports that verdict.
func (d *lockstep) compareWaitingJobs(g *modelGroup, topic string, queues []modelBacklog) {
	table := d.e.node.State.Leases
	slot, _ := table.Subs.SlotOf(g.subs[topic].id)
	for _, b := range queues {
		for key, jobs := range b.waiting {
			ready := slices.DeleteFunc(slices.Clone(jobs), func(at modelPlace) bool { return table.WaitsForKey(slot, at.queue, at.offset) })
			if want := d.m.readyOfKey(g, key, len(jobs)); !want.has(uint64(len(ready))) {
				d.fail("of the jobs %v of key %q in %s, %v are ready; want %+v", jobs, key, topic, ready, want)
			}
		}
	}
}

// compareState checks the state that WAIT has reported for a job.
func (d *lockstep) compareState(group, topic string, at modelPlace, got *protocol.WaitAnswer) {
	allowed := []protocol.JobState{protocol.JobEnded}
	if got.Ending == protocol.EndingNone {
		allowed = d.m.allowedStates(d.m.groups[group], topic, at)
	}
	if !slices.Contains(allowed, got.State) {
		d.fail("WAIT reports the state %d for %s%v in %s, want one of %d", got.State, topic, at, group, allowed)
	}
	d.coverage[fmt.Sprintf("jobs in the state %d", got.State)]++
}

// compareMetrics compares the broker's metrics with the model.
func (d *lockstep) compareMetrics() {
	var sum GroupFigures
	rows := 0
	d.e.EachGroup(d.groups, func(got *GroupFigures) bool {
		want := d.expectedMetrics(got.Group, got.Topic)
		g := d.m.groups[got.Group]
		want.Oldest, want.Demand = got.Oldest, d.demandOf(got.Group)
		whole := *got
		if row, exact := d.m.expectedBacklog(g, d.m.backlogsOf(g, got.Topic)); exact {
			want.Ready, want.ForKeys, want.HeldKeys = want.Ready-uint64(row.blocked), uint64(row.blocked), uint64(row.heldKeys)
		} else {
			got.Ready, got.ForKeys, got.HeldKeys = got.Ready+got.ForKeys, 0, 0
		}
		if got.Oldest < 0 || got.Ready == 0 && got.Oldest > 0 {
			d.fail("%s has had messages of %s for %v, %d are ready", got.Group, got.Topic, got.Oldest, got.Ready)
		}
		d.wantEqual("metrics of a group", *got, want)
		got = &whole
		sum.Ready += got.Ready
		sum.ForKeys += got.ForKeys
		sum.HeldKeys += got.HeldKeys
		sum.Leased += got.Leased
		sum.BackingOff += got.BackingOff
		sum.Dead += got.Dead
		sum.Settled += got.Settled
		sum.Oldest = max(sum.Oldest, got.Oldest)
		rows++
		return true
	})
	want := 0
	for _, name := range d.groups {
		want += len(d.m.groups[name].subs)
	}
	d.wantEqual("topics of groups", rows, want)
	for name, topic := range d.m.topics {
		if !slices.ContainsFunc(d.groups, func(group string) bool { return d.m.groups[group].subs[name] != nil }) {
			for q := range topic.queues {
				sum.Unread += uint64(len(topic.queues[q])) - topic.begins[q]
			}
		}
	}
	d.wantEqual("metrics of all groups", d.e.AllGroups(), sum)
	table := d.e.node.State.Leases
	d.wantEqual("leases and dead letters", [2]uint64{uint64(table.Leased()), uint64(table.Dead())}, [2]uint64{sum.Leased, sum.Dead})
	d.compareTimeline(&sum)
}

// compareCounters compares the metrics that count the same events with each other.
func (d *lockstep) compareCounters() {
	sum := d.e.AllGroups()
	stats, parts := map[string]uint64{}, map[string]uint64{}
	for _, x := range d.e.Stats() {
		stats[x.Name] = x.Value
		for _, whole := range []string{"messages_redelivered", "sessions_ended"} {
			if strings.HasPrefix(x.Name, whole+"_") {
				parts[whole] += x.Value
			}
		}
	}
	counted := map[string]uint64{}
	for _, x := range d.e.Distributions() {
		for _, n := range x.Counts {
			counted[x.Name] += n
		}
		if name := "sum of " + x.Name; x.Name == "lease_work_ms" || x.Name == "heartbeat_late_ms" {
			counted[name] = uint64(x.Sum)
		}
	}
	for name, n := range d.addGroupMetrics(d.groups, d.deletedMetrics) {
		whole, reported := stats[name]
		if !reported {
			whole, reported = counted[name]
		}
		if !reported {
			d.fail("the groups have %s, the broker has none", name)
		}
		d.wantEqual(name+" of the groups", n, whole)
	}
	for what, pair := range map[string][2]uint64{
		"leases":               {stats["leases"], sum.Leased},
		"dead letters":         {stats["dead_letters"], sum.Dead},
		"redeliveries, causes": {stats["messages_redelivered"], parts["messages_redelivered"]},
		"sessions that ended":  {stats["sessions_ended"], parts["sessions_ended"]},
		"acks, times":          {stats["messages_acked"], counted["lease_work_ms"]},
		"acks, renewals":       {stats["messages_acked"], counted["lease_renewals_before_ack"]},
		"expired, times":       {stats["leases_expired"], counted["lease_expiry_late_ms"]},
	} {
		d.wantEqual(what, pair[0], pair[1])
	}
}

// addGroupMetrics returns the sum of before and the counters of groups, under the names of the broker's own metrics.
func (d *lockstep) addGroupMetrics(groups []string, before map[string]uint64) map[string]uint64 {
	sum := maps.Clone(before)
	if sum == nil {
		sum = map[string]uint64{}
	}
	d.e.MeasureGroups(groups, func(f *GroupMeasures) bool {
		for name, n := range map[string]uint64{
			"acks_near_lease_end": f.AckedLate, "attempts_failed": f.Failures, "dead_letters_made": f.Died,
			"leases_expired": f.Expired, "leases_expired_session_alive": f.ExpiredAlive,
			"lease_renewals": f.Renewals, "lease_renewals_refused": f.RenewalsRefused, "lease_renewals_used_up": f.RenewalsUsedUp,
			"sessions_ended_expired": f.SessionsExpired, "heartbeats_near_timeout": f.HeartbeatsNearEnd,
			"sum of lease_work_ms": uint64(f.Work.Sum), "sum of heartbeat_late_ms": uint64(f.HeartbeatsLate.Sum),
		} {
			sum[name] += n
		}
		for cause, n := range f.Redelivered {
			sum["messages_redelivered_"+cause] += n
		}
		for _, d := range []*Distribution{&f.Work, &f.HeartbeatsLate} {
			for _, n := range d.Counts {
				sum[d.Name] += n
			}
		}
		return true
	})
	return sum
}

func (d *lockstep) expectedMetrics(group, topic string) GroupFigures {
	f := GroupFigures{Group: group, Topic: topic, Dead: uint64(len(d.m.deadPlaces(group, topic)))}
	rules := d.m.groups[group].rules
	f.MaxRate, f.RatePerMs, f.Burst, f.KeyBurst = rules.MaxRate, rules.RatePerMs, rules.Burst, rules.KeyBurst
	f.BudgetPerMs, f.KeyBudgetPerMs = rules.BudgetPerMs, rules.KeyBudgetPerMs
	for _, s := range d.m.sessions {
		if s.group == group && d.isLive(s.id) {
			f.Sessions++
		}
	}
	sub, state := d.m.groups[group].subs[topic], d.e.node.State
	slot, _ := state.Leases.Subs.SlotOf(sub.id)
	for q, queue := range d.m.topics[topic].queues {
		next := state.Leases.Position(slot, uint16(q)).Next
		for i, message := range queue {
			offset := uint64(i)
			at := modelPlace{uint16(q), offset}
			switch e := sub.entries[at]; {
			case e == nil && offset >= next: // including one that the filter will skip
				f.Ready++
			case e == nil && sub.isNew(at, &message) && d.m.groups[group].tracksKeys(): // it waits for its key
				f.Ready++
			case e == nil && sub.isNew(at, &message):
				d.fail("the cursor has passed the message at %v", at)
			case e == nil:
			case e.state == modelLeased:
				f.Leased++
			case e.state == modelRequeued && e.readyEvent > 0:
				f.Ready++
			case e.state == modelRequeued:
				f.BackingOff++
			case e.state == modelFinished && !e.removed && offset < next:
				f.Settled++
			}
		}
	}
	return f
}
