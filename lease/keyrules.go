package lease

import (
	"math"

	"github.com/leasemq/leasemq/codec"
)

// NoLimit in a KeyLimit limits nothing.
const NoLimit = math.MaxUint32

// KeyLimit is how many messages of one key run at once, and how many start in a second. Running 0: the key is paused.
type KeyLimit struct{ Running, PerSecond uint32 }

// KeyRules are what a group does by key.
type KeyRules struct {
	Ordered  bool // the messages of a key run one at a time, in their order
	HoldDead bool // in an ordered group a dead letter holds its key until it is retried or dropped
	KeyLimit      // of each key that has none of its own

	Rate GroupRate // of all messages together, with or without a key
}

func (r KeyRules) none() bool {
	return !r.Ordered && r.KeyLimit == KeyLimit{NoLimit, NoLimit} && r.Rate.Starts == 0
}

// keyedGroup is a group that does something by key.
type keyedGroup struct {
	KeyRules
	own map[uint64]ownLimit // by hash of the key

	startedSub uint32 // slot of the subscription that got the newest start under Rate; derived
}

// ownLimit is the limit of a single key.
type ownLimit struct {
	KeyLimit
	name string
}

// limitOf is the limit of a key.
func (g *keyedGroup) limitOf(hash uint64) KeyLimit {
	if own, ok := g.own[hash]; ok {
		return own.KeyLimit
	}
	return g.KeyLimit
}

// HasKeyRules tells whether a group has order or limits by key, or a rate.
func (t *Table) HasKeyRules(group uint32) bool { return t.keyed[group] != nil }

// SetKeyRules says what a group does by key. It is told of each change of the group's rules.
func (t *Table) SetKeyRules(group uint32, rules KeyRules) {
	g := t.keyed[group]
	switch {
	case g == nil && rules.none(), g != nil && g.KeyRules == rules:
		return
	case g == nil:
		g = t.addKeyedGroup(group)
	}
	t.changeRate(group, g.Rate, rules.Rate)
	g.KeyRules = rules
	t.dropKeyedGroup(group)
	t.lookAtKeys()
}

// ApplyKeyLimit applies a KEY_LIMIT record.
func (t *Table) ApplyKeyLimit(r *codec.KeyLimit) {
	g, hash := t.keyed[r.Group], codec.TagHash(string(r.Key))
	_, known := ownLimit{}, false
	if g != nil {
		_, known = g.own[hash]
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
		g.own[hash] = ownLimit{KeyLimit{r.Running, r.PerSecond}, string(r.Key)}
	default:
		t.violate("limit of key %q of group %d, operation %d", r.Key, r.Group, r.Op)
		return
	}
	t.dropKeyedGroup(r.Group)
	if k := t.keys.find(r.Group, hash); k != 0 {
		t.reopen(k)
	}
}

// addKeyedGroup has the queues of a group know keys.
func (t *Table) addKeyedGroup(group uint32) *keyedGroup {
	g := &keyedGroup{KeyRules: KeyRules{KeyLimit: KeyLimit{NoLimit, NoLimit}}, own: map[uint64]ownLimit{}}
	t.keyed[group] = g
	for _, slot := range t.ofGroup[group] {
		for _, ci := range t.queues[slot] {
			t.laneOf(ci)
		}
	}
	return g
}

// dropKeyedGroup forgets the rules of a group that does nothing by key any more.
func (t *Table) dropKeyedGroup(group uint32) {
	if g := t.keyed[group]; g != nil && g.none() && len(g.own) == 0 {
		delete(t.keyed, group)
	}
}

// DropKeyRules forgets what a group that is deleted did by key.
func (t *Table) DropKeyRules(group uint32) {
	if g := t.keyed[group]; g != nil {
		t.changeRate(group, g.Rate, GroupRate{})
		t.keyLimits -= len(g.own)
		for _, own := range g.own {
			t.keyLimitBytes -= int64(len(own.name))
		}
		delete(t.keyed, group)
	}
}

// HasOwnLimit tells whether a key of a group has a limit of its own.
func (t *Table) HasOwnLimit(group uint32, key string) bool {
	g := t.keyed[group]
	if g == nil {
		return false
	}
	_, ok := g.own[codec.TagHash(key)]
	return ok
}

// OwnLimit is the limit of a single key.
type OwnLimit struct {
	Key string
	KeyLimit
}

// OwnLimits lists the keys of a group that have limits of their own, in no order.
func (t *Table) OwnLimits(group uint32) (list []OwnLimit) {
	if g := t.keyed[group]; g != nil {
		for _, own := range g.own {
			list = append(list, OwnLimit{own.name, own.KeyLimit})
		}
	}
	return list
}

// KeyLimits is how many keys of all groups have limits of their own.
func (t *Table) KeyLimits() int { return t.keyLimits }

// Starts of a key are spread over the second. Timers fire some milliseconds late, and what was not started meanwhile
// may be made up for within slackUs. A period is longer by as much of a second, so that no second ever has more starts
// than the limit says.
const (
	slackUs  = 10_000
	spreadUs = 1_000_000 + slackUs
)

func periodUs(perSecond uint32) int64 {
	return (spreadUs + int64(perSecond) - 1) / int64(perSecond)
}

// startsAt is how many messages of a key may start now, of which the next one may do so at nextUs.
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

// nextStart is when the one after a start at atMs may follow.
func nextStart(nextUs, atMs int64, perSecond uint32) int64 {
	atUs := atMs * 1000
	// One that started against the limit, as a lease that was given back to its holder, does not put off others for long.
	return min(max(nextUs, atUs-slackUs)+periodUs(perSecond), atUs+spreadUs)
}

// LimitOf is the limit of a key of a group: its own, or that of all.
func (t *Table) LimitOf(group uint32, hash uint64) KeyLimit {
	g := t.keyed[group]
	if g == nil {
		return KeyLimit{NoLimit, NoLimit}
	}
	limit := g.limitOf(hash)
	if g.Ordered {
		limit.Running = min(limit.Running, 1)
	}
	return limit
}

// KeyInfo is a key of a group of which something runs or waits.
type KeyInfo struct {
	Hash    uint64
	Running uint32
	Waiting uint64 // messages that wait for it
	Limit   KeyLimit
	// One of those that wait, if there are any.
	Sub    uint32 // id
	Queue  uint16
	Offset uint64
}

// EachKey calls visit with the keys of a group. It looks at so many keys, of all groups, from a number on that it
// returns: 0 when there are no more. The numbers begin at 1.
func (t *Table) EachKey(group, from uint32, most int, visit func(*KeyInfo)) (next uint32) {
	rows := t.keys.rows
	for k := from; k < rows.End(); k++ {
		if most--; most < 0 {
			return k
		}
		if !rows.Used(k) || rows.At(k).group != group || rows.At(k).hash == wholeGroup {
			continue
		}
		info := KeyInfo{Hash: rows.At(k).hash, Limit: t.LimitOf(group, rows.At(k).hash)}
		info.Running = t.holds.perKey[groupKey{group, info.Hash}]
		for l := rows.At(k).lines; l != 0; l = t.lines.At(l).ofKey {
			x := t.lines.At(l)
			c := t.cursors.At(x.cursor)
			if c.sub == 0 { // gone
				continue
			}
			info.Running += x.leased
			info.Waiting += uint64(x.returned.count) + uint64(x.parked)
			if x.hasMore() {
				info.Sub, info.Queue, info.Offset = t.subs.At(c.sub).id, c.queue, x.head
			}
			if x.returned.count > 0 {
				info.Offset = t.entries.At(x.returned.head).offset
			}
		}
		visit(&info)
	}
	return 0
}
