package broker

import (
	"fmt"
	"slices"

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
	slot, _ := table.SlotOf(g.subs[topic].id)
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
