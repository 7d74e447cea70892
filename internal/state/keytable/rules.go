package keytable

import (
	"maps"
	"math"
	"slices"

	"github.com/leasemq/leasemq/codec"
)

// NoLimit stands for no limit in Limit.Running, and in the numbers of a KEY_LIMIT record.
const NoLimit = math.MaxUint32

// Limit limits the messages of one key.
type Limit struct {
	Running uint32 // how many may be leased at once; 0 pauses the key
	Rate    Rate
}

// Unlimited is the Limit of a key without limits.
var Unlimited = Limit{Running: NoLimit}

// Rules are a group's rules for ordering and limits by key, together with its overall rate.
type Rules struct {
	Ordered  bool  // the messages of a key are leased one at a time, in queue order
	HoldDead bool  // in an ordered group, a dead letter blocks its key until it is retried or dropped
	Fair     bool  // the key with the fewest leased messages is served first (fair.go)
	PerKey   Limit // the default for keys that have no limit of their own

	Rate Rate // limits all messages of the group together, with or without a key
}

func (r Rules) none() bool { return !r.Ordered && !r.Fair && r.PerKey == Unlimited && !r.Rate.IsSet() }

// keyedGroup holds the rules of a group that has ordering, fairness, key limits or a rate.
type keyedGroup struct {
	Rules
	own         map[uint64]OwnLimit // limits of individual keys, by key hash
	numOwnRates int                 // how many of those limits have a rate

	startedSub uint32 // slot of the subscription that got the newest start under Rate; derived
}

// OwnLimit overrides the group's default for one key. It has the numbers of its record.
type OwnLimit struct {
	Key             string
	Running, Starts uint32 // NoLimit for none
	PeriodMs        uint32 // 0 for a second
}

// limitOf returns the key's own limit, or else the group's default. It ignores Ordered.
func (g *keyedGroup) limitOf(hash uint64) Limit {
	if hash == NoKey {
		return Unlimited
	}
	if own, ok := g.own[hash]; ok {
		return Limit{own.Running, KeyRate(own.Starts, own.PeriodMs)}
	}
	return g.PerKey
}

// HasKeyRules reports whether a group has ordering, fairness, key limits or a rate.
func (t *Table) HasKeyRules(group uint32) bool { return t.keyedGroups[group] != nil }

// HasRates reports whether a group, or one of its keys, has a rate.
func (t *Table) HasRates(group uint32) bool {
	return t.StartSpacingUs(group) != 0 || t.HasKeyRates(group)
}

// HasKeyRates reports whether a group limits the rate of any key.
func (t *Table) HasKeyRates(group uint32) bool {
	g := t.keyedGroups[group]
	return g != nil && (g.PerKey.Rate.IsSet() || g.numOwnRates > 0)
}

// IsOrdered reports whether a group has the rule Rules.Ordered.
func (t *Table) IsOrdered(group uint32) bool {
	g := t.keyedGroups[group]
	return g != nil && g.Ordered
}

// HoldsDead reports whether a dead letter blocks its key in a group.
func (t *Table) HoldsDead(group uint32) bool {
	g := t.keyedGroups[group]
	return g != nil && g.Ordered && g.HoldDead
}

// LimitsKeys reports whether a group is ordered, or has a limit for some key.
func (t *Table) LimitsKeys(group uint32) bool {
	g := t.keyedGroups[group]
	return g != nil && (g.Ordered || g.PerKey != Unlimited || len(g.own) > 0)
}

// WouldChange reports whether SetRules would change the rules of a group.
func (t *Table) WouldChange(group uint32, rules Rules) bool {
	if g := t.keyedGroups[group]; g != nil {
		return g.Rules != rules
	}
	return !rules.none()
}

// SetRules replaces the key rules of a group. It must be called whenever the group's rules change. stampMs is the
// lease clock of that change.
func (t *Table) SetRules(group uint32, rules Rules, stampMs int64) {
	if !t.WouldChange(group, rules) {
		return
	}
	g := t.ensureKeyedGroup(group)
	t.changeRate(group, g.Rate, rules.Rate)
	if rules.Ordered && !g.Ordered {
		t.sortKeyReady(group)
	}
	hadLongWaits := g.PerKey.Rate.PeriodMs != 0 && g.PerKey != rules.PerKey
	g.Rules = rules
	if hadLongWaits {
		t.shortenWaits(group, stampMs)
	}
	t.dropKeyedGroupIfUnused(group)
	t.recheckAllKeys()
}

