package prefetch

import (
	"maps"
	"math"
	"slices"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/internal/state/keytable"
	"github.com/leasemq/leasemq/internal/storage/journal"
)

// Under a group's rate, a prefetched job may start in a later period than that of its grant. It therefore counts twice:
// at its grant, and again when it must have started. Each period thus pays for all jobs that start in it. The group
// prefetches only while it uses less than half of its rate, so that the second counts use starts which it does not
// need.

// maxSpacingUs excludes the rates below about 500 per second, which allow too few starts at once.
const maxSpacingUs = 2000

// rateUse is the recent use of a group's rate.
type rateUse struct {
	halfNextUs int64   // the time of the next start if the group had half of its rate
	uncharged  []grant // those that have not been counted again, oldest first
}

func allowsPrefetch(spacingUs int64) bool { return spacingUs > 0 && spacingUs <= maxSpacingUs }

// TakeOver assumes that the previous leader has let a group prefetch as many of its leased jobs as its rate allows.
func (g *Grants) TakeOver(group uint32) {
	table := g.node.State.Leases
	spacingUs, leased := table.Keys.StartSpacingUs(group), 0
	for _, slot := range table.Subs.OfGroup(group) {
		leased += int(table.At(slot).Leased)
	}
	if allowsPrefetch(spacingUs) && leased > 0 {
		assumed := grant{jobs: min(leased, int(startWithinMs*1000/spacingUs)), endMs: g.node.NowMs() + startWithinMs}
		g.rates[group] = &rateUse{uncharged: []grant{assumed}}
	}
}

// roomInRate returns how many jobs a pop may get in all if some of them are prefetched.
func (g *Grants) roomInRate(group uint32, nowMs int64) int {
	spacingUs := g.node.State.Leases.Keys.StartSpacingUs(group)
	switch {
	case spacingUs == 0:
		return math.MaxInt
	case !allowsPrefetch(spacingUs):
		return 0
	}
	fromUs := keytable.AfterStarts(g.useOf(group).halfNextUs, nowMs, 0, 0)
	return int((nowMs*1000 - fromUs) / (2 * spacingUs))
}

func (g *Grants) noteRatedGrant(group uint32, jobs int, prefetched grant, nowMs int64) {
	spacingUs := g.node.State.Leases.Keys.StartSpacingUs(group)
	if !allowsPrefetch(spacingUs) {
		return
	}
	use := g.useOf(group)
	// The limit lets a group prefetch again soon after it has used more than half of its rate.
	use.halfNextUs = min(keytable.AfterStarts(use.halfNextUs, nowMs, jobs, 2*spacingUs), prefetched.endMs*1000)
	if prefetched.jobs > 0 {
		use.uncharged = append(use.uncharged, prefetched)
	}
}

// useOf returns the entry of a group in g.rates. When it adds one, it removes those of groups without a rate.
func (g *Grants) useOf(group uint32) *rateUse {
	if g.rates[group] == nil {
		maps.DeleteFunc(g.rates, func(other uint32, _ *rateUse) bool { return !g.node.State.Leases.Keys.HasRates(other) })
		g.rates[group] = new(rateUse)
	}
	return g.rates[group]
}

// ChargeAgain counts the prefetched jobs whose time is over against the rate of their group. It must precede each
// grant, and returns false if the log's buffer has no room for its record.
func (g *Grants) ChargeAgain(group uint32, nowMs int64) (ok bool) {
	use, table := g.rates[group], g.node.State.Leases
	if use == nil || len(use.uncharged) == 0 || use.uncharged[0].endMs > nowMs {
		return true
	}
	spacingUs, nextUs, due := table.Keys.StartSpacingUs(group), table.Keys.NextStartUs(group), 0
	for ; due < len(use.uncharged) && use.uncharged[due].endMs <= nowMs; due++ {
		nextUs = keytable.AfterStarts(nextUs, use.uncharged[due].endMs, use.uncharged[due].jobs, spacingUs)
	}
	if allowsPrefetch(spacingUs) { // a rate that has been lowered counts from the latest start
		row := keytable.GroupStartRow(group, nextUs)
		need := journal.Need{Bytes: node.SmallRecordBytes, Disk: journal.ForSettling, Extra: true}
		if !g.node.TryWrite(need, func(tx *journal.Tx) { tx.AppendLazy(&row) }) {
			return false
		}
	}
	use.uncharged = slices.Delete(use.uncharged, 0, due)
	return true
}
