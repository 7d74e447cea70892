package keytable

import (
	"cmp"
	"maps"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state/bookings"
	"github.com/leasemq/leasemq/protocol"
)

// OwnLimit holds what sets one key apart from the other keys of its group: limits, a pause, or both.
type OwnLimit struct {
	Key             string
	Running, Starts uint32          // 0 for the group's limit, and NoLimit for none
	PeriodMs        uint32          // 0 for a second
	Budget          bookings.Budget // its Units are 0 for the budget that the group gives to each key, and NoLimit for none
	// PauseEndMs is the end of the key's pause on the delay clock, protocol.PauseForever, or 0. The key stays paused
	// until a record says otherwise.
	PauseEndMs uint64

	// fromKeyLimit says that a KEY_LIMIT or KEY_RATE record has set it. Snapshots and hashes then have that record, so
	// that they are the same on a node that knows no KEY_OVERRIDE.
	fromKeyLimit bool
}

// IsPaused reports whether the key is paused.
func (own OwnLimit) IsPaused() bool { return own.PauseEndMs != 0 }

// IsZero reports whether the key is like any other of its group.
func (own OwnLimit) IsZero() bool {
	return own.Running == 0 && own.Starts == 0 && own.Budget.Units == 0 && !own.IsPaused()
}

// Record returns the record that gives a key of a group these limits and this pause.
func (own OwnLimit) Record(group uint32) codec.KeyOverride {
	return codec.KeyOverride{
		Group: group, Running: own.Running, Starts: own.Starts, PeriodMs: own.PeriodMs, PauseEndMs: own.PauseEndMs,
		Budget: own.Budget.Units, BudgetPeriodMs: own.Budget.PeriodMs, Key: []byte(own.Key),
	}
}

func (own OwnLimit) hasRate() bool { return own.Starts != 0 && own.Starts != NoLimit }

// over returns the key's limits, and those of its group where it has none. A rate of its own has the
// burst of the group's keys. It ignores the pause.
func (own OwnLimit) over(ofGroup Limit) Limit {
	limit := Limit{cmp.Or(own.Running, ofGroup.Running), ofGroup.Rate}
	if own.Starts != 0 {
		limit.Rate = KeyRate(own.Starts, own.PeriodMs)
		limit.Rate.Burst = ofGroup.Rate.Burst
	}
	if !limit.Rate.IsSet() {
		limit.Rate.Burst = 0
	}
	return limit
}

// ApplyLimit applies a KEY_LIMIT record, which replaces or deletes the limits and the pause of one key, at stampMs on
// the lease clock. periodMs is 0 unless it is part of a KEY_RATE record.
func (t *Table) ApplyLimit(r *codec.KeyLimit, periodMs uint32, stampMs int64) {
	own := OwnLimit{Key: string(r.Key), fromKeyLimit: true}
	switch {
	case r.Op == codec.OpUpdate:
		own.Running, own.Starts, own.PeriodMs = r.Running, r.PerSecond, periodMs
		if r.Running == 0 {
			own.PauseEndMs = protocol.PauseForever
		}
	case r.Op != codec.OpDelete || !t.HasOwnLimit(r.Group, own.Key):
		t.violate("limit of key %q of group %d: operation %d is unknown or deletes a limit that does not exist",
			r.Key, r.Group, r.Op)
		return
	}
	t.setOwnLimit(r.Group, own, stampMs)
}

// ApplyOverride applies a KEY_OVERRIDE record at stampMs on the lease clock.
func (t *Table) ApplyOverride(r *codec.KeyOverride, stampMs int64) {
	t.setOwnLimit(r.Group, OwnLimit{
		Key: string(r.Key), Running: r.Running, Starts: r.Starts, PeriodMs: r.PeriodMs, PauseEndMs: r.PauseEndMs,
		Budget: bookings.Budget{Units: r.Budget, PeriodMs: r.BudgetPeriodMs},
	}, stampMs)
}

