package broker

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/protocol"
)

// The steps in this file change key rules and the limits of single keys, and add queues.

// chooseKeyRules chooses order, fairness or limits by key. It may choose none of them.
func (d *lockstep) chooseKeyRules(rules *protocol.GroupRules) {
	switch d.rnd.IntN(4) {
	case 0, 1:
		rules.Ordered, rules.OnDead = true, one(d.rnd, protocol.OnDeadFree, protocol.OnDeadHold)
	case 2:
		rules.MaxPerKey = uint32(one(d.rnd, 1, 2, 3))
	}
	if rules.Fair = !rules.Ordered && d.rnd.IntN(3) > 0; rules.Fair {
		d.coverage["fair groups"]++
	}
	if d.rnd.IntN(2) == 0 {
		rules.MaxKeyRate = uint32(one(d.rnd, 1, 2, 5, 30))
		if rules.MaxKeyRate == 5 {
			rules.KeyRatePerMs = 8000
		}
	}
}

// stepKeyRules replaces the key rules of a group, or removes them, whatever state its messages are in.
func (d *lockstep) stepKeyRules(group string) {
	g := d.m.groups[group]
	var next protocol.GroupRules
	if !g.hasKeyRules() || d.rnd.IntN(2) == 0 {
		d.chooseKeyRules(&next)
	} else {
		for _, key := range slices.Sorted(maps.Keys(g.keys.ownLimits)) {
			d.limitKey(group, key, nil)
		}
	}
	d.logf("%s gets the rules: ordered %t, on dead %d, fair %t, max per key %d, max key rate %d",
		group, next.Ordered, next.OnDead, next.Fair, next.MaxPerKey, next.MaxKeyRate)
	hadRules := g.hasKeyRules()
	next.KeyRatePerMs = cmp.Or(next.KeyRatePerMs, protocol.DefaultRatePerMs)
	d.m.changeKeyRules(g, func() {
		r := &g.rules
		r.KeyRatePerMs = next.KeyRatePerMs
		r.Ordered, r.OnDead, r.Fair, r.MaxPerKey, r.MaxKeyRate = next.Ordered, next.OnDead, next.Fair, next.MaxPerKey, next.MaxKeyRate
	})
	for _, key := range modelOrderKeys {
		g.keys.noteLag(key)
	}
	d.coverage[fmt.Sprintf("key rules changed from %t to %t", hadRules, g.hasKeyRules())]++
	next.Unordered, next.Unfair, next.OnDead = !next.Ordered, !next.Fair, cmp.Or(next.OnDead, protocol.OnDeadFreeAgain)
	next.MaxPerKey, next.MaxKeyRate = cmp.Or(next.MaxPerKey, protocol.UnlimitedPerKey), cmp.Or(next.MaxKeyRate, protocol.UnlimitedPerKey)
	if a := d.request(protocol.OpUpdateGroup, &protocol.GroupRequest{Name: group, Rules: next}); a.Status != protocol.OK {
		d.fail("UPDATE_GROUP: %s", a.Status)
	}
	d.popBeforeTick(group)
}

// popBeforeTick has a client of a group pop while some keys may lag, and then runs the tick that ends the lag.
func (d *lockstep) popBeforeTick(group string) {
	d.awaitIdle()
	if x := one(d.rnd, d.clients...); x.group == group && d.isLive(x.session) && d.m.groups[group].tracksKeys() {
		d.pop(x, popRequest(x.session, one(d.rnd, d.topics...), 3), false)
		d.coverage["pops while keys lag"]++
	}
	d.tick(0)
}

// stepKeyLimit changes the limit of one key, if the group has key rules.
func (d *lockstep) stepKeyLimit(group string) {
	if !d.m.groups[group].hasKeyRules() {
		return
	}
	key := one(d.rnd, "a", "b", "c")
	if d.rnd.IntN(3) == 0 {
		d.limitKey(group, key, nil)
		return
	}
	limit := modelKeyLimit{running: one(d.rnd, 0, 1, 2, 3, modelNoLimit), starts: one(d.rnd, 1, 3, 20, modelNoLimit)}
	if limit.starts == 3 {
		limit.longPeriodMs = 6000
	}
	d.limitKey(group, key, &limit)
}

