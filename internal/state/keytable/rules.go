package keytable

import (
	"math"

	"github.com/leasemq/leasemq/internal/state/bookings"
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

	MaxRunning uint32 // limits the leases and holds of the whole group (running.go); 0 is no limit

	Budget    bookings.Budget // of the whole group
	KeyBudget bookings.Budget // the default for keys that have no budget of their own
}

func (r Rules) none() bool {
	return !r.Ordered && !r.Fair && r.PerKey == Unlimited && !r.Rate.IsSet() && r.MaxRunning == 0 &&
		!r.Budget.IsSet() && !r.KeyBudget.IsSet()
}

// keyedGroup holds the rules of a group for which HasKeyRules is true.
type keyedGroup struct {
	Rules
	own           map[uint64]OwnLimit // limits and pauses of individual keys, by key hash
	numOwnRates   int                 // how many of those limits have a rate
	numOwnBudgets int                 // and how many have a budget
	// countedSinceMs has the times at which a burst was added to a rate in use, or 0, at wholeGroup and anyKey.
	countedSinceMs [2]int64

	startedSub uint32 // slot of the subscription that got the newest start; derived
}

// limitOf returns the limit of a key, with Running 0 during a pause. It ignores Ordered.
func (g *keyedGroup) limitOf(hash uint64) Limit {
	if hash == NoKey {
		return Unlimited
	}
	own, ok := g.own[hash]
	if !ok && g.PerKey.Rate.Burst == 0 {
		return g.PerKey
	}
	limit := own.over(g.PerKey)
	if own.IsPaused() {
		limit.Running = 0
	}
	return limit
}

// HasKeyRules reports whether a group has ordering, fairness, key limits, a rate, a budget or Rules.MaxRunning.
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
	return g != nil && (g.Ordered || g.PerKey.Running != NoLimit || g.PerKey.Rate.IsSet() || g.KeyBudget.IsSet() ||
		len(g.own) > 0)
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
	t.noteNewBursts(group, rules, stampMs)
	t.changeRate(group, rules.Rate, stampMs)
	if rules.Ordered && !g.Ordered {
		t.sortKeyReady(group)
	}
	hadLongWaits := g.PerKey.Rate.PeriodMs != 0 && g.PerKey != rules.PerKey
	if g.PerKey.Rate.Burst != rules.PerKey.Rate.Burst && g.PerKey.Rate.spacesLike(rules.PerKey.Rate) {
		hadLongWaits = false // the keys must still make up for their bursts
	}
	hasNewBudgets := g.Budget != rules.Budget || g.KeyBudget != rules.KeyBudget
	t.countBudgeted(group, -1)
	g.Rules = rules
	t.countBudgeted(group, 1)
	if hadLongWaits {
		t.shortenWaits(group, stampMs)
	}
	t.dropKeyedGroupIfUnused(group)
	if hasNewBudgets {
		t.Bookings.GroupChanged(group)
	}
	t.recheckAllKeys()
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
	t.countBudgeted(group, -1)
	t.Bookings.DropGroup(group)
	if g := t.keyedGroups[group]; g != nil {
		t.noteNewBursts(group, Rules{}, 0)
		t.changeRate(group, Rate{}, 0)
		t.keyLimits -= len(g.own)
		for hash, own := range g.own {
			delete(t.timedPauses, groupKey{group, hash})
			t.keyLimitBytes -= int64(len(own.Key))
		}
		delete(t.keyedGroups, group)
	}
}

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
