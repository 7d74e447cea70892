package lease

import (
	"math"

	"github.com/leasemq/leasemq/codec"
)

// NoLimit disables the limit in a field of KeyLimit.
const NoLimit = math.MaxUint32

// KeyLimit limits how many messages of one key are leased at once (Running) and how many start per period (Starts). A
// Running of 0 pauses the key.
type KeyLimit struct {
	Running, Starts uint32
	PeriodMs        uint32 // 0 for a second, and if Starts is NoLimit
}

// Unlimited is the KeyLimit of a key without limits.
var Unlimited = KeyLimit{Running: NoLimit, Starts: NoLimit}

// KeyRules are a group's rules for ordering and limits by key, together with its overall rate.
type KeyRules struct {
	Ordered  bool // the messages of a key are leased one at a time, in queue order
	HoldDead bool // in an ordered group, a dead letter blocks its key until it is retried or dropped
	Fair     bool // the key with the fewest leased messages is served first (fair.go)
	KeyLimit      // the default for keys that have no limit of their own

	Rate GroupRate // limits all messages of the group together, with or without a key
}

func (r KeyRules) none() bool {
	return !r.Ordered && !r.Fair && r.KeyLimit == Unlimited && r.Rate.Starts == 0
}

// keyedGroup holds the rules of a group that has ordering, fairness, key limits or a rate.
type keyedGroup struct {
	KeyRules
	own         map[uint64]ownLimit // limits of individual keys, by key hash
	numOwnRates int                 // how many of those limits have a rate

	startedSub uint32 // slot of the subscription that got the newest start under Rate; derived
}

// ownLimit is a limit that overrides the group's default for one key.
type ownLimit struct {
	KeyLimit
	name string
}

// limitOf returns the key's own limit, or else the group's default. It ignores Ordered.
func (g *keyedGroup) limitOf(hash uint64) KeyLimit {
	if hash == NoKey {
		return Unlimited
	}
	if own, ok := g.own[hash]; ok {
		return own.KeyLimit
	}
	return g.KeyLimit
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
	return g != nil && (g.Starts != NoLimit || g.numOwnRates > 0)
}

// HoldsDead reports whether a dead letter blocks its key in a group.
func (t *Table) HoldsDead(group uint32) bool {
	g := t.keyedGroups[group]
	return g != nil && g.Ordered && g.HoldDead
}

// SetKeyRules replaces the key rules of a group. It must be called whenever the group's rules change. stampMs is the
// lease clock of that change.
func (t *Table) SetKeyRules(group uint32, rules KeyRules, stampMs int64) {
	g := t.keyedGroups[group]
	switch {
	case g == nil && rules.none(), g != nil && g.KeyRules == rules:
		return
	case g == nil:
		g = t.addKeyedGroup(group)
	}
	for _, slot := range t.ofGroup[group] { // several messages of one key could otherwise wait for each other's order
		t.endAside(slot)
	}
	t.changeRate(group, g.Rate, rules.Rate)
	if rules.Ordered && !g.Ordered {
		t.sortKeyReady(group)
	}
	hadLongWaits := g.PeriodMs != 0 && g.KeyLimit != rules.KeyLimit
	g.KeyRules = rules
	if hadLongWaits {
		t.shortenWaits(group, stampMs)
	}
	t.dropKeyedGroupIfUnused(group)
	t.recheckAllKeys()
}

// ApplyKeyLimit applies a KEY_LIMIT record, which sets or deletes the limit of one key, at stampMs on the lease clock.
// periodMs is 0 unless it is part of a KEY_RATE record.
func (t *Table) ApplyKeyLimit(r *codec.KeyLimit, periodMs uint32, stampMs int64) {
	g, hash := t.keyedGroups[r.Group], codec.TagHash(string(r.Key))
	old, known := ownLimit{}, false
	hadLongWait := t.LimitOf(r.Group, hash).PeriodMs != 0
	if g != nil {
		old, known = g.own[hash]
	}
	switch {
	case r.Op == codec.OpDelete && known:
		t.keyLimits--
		t.keyLimitBytes -= int64(len(r.Key))
		delete(g.own, hash)
	case r.Op == codec.OpUpdate:
		if g == nil {
			g = t.addKeyedGroup(r.Group)
		}
		if !known {
			t.keyLimits++
			t.keyLimitBytes += int64(len(r.Key))
		}
		if r.PerSecond != NoLimit {
			g.numOwnRates++
		}
		g.own[hash] = ownLimit{KeyLimit{r.Running, r.PerSecond, periodMs}, string(r.Key)}
	default:
		t.violate("limit of key %q of group %d: operation %d is unknown or deletes a limit that does not exist",
			r.Key, r.Group, r.Op)
		return
	}
	if known && old.Starts != NoLimit {
		g.numOwnRates--
	}
	t.dropKeyedGroupIfUnused(r.Group)
	if k := t.keys.find(r.Group, hash); k != 0 {
		if hadLongWait {
			t.shortenWait(k, stampMs)
		}
		t.refreshKey(k)
	}
}