func (t *Table) setOwnLimit(group uint32, own OwnLimit, stampMs int64) {
	g, hash := t.ensureKeyedGroup(group), codec.TagHash(own.Key)
	oldRate := g.limitOf(hash).Rate
	t.countBudgeted(group, -1)
	if old, known := g.own[hash]; known {
		t.countOwnLimit(g, old, -1)
		delete(g.own, hash)
		delete(t.timedPauses, groupKey{group, hash})
	}
	if !own.IsZero() {
		t.countOwnLimit(g, own, 1)
		g.own[hash] = own
	}
	if own.IsPaused() && own.PauseEndMs != protocol.PauseForever {
		t.timedPauses[groupKey{group, hash}] = own.PauseEndMs
		t.scanPausesAtMs = min(t.scanPausesAtMs, own.PauseEndMs)
	}
	// A key whose rate stays the same must still make up for its bursts. KEY_LIMIT records replay as they always have.
	hadLongWait := oldRate.PeriodMs != 0 && (own.fromKeyLimit || !oldRate.spacesLike(g.limitOf(hash).Rate))
	t.countBudgeted(group, 1)
	t.dropKeyedGroupIfUnused(group)
	t.Bookings.BudgetChanged(bookings.ID{Group: group, Key: hash})
	if k := t.keys.Find(group, hash); k != 0 {
		if hadLongWait {
			t.shortenWait(k, stampMs)
		}
		t.refreshKey(k)
	}
}

func (t *Table) countOwnLimit(g *keyedGroup, own OwnLimit, delta int) {
	t.keyLimits += delta
	t.keyLimitBytes += int64(delta * len(own.Key))
	if own.hasRate() {
		g.numOwnRates += delta
	}
	if own.Budget.IsSet() {
		g.numOwnBudgets += delta
	}
}

// pauseScanEveryMs is the shortest time between two scans of all timed pauses, unless a new one ends earlier.
const pauseScanEveryMs = 20

// EndedPauses returns the records that resume up to limit keys whose timed pause has ended at nowMs on the delay clock.
// If the caller does not apply a record, a later call returns it again.
func (t *Table) EndedPauses(nowMs uint64, limit int) (list []codec.KeyOverride) {
	if nowMs < t.scanPausesAtMs {
		return nil
	}
	firstEndMs := protocol.PauseForever
	for key, endMs := range t.timedPauses {
		firstEndMs = min(firstEndMs, endMs)
		if endMs <= nowMs && len(list) < limit {
			own := t.keyedGroups[key.group].own[key.hash]
			own.PauseEndMs = 0
			list = append(list, own.Record(key.group))
		}
	}
	t.scanPausesAtMs = max(firstEndMs, nowMs+pauseScanEveryMs)
	slices.SortFunc(list, func(a, b codec.KeyOverride) int { // so that runs with the same seed are identical
		return cmp.Or(cmp.Compare(a.Group, b.Group), slices.Compare(a.Key, b.Key))
	})
	return list
}

// HasTimedPauses reports whether any key has a pause with an end.
func (t *Table) HasTimedPauses() bool { return len(t.timedPauses) > 0 }

// PauseEndMs returns OwnLimit.PauseEndMs of the key with a hash.
func (t *Table) PauseEndMs(group uint32, hash uint64) uint64 {
	if g := t.keyedGroups[group]; g != nil {
		return g.own[hash].PauseEndMs
	}
	return 0
}

// OwnLimitOf returns the limits and the pause of a key. Its numbers are 0 if the key has neither.
func (t *Table) OwnLimitOf(group uint32, key string) (own OwnLimit) {
	if g := t.keyedGroups[group]; g != nil {
		own = g.own[codec.TagHash(key)]
	}
	own.Key = key
	return own
}

// HasOwnLimit reports whether a key has a limit of its own or a pause.
func (t *Table) HasOwnLimit(group uint32, key string) bool { return !t.OwnLimitOf(group, key).IsZero() }

// OwnLimits returns the limits and pauses of a group's individual keys, in no particular order.
func (t *Table) OwnLimits(group uint32) (list []OwnLimit) {
	if g := t.keyedGroups[group]; g != nil {
		list = slices.Collect(maps.Values(g.own))
	}
	return list
}

// KeyLimits returns the number of keys, in all groups, that have a limit of their own or a pause.
func (t *Table) KeyLimits() int { return t.keyLimits }

// RunningAfterPause returns how many messages of a key may be leased at once while it is not paused.
func (t *Table) RunningAfterPause(group uint32, hash uint64) uint32 {
	g := t.keyedGroups[group]
	switch {
	case g == nil || hash == NoKey:
		return NoLimit
	case g.Ordered:
		return 1
	}
	return g.own[hash].over(g.PerKey).Running
}
