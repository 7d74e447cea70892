package broker

import (
	"fmt"
	"slices"
)

// This file models fair groups. The broker may choose among keys that have equally many leased messages.

// leasedOf returns how many handlers a key occupies in a group. All messages without a key count as one key.
func (m *model) leasedOf(g *modelGroup, key string) int {
	n := g.stoppingOn(key)
	for topic, sub := range g.subs {
		for at, e := range sub.entries {
			if e.state == modelLeased && m.keyAt(topic, at) == key {
				n++
			}
		}
	}
	return n
}

// checkFairness returns an error if a pop takes rows[0], and leaves a deliverable message of the same level whose key
// has fewer leased messages even after the remaining rows. Under a small limit on blocked messages, the broker need not
// know the keys of unread messages.
func (m *model) checkFairness(g *modelGroup, topic string, rows []modelRow) error {
	if g.subs[topic].hasReadySuspect() {
		return nil // it keeps a place in the limits of its key
	}
	later := map[string]int{}
	for _, r := range rows[1:] {
		later[m.keyAt(topic, r.at)]++
	}
	t, at := m.topics[topic], rows[0].at
	key := m.keyAt(topic, at)
	for _, left := range m.certainByKey(g, topic, m.limits.blocked != modelNoLimit) {
		other := m.keyAt(topic, left)
		if (t.levelQueues == 0 || t.rankOf(left.queue) == t.rankOf(at.queue)) &&
			!slices.ContainsFunc(rows, func(r modelRow) bool { return r.at == left }) &&
			m.leasedOf(g, other)+later[other] < m.leasedOf(g, key) && m.keyRoom(g, other, m.nowMs) > later[other] {
			return fmt.Errorf("key %q with %d leases gets the message at %v, while key %q with %d has the one at %v",
				key, m.leasedOf(g, key), at, other, m.leasedOf(g, other), left)
		}
	}
	return nil
}
