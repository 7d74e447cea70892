package leader

import (
	"maps"
	"slices"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/protocol"
)

// A pop can mark a part of its jobs as prefetched. Those start later than they are granted, which must harm neither the
// shares of a fair group nor a rate.
//
// A fair group serves the key with the fewest leased jobs. If a quick key had many prefetched jobs, a slow key would
// get as many, and so take every handler. A prefetched job must therefore be the only leased job of its key. That key
// then looks busy although it has no handler, so while such a job may be waiting, no key gets a second job.
//
// Under a group's rate, a prefetched job may start in a later period than that of its grant. It therefore counts twice:
// at its grant, and again when it must have started. Each period thus pays for all jobs that start in it. The group
// prefetches only while it uses less than half of its rate, so that the second counts use starts which it does not
// need.

const (
	// prefetchMs is the time from its grant in which a prefetched job has started, or its release has arrived.
	prefetchMs = protocol.MaxPrefetchWaitMs + 20
	// spareIdleKeys is how many keys without a leased job a prefetch leaves to the pops of other consumers.
	spareIdleKeys = 8
	// maxPrefetchSpacingUs excludes the rates below about 500 per second, which allow too few starts at once.
	maxPrefetchSpacingUs = 2000
)

// prefetches decides how much of their prefetched part pops get. Its maps have groups as keys. The journal lock guards
// it.
type prefetches struct {
	*Leader
	// newest has the newest prefetch of each session of a fair group, by session slot. Consumers start their jobs in
	// order, so an older one does not wait longer.
	newest map[uint32]map[uint32]prefetchGrant
	// restricted has the fair groups in which a pop could get only idle keys, because prefetched jobs were waiting.
	restricted map[uint32]bool
	rates      map[uint32]*ratedPrefetches
}

// prefetchGrant is the prefetched part of one grant.
type prefetchGrant struct {
	token uint64
	jobs  int
	endMs int64 // prefetchMs after the grant
}

// ratedPrefetches is the recent use of a group's rate.
type ratedPrefetches struct {
	halfNextUs int64           // the time of the next start if the group had half of its rate
	uncharged  []prefetchGrant // those that have not been counted again, oldest first
}

func newPrefetches(ld *Leader) prefetches {
	return prefetches{ld, map[uint32]map[uint32]prefetchGrant{}, map[uint32]bool{}, map[uint32]*ratedPrefetches{}}
}

// takeOver assumes that the previous leader has let a group prefetch as many of its leased jobs as its rate allows.
func (pf *prefetches) takeOver(group uint32) {
	table := pf.State.Leases
	spacingUs, leased := table.StartSpacingUs(group), 0
	for _, slot := range table.SubsOfGroup(group) {
		leased += int(table.At(slot).Leased)
	}
	if isPrefetchSpacing(spacingUs) && leased > 0 {
		grant := prefetchGrant{jobs: min(leased, int(prefetchMs*1000/spacingUs)), endMs: pf.NowMs() + prefetchMs}
		pf.rates[group] = &ratedPrefetches{uncharged: []prefetchGrant{grant}}
	}
}

func isPrefetchSpacing(spacingUs int64) bool {
	return spacingUs > 0 && spacingUs <= maxPrefetchSpacingUs
}

// notePop is called for each new pop. A session that has a free handler has no prefetched jobs left.
func (pf *prefetches) notePop(w *Pop) {
	if w.forHandlers() > 0 && len(pf.newest) > 0 {
		delete(pf.newest[w.group], w.sessSlot)
	}
}

// allowed returns how many prefetched jobs w may get in addition to those for its free handlers.
func (pf *prefetches) allowed(w *Pop, nowMs int64) int {
	table, most := pf.State.Leases, w.max
	if w.prefetch == 0 {
		return 0
	}
	isFair, spacingUs := table.IsFair(w.group), table.StartSpacingUs(w.group)
	switch {
	case !isFair && !table.HasRates(w.group):
		return w.prefetch
	case w.IsWaiting(), table.HasKeyRates(w.group), spacingUs > maxPrefetchSpacingUs:
		return 0
	case isFair && pf.State.Topics.At(pf.State.Topics.SlotOf(w.topic)).LevelQueues() != 0:
		return 0 // idle keys of a low priority would overtake the other keys
	case isFair:
		most = table.CountIdleKeys(w.sub, w.max+spareIdleKeys) - spareIdleKeys
	}
	if spacingUs != 0 {
		fromUs := lease.AfterStarts(pf.rateOf(w.group).halfNextUs, nowMs, 0, 0)
		most = min(most, int((nowMs*1000-fromUs)/(2*spacingUs)))
	}
	return max(most-w.forHandlers(), 0)
}

