package broker

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/leasemq/leasemq/protocol"
)

// This file models order and limits by key. The broker may choose which key comes next, unless the group is fair
// (model_fair_test.go).

// modelKeys is the state of a group's keys.
type modelKeys struct {
	ownLimits   map[string]modelKeyLimit
	nextStartUs map[string]int64 // for keys with a rate: the earliest next start, on the lease clock
	// recentStartsMs has the starts of each key in the last second and under its current limit, on the machine's clock.
	recentStartsMs map[string][]int64
	// refundToken is the token of the grant that last moved nextStartUs, or 0 if that start cannot be refunded.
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

// modelKeyLimit limits how many messages of a key are leased at once, and how many start per period.
type modelKeyLimit struct {
	running, starts int
	longPeriodMs    int64 // 0 for a second
}

func (l modelKeyLimit) periodMs() int64 { return cmp.Or(l.longPeriodMs, 1000) }

// The starts of a key with a rate are spread evenly over slightly more than its period.
func (l modelKeyLimit) spreadUs() int64 { return l.periodMs()*1000 + modelLateUs }
func (l modelKeyLimit) spacingUs() int64 {
	return (l.spreadUs() + int64(l.starts) - 1) / int64(l.starts)
}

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

// tracksKeys reports whether a group may have blocked messages. They outlast the key rules.
func (g *modelGroup) tracksKeys() bool { return g.hasKeyRules() || g.keys.rulesChanged }

func (g *modelGroup) limitOf(key string) modelKeyLimit {
	limit, ok := g.keys.ownLimits[key]
	if !ok {
		limit = modelKeyLimit{running: cmp.Or(int(g.rules.MaxPerKey), modelNoLimit), starts: cmp.Or(int(g.rules.MaxKeyRate), modelNoLimit)}
		if g.rules.MaxKeyRate != 0 && g.rules.KeyRatePerMs > 1000 {
			limit.longPeriodMs = int64(g.rules.KeyRatePerMs)
		}
	}
	if g.rules.Ordered {
		limit.running = min(limit.running, 1)
	}
	return limit
}

// A start that is late by less than modelLateUs does not delay the next one.
const modelLateUs = 10_000

// shortenWait limits the wait of a key whose rate had a long period to one spacing of its new rate.
func (m *model) shortenWait(g *modelGroup, key string, old modelKeyLimit) {
	latestUs := m.nowMs*1000 + 1
	if limit := g.limitOf(key); limit.starts != modelNoLimit {
		latestUs = m.nowMs*1000 + limit.spacingUs()
	}
	if old.longPeriodMs != 0 && g.keys.nextStartUs[key] > latestUs {
		g.keys.nextStartUs[key], g.keys.refundToken[key] = latestUs, 0
	}
}

// startRoom returns how many messages of a key its rate allows to start at atMs.
func (g *modelGroup) startRoom(key string, atMs int64) (n int) {
	limit := g.limitOf(key)
	if limit.starts == modelNoLimit {
		return modelNoLimit
	}
	for next := max(g.keys.nextStartUs[key], atMs*1000-modelLateUs); next <= atMs*1000; next += limit.spacingUs() {
		n++
	}
	return n
}

// countKeyStart charges a start by the grant of token to the rate of a key, and returns an error if a period has too
// many. Token 0 stands for a lease that is restored or reclaimed, which the rate cannot refuse.
func (m *model) countKeyStart(g *modelGroup, key string, atMs int64, token uint64) error {
	limit := g.limitOf(key)
	if key == "" || limit.starts == modelNoLimit {
		return nil
	}
	g.keys.nextStartUs[key] = min(max(g.keys.nextStartUs[key], atMs*1000-modelLateUs)+limit.spacingUs(), atMs*1000+limit.spreadUs())
	if g.keys.refundToken[key] = token; token == 0 {
		delete(g.keys.recentStartsMs, key)
		return nil
	}
	now := m.machineMs()
	began := append(slices.DeleteFunc(g.keys.recentStartsMs[key], func(ms int64) bool { return now-ms >= limit.periodMs() }), now)
	if g.keys.recentStartsMs[key] = began; len(began) > limit.starts {
		return fmt.Errorf("%d messages of key %q start in a period, at %v ms; %d may", len(began), key, began, limit.starts)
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
	old := g.rules
	oldLimit := g.limitOf("") // no key has its own limit under this name
	change()
	if old.MaxPerKey != g.rules.MaxPerKey || old.MaxKeyRate != g.rules.MaxKeyRate || old.KeyRatePerMs != g.rules.KeyRatePerMs {
		for key := range g.keys.nextStartUs {
			if _, isOwn := g.keys.ownLimits[key]; !isOwn {
				m.shortenWait(g, key, oldLimit)
			}
		}
	}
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

// keyRoom returns how many more messages of a key may start at atMs.
func (m *model) keyRoom(g *modelGroup, key string, atMs int64) int {
	if key == "" {
		return modelNoLimit
	}
	return min(m.keyLeaseRoom(g, key), g.startRoom(key, atMs))
}

// keyLeaseRoom is keyRoom without the key's rate.
func (m *model) keyLeaseRoom(g *modelGroup, key string) int {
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
	return max(room, 0)
}

// isDue reports whether a message is new or ready again. Its key or a limit may still hold it back.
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

// checkKeyRules returns an error if the rules of its key do not allow a message to start. In an ordered group, it must
// be the first due message of its key in its queue.
func (m *model) checkKeyRules(g *modelGroup, topic string, at modelPlace) error {
	key := m.keyAt(topic, at)
	if room := m.keyRoom(g, key, m.fineMs); !m.isDue(g, topic, at) || room == 0 {
		return fmt.Errorf("the message at %v of key %q is delivered although its key has room for %d", at, key, room)
	}
	// Adding the rule does not reorder the messages that were delivered before.
	entries := g.subs[topic].entries
	mayKeepOldOrder := func(before modelPlace) bool {
		return entries[at] != nil && entries[before] != nil && (entries[at].predatesOrder || entries[before].predatesOrder)
	}
	for offset := uint64(0); g.rules.Ordered && key != "" && offset < at.offset; offset++ {
		if before := (modelPlace{at.queue, offset}); m.keyAt(topic, before) == key && m.isDue(g, topic, before) &&
			!mayKeepOldOrder(before) && !m.mayOvertakeCursor(g, topic, at) {
			return fmt.Errorf("the message at %v of key %q is delivered before the one at %v", at, key, before)
		}
	}
	return nil
}

// mayReclaim reports whether the key rules allow the former holder of a message to reclaim it.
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

// endCancelled returns the result of a request for a lease whose message was cancelled. ends says that the request ends
// the lease.
func (m *model) endCancelled(e *modelEntry, ends bool) protocol.SettleResult {
	a := *m.refusal(protocol.AlreadySettled, protocol.ReasonSettled, e.token, e.sinceMs)
	if ends {
		m.discard(e)
	}
	return a
}
