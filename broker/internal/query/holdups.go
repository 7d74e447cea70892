package query

import (
	"slices"

	"github.com/leasemq/leasemq/broker/internal/holdup"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// factsOf returns the facts of a subscription, except those of its sessions.
func (qs *Queries) factsOf(sub *lease.Sub, nowMs int64) holdup.Subscription {
	facts := qs.SubscriptionFacts(sub, nowMs)
	qs.leader.AddFacts(&facts, sub.Slot, nowMs)
	return facts
}

// addHoldups notes why the jobs in p.queues do not start. The row of their subscription must be the last of the page.
func (p *backlogPage) addHoldups(sub *lease.Sub) {
	i := uint32(len(p.answer.Rows) - 1)
	row, facts, x := &p.answer.Rows[i], p.qs.factsOf(sub, p.qs.NowMs()), protocol.Holdup{}
	if row.Ready > 0 && !row.Assigned {
		read, runSuspects := p.qs.AddSessionFacts(&facts, sub.Group)
		x.Suspects, x.Isolated = uint32(facts.Suspects), uint32(runSuspects)
		p.left -= read
	}
	var why holdup.Set
	for _, q := range p.queues {
		why |= facts.Reasons(q)
	}
	if p.features&protocol.FeatureHoldupReasons != 0 {
		p.addReasons(i, why)
	}

	// Older clients know only these reasons, each in a field of its own.
	x.AtRate, x.AtMaxInFlight = why.Has(holdup.Rate), why.Has(holdup.MaxInFlight)
	if p.features&protocol.FeatureHoldups != 0 && x != (protocol.Holdup{}) {
		x.Row = i
		p.answer.Holdups = append(p.answer.Holdups, x)
	}
	if p.features&protocol.FeatureMemoryHold != 0 && why.Has(holdup.Memory) {
		p.answer.MemoryHolds = append(p.answer.MemoryHolds, i)
	}
	if p.features&protocol.FeatureDiskHold != 0 && why.Has(holdup.Disk) {
		p.answer.DiskHolds = append(p.answer.DiskHolds, i)
	}
}

// addReasons lists the reasons of a row. The answer has the texts of a reason only once.
func (p *backlogPage) addReasons(row uint32, why holdup.Set) {
	a := &p.answer
	for r := range why.All() {
		i := slices.IndexFunc(a.Reasons, func(x protocol.HoldupReason) bool { return x.Cause == r.Cause })
		if i < 0 {
			i, a.Reasons = len(a.Reasons), append(a.Reasons, protocol.HoldupReason{Cause: r.Cause, Name: r.Name, Text: r.Text()})
		}
		a.HeldUp = append(a.HeldUp, protocol.RowReason{Row: row, Reason: uint8(i)})
	}
}
