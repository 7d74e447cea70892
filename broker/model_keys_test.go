package broker

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/leasemq/leasemq/protocol"
)

// The model of groups that are ordered, or have a limit, by key. Which key comes next is left to the broker,
// unless the group is fair (model_fair_test.go).

// modelKeys is what a group does by key beside its rules.
type modelKeys struct {
	ownLimits   map[string]modelKeyLimit
	nextStartUs map[string]int64 // us on the lease clock: when the next message of a key may start; of keys that had a limit of a second
	// recentStartsMs is when messages have started of each key since its limit was changed, on the clock of the machine.
	recentStartsMs map[string][]int64
	// refundToken is the token of the grant that moved next last, or 0 if that start cannot be refunded.
	refundToken map[string]uint64
	// stopping are the handlers that may still be running on a revoked lease: see model_revoke_test.go.
	stopping []modelHandler
	rate     modelRate // of the whole group
	levels   map[modelKeyOfSub]modelKeyLevels
	// lagging has the keys that the broker may overlook until the next tick, because a reset or a purge has removed some
	// of their messages, or because the key rules have changed.
	lagging      map[string]bool
	rulesChanged bool // the group's key rules have changed since its creation
}

type modelKeyOfSub struct {
	sub uint32
	key string
}

// modelKeyLimit is how many messages of a key run at once, and start in a second.
type modelKeyLimit struct{ running, perSecond int }

const modelNoLimit = 1 << 30

func newModelKeys() modelKeys {
	return modelKeys{
		ownLimits: map[string]modelKeyLimit{}, nextStartUs: map[string]int64{}, recentStartsMs: map[string][]int64{},
		refundToken: map[string]uint64{}, levels: map[modelKeyOfSub]modelKeyLevels{},
	}
}

func (k *modelKeys) clone() modelKeys {
	c := modelKeys{
		ownLimits: maps.Clone(k.ownLimits), nextStartUs: maps.Clone(k.nextStartUs), recentStartsMs: maps.Clone(k.recentStartsMs),
		refundToken: maps.Clone(k.refundToken), stopping: slices.Clone(k.stopping), rate: k.rate, levels: maps.Clone(k.levels),
		rulesChanged: k.rulesChanged,
	}
	for name, x := range c.levels { // a copy serves a restart, which resets the broker's counts
		c.levels[name] = modelKeyLevels{overtaken: x.overtaken}
	}
	for key, list := range c.recentStartsMs {
		c.recentStartsMs[key] = slices.Clone(list)
	}
	return c
}

// hasKeyRules reports whether a group has order, fairness, limits by key or a rate.
func (g *modelGroup) hasKeyRules() bool { return len(g.keys.ownLimits) > 0 || !g.hasOnlyOwnLimits() }

// hasOnlyOwnLimits reports whether a group has no key rules other than the limits of single keys.
func (g *modelGroup) hasOnlyOwnLimits() bool {
	r := &g.rules
	return !r.Ordered && !r.Fair && r.MaxPerKey == 0 && r.MaxKeyRate == 0 && r.MaxRate == 0
}

// tracksKeys reports whether messages of a group may wait in the lines of their keys, which outlast the key rules.
func (g *modelGroup) tracksKeys() bool { return g.hasKeyRules() || g.keys.rulesChanged }

func (g *modelGroup) limitOf(key string) modelKeyLimit {
	limit, ok := g.keys.ownLimits[key]
	if !ok {
		limit = modelKeyLimit{cmp.Or(int(g.rules.MaxPerKey), modelNoLimit), cmp.Or(int(g.rules.MaxKeyRate), modelNoLimit)}
	}
	if g.rules.Ordered {
		limit.running = min(limit.running, 1)
	}
	return limit
}

// Starts of a key with a limit of a second are a bit more than its part of a second apart. A start that is late by less
// than modelLateUs does not put off the next one.
const (
	modelLateUs   = 10_000
	modelSpreadUs = 1_000_000 + modelLateUs
)

// startRoom is how many messages of a key may start at a time, by the limit of a second.
func (g *modelGroup) startRoom(key string, atMs int64) (n int) {
	perSecond := g.limitOf(key).perSecond
	if perSecond == modelNoLimit {
		return modelNoLimit
	}
	spacingUs := int64((modelSpreadUs + perSecond - 1) / perSecond)
	for next := max(g.keys.nextStartUs[key], atMs*1000-modelLateUs); next <= atMs*1000; next += spacingUs {
		n++
	}
	return n
}

// countKeyStart notes that a message of a key starts by the grant of token. Token 0 is a lease that comes back, whatever the
// limit of a second says.
func (m *model) countKeyStart(g *modelGroup, key string, atMs int64, token uint64) error {
	perSecond := g.limitOf(key).perSecond
	if key == "" || perSecond == modelNoLimit {
		return nil
	}
	spacingUs := int64((modelSpreadUs + perSecond - 1) / perSecond)
	g.keys.nextStartUs[key] = min(max(g.keys.nextStartUs[key], atMs*1000-modelLateUs)+spacingUs, atMs*1000+modelSpreadUs)
	if g.keys.refundToken[key] = token; token == 0 {
		delete(g.keys.recentStartsMs, key)
		return nil
	}
	now := m.machineMs()
	began := append(slices.DeleteFunc(g.keys.recentStartsMs[key], func(ms int64) bool { return now-ms >= 1000 }), now)
	if g.keys.recentStartsMs[key] = began; len(began) > perSecond {
		return fmt.Errorf("%d messages of key %q start in a second, at %v ms; %d may", len(began), key, began, perSecond)
	}
	return nil
}

func (m *model) keyAt(topic string, at modelPlace) string {
	return m.topics[topic].queues[at.queue][at.offset].key
}