// limitKey gives a key its own limit, or removes that limit if limit is nil.
func (d *lockstep) limitKey(group, key string, limit *modelKeyLimit) {
	g := d.m.groups[group]
	old := g.limitOf(key)
	_, wasOwn := g.keys.ownLimits[key]
	req := protocol.SetKeyLimitRequest{Group: group, Key: key, Delete: limit == nil}
	if limit == nil {
		d.logf("key %q of %s has no limit of its own", key, group)
		d.coverage["limits of keys that go"]++
		if len(g.keys.ownLimits) == 1 && g.keys.ownLimits[key] != (modelKeyLimit{}) && g.hasOnlyOwnLimits() {
			d.m.changeKeyRules(g, func() { clear(g.keys.ownLimits) })
		}
		delete(g.keys.ownLimits, key)
	} else {
		d.logf("key %q of %s has the limit %+v", key, group, *limit)
		d.coverage["limits of keys"]++
		if g.keys.ownLimits[key] = *limit; limit.running == 0 {
			d.coverage["keys that are paused"]++
		}
		wire := func(n int) uint32 {
			if n == modelNoLimit {
				return protocol.UnlimitedPerKey
			}
			return uint32(n)
		}
		req.Running, req.PerSecond, req.PeriodMs = wire(limit.running), wire(limit.starts), uint32(limit.longPeriodMs)
	}
	if _, isOwn := g.keys.ownLimits[key]; isOwn || wasOwn {
		d.m.shortenWait(g, key, old)
	}
	delete(g.keys.recentStartsMs, key)
	if a := d.reporter.call(protocol.OpSetKeyLimit, 0, &req); a.Status != protocol.OK { // a period needs version 2
		d.fail("SET_KEY_LIMIT: %s", a.Status)
	}
	d.awaitIdle()
}

// liftLimits lifts the rate of a group and the limits of its keys.
func (d *lockstep) liftLimits(group string) {
	d.setRate(group, 100_000)
	for _, key := range []string{"a", "b", "c"} {
		if d.m.groups[group].hasKeyRules() {
			d.limitKey(group, key, &modelKeyLimit{running: modelNoLimit, starts: modelNoLimit})
		}
	}
}

// stepQueues adds queues to a topic. All groups read them from the beginning.
func (d *lockstep) stepQueues(topic string) {
	t := d.m.topics[topic]
	queues := len(t.queues) + 1 + d.rnd.IntN(2)
	if queues > 6 || t.levelQueues != 0 {
		return
	}
	d.logf("%s gets %d queues", topic, queues)
	if a := d.request(protocol.OpUpdateTopic, &protocol.UpdateTopicRequest{Name: topic, Queues: uint16(queues)}); a.Status != protocol.OK {
		d.fail("UPDATE_TOPIC: %s", a.Status)
	}
	d.addModelQueues(topic, queues)
	d.coverage["queues added"]++
	d.awaitIdle()
}

// addModelQueues grows a topic of the model to a number of queues.
func (d *lockstep) addModelQueues(topic string, queues int) {
	for t := d.m.topics[topic]; len(t.queues) < queues; {
		t.queues, t.begins = append(t.queues, nil), append(t.begins, 0)
		for _, g := range d.m.groups {
			if sub := g.subs[topic]; sub != nil {
				sub.starts = append(sub.starts, 0)
			}
		}
	}
}

// checkRouting checks the queue that the broker has chosen for a message. A key stays in its queue when queues are
// added.
func (d *lockstep) checkRouting(topic string, x *codec.Message, queue uint16) {
	t := d.m.topics[topic]
	key := cmp.Or(x.OrderKey, x.UniqueKey)
	if key == "" {
		if queue >= t.keyQueues {
			d.coverage["messages in queues that were added"]++
		}
		return
	}
	before, ok := t.routes[key]
	if ok && len(t.queues) > int(t.keyQueues) {
		d.coverage["messages whose key stays in its queue"]++
	}
	if t.routes[key] = queue; ok && before != queue || queue >= t.keyQueues {
		d.fail("a message of key %q is sent to queue %d, one before to queue %d; the topic began with %d", key, queue, before, t.keyQueues)
	}
}