// ApplyLimit applies a KEY_LIMIT record, which sets or deletes the limit of one key, at stampMs on the lease clock.
// periodMs is 0 unless it is part of a KEY_RATE record.
func (t *Table) ApplyLimit(r *codec.KeyLimit, periodMs uint32, stampMs int64) {
	g, hash := t.keyedGroups[r.Group], codec.TagHash(string(r.Key))
	old, known := OwnLimit{}, false
	hadLongWait := t.LimitOf(r.Group, hash).Rate.PeriodMs != 0
	if g != nil {
		old, known = g.own[hash]
	}
	switch {
	case r.Op == codec.OpDelete && known:
		t.keyLimits--
		t.keyLimitBytes -= int64(len(r.Key))
		delete(g.own, hash)
	case r.Op == codec.OpUpdate:
		g = t.ensureKeyedGroup(r.Group)
		if !known {
			t.keyLimits++
			t.keyLimitBytes += int64(len(r.Key))
		}
		if r.PerSecond != NoLimit {
			g.numOwnRates++
		}
		g.own[hash] = OwnLimit{string(r.Key), r.Running, r.PerSecond, periodMs}
	default:
		t.violate("limit of key %q of group %d: operation %d is unknown or deletes a limit that does not exist",
			r.Key, r.Group, r.Op)
		return
	}
	if known && old.Starts != NoLimit {
		g.numOwnRates--
	}
	t.dropKeyedGroupIfUnused(r.Group)
	if k := t.keys.Find(r.Group, hash); k != 0 {
		if hadLongWait {
			t.shortenWait(k, stampMs)
		}
		t.refreshKey(k)
	}
}

// ensureKeyedGroup returns the rules of a group, and registers the group with empty ones if necessary.
func (t *Table) ensureKeyedGroup(group uint32) *keyedGroup {
	if t.keyedGroups[group] == nil {
		t.keyedGroups[group] = &keyedGroup{Rules: Rules{PerKey: Unlimited}, own: map[uint64]OwnLimit{}}
	}
	return t.keyedGroups[group]
}

// dropKeyedGroupIfUnused removes a group from keyedGroups if it has no key rules and no limits of individual keys.
func (t *Table) dropKeyedGroupIfUnused(group uint32) {
	if g := t.keyedGroups[group]; g != nil && g.none() && len(g.own) == 0 {
		delete(t.keyedGroups, group)
	}
}

// DropRules removes the key rules and key limits of a deleted group.
func (t *Table) DropRules(group uint32) {
	if g := t.keyedGroups[group]; g != nil {
		t.changeRate(group, g.Rate, Rate{})
		t.keyLimits -= len(g.own)
		for _, own := range g.own {
			t.keyLimitBytes -= int64(len(own.Key))
		}
		delete(t.keyedGroups, group)
	}
}

// HasOwnLimit reports whether a key has a limit that overrides the default of its group.
func (t *Table) HasOwnLimit(group uint32, key string) bool {
	g := t.keyedGroups[group]
	if g == nil {
		return false
	}
	_, ok := g.own[codec.TagHash(key)]
	return ok
}

// OwnLimits returns the limits of a group's individual keys, in no particular order.
func (t *Table) OwnLimits(group uint32) (list []OwnLimit) {
	if g := t.keyedGroups[group]; g != nil {
		list = slices.Collect(maps.Values(g.own))
	}
	return list
}

// KeyLimits returns the number of keys, in all groups, that have a limit of their own.
func (t *Table) KeyLimits() int { return t.keyLimits }

// LimitOf returns the effective limit of a key: its own or the group's default, with Running at most 1 in an ordered
// group.
func (t *Table) LimitOf(group uint32, hash uint64) Limit {
	g := t.keyedGroups[group]
	if g == nil {
		return Unlimited
	}
	limit := g.limitOf(hash)
	if g.Ordered && hash != NoKey {
		limit.Running = min(limit.Running, 1)
	}
	return limit
}