// addKeyedGroup registers a group with empty key rules, and makes all its cursors track keys.
func (t *Table) addKeyedGroup(group uint32) *keyedGroup {
	g := &keyedGroup{KeyRules: KeyRules{KeyLimit: Unlimited}, own: map[uint64]ownLimit{}}
	t.keyedGroups[group] = g
	for _, slot := range t.ofGroup[group] {
		for _, ci := range t.queues[slot] {
			t.ensureCursorKeys(ci)
		}
	}
	return g
}

// dropKeyedGroupIfUnused removes a group from keyedGroups if it has no key rules and no limits of individual keys.
func (t *Table) dropKeyedGroupIfUnused(group uint32) {
	if g := t.keyedGroups[group]; g != nil && g.none() && len(g.own) == 0 {
		delete(t.keyedGroups, group)
	}
}

// DropKeyRules removes the key rules and key limits of a deleted group.
func (t *Table) DropKeyRules(group uint32) {
	if g := t.keyedGroups[group]; g != nil {
		t.changeRate(group, g.Rate, GroupRate{})
		t.keyLimits -= len(g.own)
		for _, own := range g.own {
			t.keyLimitBytes -= int64(len(own.name))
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

// OwnLimit is a limit that overrides the group's default for one key.
type OwnLimit struct {
	Key string
	KeyLimit
}

// OwnLimits returns the limits of a group's individual keys, in no particular order.
func (t *Table) OwnLimits(group uint32) (list []OwnLimit) {
	if g := t.keyedGroups[group]; g != nil {
		for _, own := range g.own {
			list = append(list, OwnLimit{own.name, own.KeyLimit})
		}
	}
	return list
}

// KeyLimits returns the number of keys, in all groups, that have a limit of their own.
func (t *Table) KeyLimits() int { return t.keyLimits }

// LimitOf returns the effective limit of a key: its own or the group's default, with Running at most 1 in an ordered
// group.
func (t *Table) LimitOf(group uint32, hash uint64) KeyLimit {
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

// KeyInfo describes an active key of a group.
type KeyInfo struct {
	Hash    uint64
	Running uint32 // leased messages, plus holds on the key
	Waiting uint64 // messages that are due and wait for the key
	Limit   KeyLimit
	// Sub, Queue and Offset identify one of the waiting messages, if there are any.
	Sub    uint32 // subscription id
	Queue  uint16
	Offset uint64
}

// EachKey calls visit for the active keys of a group, one page at a time. It examines at most limit keys of any group,
// beginning at the index from, which is 1 for the first page. It returns the index of the next page, or 0 after the
// last page.
func (t *Table) EachKey(group, from uint32, limit int, visit func(*KeyInfo)) (next uint32) {
	rows := t.keys.rows
	for k := from; k < rows.End(); k++ {
		if limit--; limit < 0 {
			return k
		}
		if !rows.Used(k) || rows.At(k).group != group || rows.At(k).hash == wholeGroup {
			continue
		}
		info := KeyInfo{Hash: rows.At(k).hash, Limit: t.LimitOf(group, rows.At(k).hash)}
		info.Running = t.holds.perKey[groupKey{group, info.Hash}]
		for l := rows.At(k).firstQueue; l != 0; l = t.keyQueues.At(l).nextOfKey {
			x := t.keyQueues.At(l)
			c := t.cursors.At(x.cursor)
			if c.sub == 0 { // the cursor was dropped
				continue
			}
			info.Running += x.leased
			info.Waiting += uint64(x.ready.count) + uint64(x.blocked)
			if x.hasMessages() {
				info.Sub, info.Queue, info.Offset = t.subs.At(c.sub).id, c.queue, x.head
			}
			if x.ready.count > 0 {
				info.Offset = t.entries.At(x.ready.head).offset
			}
		}
		visit(&info)
	}
	return 0
}