// idleKeysLast returns pick.Terms.IdleKeysLast for a plan of that many jobs.
func (pf *prefetches) idleKeysLast(w *Pop, planned int, nowMs int64) int {
	switch {
	case w.prefetch == 0 && len(pf.newest) == 0, !pf.State.Leases.IsFair(w.group):
		return 0
	case pf.mayBeWaiting(w.group, nowMs):
		pf.restricted[w.group] = true
		return planned
	}
	return max(planned-w.forHandlers(), 0)
}

// mayBeWaiting reports whether a prefetched job of a fair group may still be waiting for a handler.
func (pf *prefetches) mayBeWaiting(group uint32, nowMs int64) (isLeased bool) {
	for session, grant := range pf.newest[group] {
		if nowMs < grant.endMs {
			pf.State.Leases.EachOf(session, grant.token, func(uint16, uint64, lease.Granted) { isLeased = true })
		}
		if isLeased {
			return true
		}
		delete(pf.newest[group], session)
	}
	delete(pf.newest, group)
	return false
}

// wakeRestricted wakes the pops of the groups whose prefetched jobs no longer wait.
func (pf *prefetches) wakeRestricted(nowMs int64) {
	for group := range pf.restricted {
		if !pf.mayBeWaiting(group, nowMs) {
			delete(pf.restricted, group)
			for _, slot := range pf.State.Leases.SubsOfGroup(group) {
				pf.waiting.Wake(slot)
			}
		}
	}
}

// noteGrant is called when w has been granted that many jobs.
func (pf *prefetches) noteGrant(w *Pop, jobs int, nowMs int64) {
	table := pf.State.Leases
	grant := prefetchGrant{token: w.result.token, jobs: jobs - w.forHandlers(), endMs: nowMs + prefetchMs}
	if grant.jobs > 0 && table.IsFair(w.group) {
		if pf.newest[w.group] == nil {
			pf.newest[w.group] = map[uint32]prefetchGrant{}
		}
		pf.newest[w.group][w.sessSlot] = grant
	}
	if spacingUs := table.StartSpacingUs(w.group); isPrefetchSpacing(spacingUs) {
		r := pf.rateOf(w.group)
		// The limit lets a group prefetch again soon after it has used more than half of its rate.
		r.halfNextUs = min(lease.AfterStarts(r.halfNextUs, nowMs, jobs, 2*spacingUs), grant.endMs*1000)
		if grant.jobs > 0 {
			r.uncharged = append(r.uncharged, grant)
		}
	}
}

// rateOf returns the entry of a group in pf.rates. When it adds one, it removes those of groups without a rate.
func (pf *prefetches) rateOf(group uint32) *ratedPrefetches {
	if pf.rates[group] == nil {
		maps.DeleteFunc(pf.rates, func(other uint32, _ *ratedPrefetches) bool { return !pf.State.Leases.HasRates(other) })
		pf.rates[group] = new(ratedPrefetches)
	}
	return pf.rates[group]
}

// chargeAgain counts the prefetched jobs whose time is over against the rate of their group. It must precede each
// grant, and returns false if the log's buffer has no room for its record.
func (pf *prefetches) chargeAgain(group uint32, nowMs int64) (ok bool) {
	r, table := pf.rates[group], pf.State.Leases
	if r == nil || len(r.uncharged) == 0 || r.uncharged[0].endMs > nowMs {
		return true
	}
	spacingUs, nextUs, due := table.StartSpacingUs(group), table.NextStartUs(group), 0
	for ; due < len(r.uncharged) && r.uncharged[due].endMs <= nowMs; due++ {
		nextUs = lease.AfterStarts(nextUs, r.uncharged[due].endMs, r.uncharged[due].jobs, spacingUs)
	}
	if isPrefetchSpacing(spacingUs) { // a rate that has been lowered counts from the latest start
		row := lease.GroupStartRow(group, nextUs)
		need := journal.Need{Bytes: node.SmallRecordBytes, Disk: journal.ForSettling, Extra: true}
		if !pf.TryWrite(need, func(tx *journal.Tx) { tx.AppendLazy(&row) }) {
			return false
		}
	}
	r.uncharged = slices.Delete(r.uncharged, 0, due)
	return true
}