// countsAgainstKey reports whether the broker counts an unfinished message that has an entry against its key. After a
// change of the rules, that is certain only for the leased messages of a group with key rules.
func (m *model) countsAgainstKey(g *modelGroup, topic string, at modelPlace) bool {
	e, ruled := g.subs[topic].entries[at], g.hasKeyRules() && (m.keyAt(topic, at) != "" || g.rules.Fair)
	if g.keys.rulesChanged {
		return e.hasKey || ruled && e.state == modelLeased
	}
	return ruled
}

// noteLag notes that the broker may overlook a key until the next tick.
func (k *modelKeys) noteLag(key string) {
	if k.lagging == nil {
		k.lagging = map[string]bool{}
	}
	k.lagging[key] = true
}

// changeKeyRules calls change, which sets new key rules. The first key rule counts each lease as a start of its key.
func (m *model) changeKeyRules(g *modelGroup, change func()) {
	hadRules, wasOrdered := g.hasKeyRules(), g.rules.Ordered
	for topic, sub := range g.subs {
		for at, e := range sub.entries {
			e.hasKey = e.hasKey || e.state == modelLeased && m.countsAgainstKey(g, topic, at)
		}
	}
	change()
	g.keys.rulesChanged = true
	clear(g.keys.recentStartsMs)
	for topic, sub := range g.subs {
		for at, e := range sub.entries {
			e.predatesOrder = e.isUnsettled() && (e.predatesOrder || !wasOrdered)
			if !hadRules && e.state == modelLeased && !e.hasKey {
				_ = m.countKeyStart(g, m.keyAt(topic, at), m.nowMs, 0)
			}
		}
	}
}

// keyRoom is how many more messages of a key may start at a time.
func (m *model) keyRoom(g *modelGroup, key string, atMs int64) int {
	if key == "" {
		return modelNoLimit
	}
	room := g.limitOf(key).running - g.stoppingOn(key)
	for topic, sub := range g.subs {
		for at, e := range sub.entries {
			if m.keyAt(topic, at) != key {
				continue
			}
			holds := e.state == modelRequeued && e.readyEvent == 0 || e.state == modelDead && g.rules.OnDead == protocol.OnDeadHold
			if e.state == modelLeased {
				room--
			} else if holds && g.rules.Ordered && m.countsAgainstKey(g, topic, at) {
				return 0
			}
		}
	}
	return max(min(room, g.startRoom(key, atMs)), 0)
}

// isDue tells whether a message waits to be given out, but for its key.
func (m *model) isDue(g *modelGroup, topic string, at modelPlace) bool {
	sub := g.subs[topic]
	e := sub.entries[at]
	return e == nil && sub.isNew(at, &m.topics[topic].queues[at.queue][at.offset]) || e != nil && e.state == modelRequeued && e.readyEvent > 0
}

func (m *model) countByKey(g *modelGroup, topic string, atMs int64) (n int) {
	counts := map[string]int{}
	for q, queue := range m.topics[topic].queues {
		for offset := range queue {
			if at := (modelPlace{uint16(q), uint64(offset)}); m.isDue(g, topic, at) {
				counts[queue[offset].key]++
			}
		}
	}
	for key, count := range counts {
		n += min(count, m.keyRoom(g, key, atMs))
	}
	return n
}

// checkKeyRules looks whether a message may be given out. In an ordered group it is the first one of its key in its queue.
func (m *model) checkKeyRules(g *modelGroup, topic string, at modelPlace) error {
	key := m.keyAt(topic, at)
	if room := m.keyRoom(g, key, m.fineMs); !m.isDue(g, topic, at) || room == 0 {
		return fmt.Errorf("the message at %v of key %q is given out; its key has room for %d", at, key, room)
	}
	predatesOrder := func(at modelPlace) bool {
		e := g.subs[topic].entries[at]
		return e != nil && e.predatesOrder
	}
	for offset := uint64(0); g.rules.Ordered && key != "" && offset < at.offset; offset++ {
		if before := (modelPlace{at.queue, offset}); m.keyAt(topic, before) == key && m.isDue(g, topic, before) &&
			!(predatesOrder(before) && g.subs[topic].entries[at] != nil) && !m.mayOvertakeCursor(g, topic, at) {
			return fmt.Errorf("the message at %v of key %q is given out before that at %v", at, key, before)
		}
	}
	return nil
}

// mayReclaim tells whether a session may have a message again that it held.
func (m *model) mayReclaim(g *modelGroup, topic string, at modelPlace, e *modelEntry) bool {
	key := m.keyAt(topic, at)
	if g.hasKeyRules() && e != nil && e.state == modelDead {
		holdsKey := key != "" && g.rules.Ordered && g.rules.OnDead == protocol.OnDeadHold
		if g.keys.rulesChanged {
			holdsKey = e.hasKey
		}
		if !holdsKey {
			return false
		}
	}
	return m.mayRun(g, key)
}

// mayRun reports whether one more handler may run on a key.
func (m *model) mayRun(g *modelGroup, key string) bool {
	if !g.hasKeyRules() || key == "" {
		return true
	}
	running := g.stoppingOn(key)
	for topic, sub := range g.subs {
		for at, e := range sub.entries {
			if e.state == modelLeased && m.keyAt(topic, at) == key {
				running++
			}
		}
	}
	return running < g.limitOf(key).running
}

// endCancelled is the answer to a call with the lease of a message that was cancelled meanwhile. ends: the call ends it.
func (m *model) endCancelled(e *modelEntry, ends bool) protocol.SettleResult {
	a := *m.refusal(protocol.AlreadySettled, protocol.ReasonSettled, e.token, e.sinceMs)
	if ends {
		m.discard(e)
	}
	return a
}
