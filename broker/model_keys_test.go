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
}

type modelKeyOfSub struct {
	sub uint32
	key string
}

// modelKeyLimit is how many messages of a key run at once, and start in a second.
type modelKeyLimit struct{ running, perSecond int }

const modelNoLimit = 1 << 30

func newModelKeys() modelKeys {
	return modelKeys{map[string]modelKeyLimit{}, map[string]int64{}, map[string][]int64{}, map[string]uint64{}, nil, modelRate{},
		map[modelKeyOfSub]modelKeyLevels{}}
}

func (k *modelKeys) clone() modelKeys {
	c := modelKeys{maps.Clone(k.ownLimits), maps.Clone(k.nextStartUs), maps.Clone(k.recentStartsMs), maps.Clone(k.refundToken), slices.Clone(k.stopping), k.rate,
		maps.Clone(k.levels)}
	for name, x := range c.levels { // a copy serves a restart, which resets the broker's counts
		c.levels[name] = modelKeyLevels{overtaken: x.overtaken}
	}
	for key, list := range c.recentStartsMs {
		c.recentStartsMs[key] = slices.Clone(list)
	}
	return c
}

// hasKeyRules tells whether a group does something by key. It has done so from its beginning: see setUp.
func (g *modelGroup) hasKeyRules() bool {
	return g.rules.Ordered || g.rules.Fair || g.rules.MaxPerKey > 0 || g.rules.MaxKeyRate > 0 || len(g.keys.ownLimits) > 0 || g.rules.MaxRate > 0
}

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

// countsAgainstKey tells whether a message of a group waits for its key, or runs for it.
func (m *model) countsAgainstKey(group, topic string, at modelPlace) bool {
	return m.groups[group].hasKeyRules() && (m.keyAt(topic, at) != "" || m.groups[group].rules.Fair)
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
			} else if holds && g.rules.Ordered {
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
	for offset := uint64(0); g.rules.Ordered && key != "" && offset < at.offset; offset++ {
		if before := (modelPlace{at.queue, offset}); m.keyAt(topic, before) == key && m.isDue(g, topic, before) {
			return fmt.Errorf("the message at %v of key %q is given out before that at %v", at, key, before)
		}
	}
	return nil
}

// mayReclaim tells whether a session may have a message again that it held.
func (m *model) mayReclaim(g *modelGroup, topic string, at modelPlace, e *modelEntry) bool {
	key := m.keyAt(topic, at)
	if g.hasKeyRules() && e != nil && e.state == modelDead && (key == "" || !g.rules.Ordered || g.rules.OnDead != protocol.OnDeadHold) {
		return false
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
