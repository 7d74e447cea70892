package lease

import (
	"math"

	"github.com/leasemq/leasemq/codec"
)

// NoLimit disables the limit in a field of KeyLimit.
const NoLimit = math.MaxUint32

// KeyLimit limits how many messages of one key are leased at once (Running) and how many start per second. A Running of
// 0 pauses the key.
type KeyLimit struct{ Running, PerSecond uint32 }

// KeyRules are a group's rules for ordering and limits by key, together with its overall rate.
type KeyRules struct {
	Ordered  bool // the messages of a key are leased one at a time, in queue order
	HoldDead bool // in an ordered group, a dead letter blocks its key until it is retried or dropped
	Fair     bool // the key with the fewest leased messages is served first (fair.go)
	KeyLimit      // the default for keys that have no limit of their own

	Rate GroupRate // limits all messages of the group together, with or without a key
}

func (r KeyRules) none() bool {
	return !r.Ordered && !r.Fair && r.KeyLimit == KeyLimit{NoLimit, NoLimit} && r.Rate.Starts == 0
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
		return KeyLimit{NoLimit, NoLimit}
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
	g := t.keyedGroups[group]
	return g != nil && (g.Rate.Starts != 0 || g.PerSecond != NoLimit || g.numOwnRates > 0)
}

// HoldsDead reports whether a dead letter blocks its key in a group.
func (t *Table) HoldsDead(group uint32) bool {
	g := t.keyedGroups[group]
	return g != nil && g.Ordered && g.HoldDead
}

// SetKeyRules replaces the key rules of a group. It must be called whenever the group's rules change.
func (t *Table) SetKeyRules(group uint32, rules KeyRules) {
	g := t.keyedGroups[group]
	switch {
	case g == nil && rules.none(), g != nil && g.KeyRules == rules:
		return
	case g == nil:
		g = t.addKeyedGroup(group)
	}
	t.changeRate(group, g.Rate, rules.Rate)
	if rules.Ordered && !g.Ordered {
		t.sortKeyReady(group)
	}
	g.KeyRules = rules
	t.dropKeyedGroupIfUnused(group)
	t.recheckAllKeys()
}

// ApplyKeyLimit applies a KEY_LIMIT record, which sets or deletes the limit of one key.
func (t *Table) ApplyKeyLimit(r *codec.KeyLimit) {
	g, hash := t.keyedGroups[r.Group], codec.TagHash(string(r.Key))
	old, known := ownLimit{}, false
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
		g.own[hash] = ownLimit{KeyLimit{r.Running, r.PerSecond}, string(r.Key)}
	default:
		t.violate("limit of key %q of group %d: operation %d is unknown or deletes a limit that does not exist",
			r.Key, r.Group, r.Op)
		return
	}
	if known && old.PerSecond != NoLimit {
		g.numOwnRates--
	}
	t.dropKeyedGroupIfUnused(r.Group)
	if k := t.keys.find(r.Group, hash); k != 0 {
		t.refreshKey(k)
	}
}

// addKeyedGroup registers a group with empty key rules, and makes all its cursors track keys.
func (t *Table) addKeyedGroup(group uint32) *keyedGroup {
	g := &keyedGroup{KeyRules: KeyRules{KeyLimit: KeyLimit{NoLimit, NoLimit}}, own: map[uint64]ownLimit{}}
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

// The starts of a rate-limited key are spaced evenly. Timers fire a few milliseconds late, so a key may catch up on the
// starts that it missed in the last slackUs. To compensate, the spacing spreads one second's starts over a second plus
// slackUs. No second therefore contains more starts than the limit.
const (
	slackUs  = 10_000
	spreadUs = 1_000_000 + slackUs
)

func periodUs(perSecond uint32) int64 {
	return (spreadUs + int64(perSecond) - 1) / int64(perSecond)
}

// startsAt returns how many messages of a key may start at nowMs, given its rate and the time nextUs of its next
// permitted start.
func startsAt(nextUs, nowMs int64, perSecond uint32) uint32 {
	if perSecond == NoLimit {
		return NoLimit
	}
	nowUs := nowMs * 1000
	from := max(nextUs, nowUs-slackUs)
	if from > nowUs {
		return 0
	}
	return uint32((nowUs-from)/periodUs(perSecond)) + 1
}

// nextStart returns the new value of a key's nextUs after one message has started at atMs.
func nextStart(nextUs, atMs int64, perSecond uint32) int64 {
	atUs := atMs * 1000
	// A reclaimed lease starts even if the rate forbids it. The cap keeps such starts from delaying other messages by
	// more than about a second.
	return min(max(nextUs, atUs-slackUs)+periodUs(perSecond), atUs+spreadUs)
}

// LimitOf returns the effective limit of a key: its own or the group's default, with Running at most 1 in an ordered
// group.
func (t *Table) LimitOf(group uint32, hash uint64) KeyLimit {
	g := t.keyedGroups[group]
	if g == nil {
		return KeyLimit{NoLimit, NoLimit}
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
