package broker

import (
	"slices"

	"github.com/leasemq/leasemq/protocol"
)

// This file models revoked leases, and starts that no handler has used.
//
// checkKeyRules and mayRun enforce this invariant: no message starts or is reclaimed while its key has as many handlers
// as its limit allows. A handler counts while its lease lasts, and after a revocation until it has stopped.

// modelHandler is a handler whose lease was revoked.
type modelHandler struct {
	session, token uint64
	at             modelPlace
	key            string
	untilMs        int64 // it has stopped by then
}

// stoppingOn returns how many handlers of revoked leases may be running on a key.
func (g *modelGroup) stoppingOn(key string) (n int) {
	for _, h := range g.keys.stopping {
		if h.key == key {
			n++
		}
	}
	return n
}

// revoke notes that the handler of a message, if it has one, is about to lose its lease. It stops by untilMs.
func (m *model) revoke(group, topic string, at modelPlace, untilMs int64) {
	g := m.groups[group]
	if e := g.subs[topic].entries[at]; e.state == modelLeased && m.countsAgainstKey(g, topic, at) {
		h := modelHandler{e.session, e.token, at, m.keyAt(topic, at), min(e.endMs, untilMs)}
		g.keys.stopping = append(g.keys.stopping, h)
	}
}

// revokeQueue prepares a reset or a purge, which removes the unfinished messages of a queue from their keys.
func (m *model) revokeQueue(group, topic string, queue uint16) {
	g := m.groups[group]
	for at, e := range g.subs[topic].entries {
		if at.queue == queue && e.state != modelFinished {
			g.keys.noteLag(m.keyAt(topic, at))
			m.revoke(group, topic, at, 1<<62)
		}
	}
}

// revokeSession revokes the leases of a session that is about to be fenced.
func (m *model) revokeSession(s *modelSession) {
	for topic, sub := range m.groups[s.group].subs {
		for at, e := range sub.entries {
			if e.session == s.id && m.groups[s.group].hasKeyRules() {
				m.revoke(s.group, topic, at, 1<<62)
			}
		}
	}
}

// stopHandlersOf stops the handlers of a session. Those of a fenced one run until their client notices its timeout.
func (m *model) stopHandlersOf(s *modelSession, why protocol.Reason) {
	if why != protocol.ReasonSessionFenced {
		m.stopHandlers(func(h modelHandler) bool { return h.session == s.id })
		return
	}
	g := m.groups[s.group]
	for i := range g.keys.stopping {
		if h := &g.keys.stopping[i]; h.session == s.id {
			h.untilMs = min(h.untilMs, s.seenMs+int64(g.rules.SessionTimeoutMs))
		}
	}
}

// handlerReturned notes that a session has acked or released the lease of r, which shows that its handler has returned.
func (m *model) handlerReturned(session uint64, r modelReceipt) {
	m.stopHandlers(func(h modelHandler) bool {
		return r.authentic && r.session == session && h.session == session && h.token == r.token && h.at == r.at
	})
}

func (m *model) stopHandlers(stopped func(modelHandler) bool) {
	for _, g := range m.groups {
		g.keys.stopping = slices.DeleteFunc(g.keys.stopping, stopped)
	}
}

// refuseForKey returns the result of a reclaim whose key has no room. It has the token and the age of the previous
// lease if the broker has recorded the message's key.
func (m *model) refuseForKey(g *modelGroup, e *modelEntry) *protocol.SettleResult {
	if e == nil || g.keys.rulesChanged && !e.hasKey && e.state != modelDead {
		return m.refusal(protocol.Stale, protocol.ReasonSessionExpired, 0, 0)
	}
	return m.refusal(protocol.Stale, protocol.ReasonSessionExpired, e.token, e.sinceMs)
}

// refundStart takes back the start of the lease e, which no handler has seen, unless its key has started again since.
func (m *model) refundStart(e *modelEntry) {
	g := m.groups[m.sessions[e.session].group]
	m.refundStartOfGroup(g, e)
	for topic, sub := range g.subs {
		for at, other := range sub.entries {
			key := m.keyAt(topic, at)
			limit := g.limitOf(key)
			if other != e || limit.starts == modelNoLimit || g.keys.refundToken[key] != e.token || uint32(e.token>>32) != m.epoch {
				continue
			}
			g.keys.nextStartUs[key] -= limit.spacingUs()
			if g.keys.nextStartUs[key] <= m.fineMs*1000-modelLateUs {
				g.keys.nextStartUs[key] = 0
			}
			if began := g.keys.recentStartsMs[key]; len(began) > 0 {
				g.keys.recentStartsMs[key] = began[:len(began)-1]
			}
		}
	}
}

// purge removes all messages of a topic. Its groups get new subscriptions that start at the ends of the queues.
func (m *model) purge(topic string) {
	t := m.topics[topic]
	clear(t.keys)
	for q, queue := range t.queues {
		t.begins[q] = uint64(len(queue))
	}
	for _, s := range m.sessions {
		for _, slot := range s.slots {
			slot.purged = slot.purged || slot.topic == topic
		}
	}
	var groups []string
	for name, g := range m.groups {
		if g.subs[topic] != nil {
			groups = append(groups, name)
		}
	}
	slices.SortFunc(groups, func(a, b string) int {
		return int(m.groups[a].subs[topic].id) - int(m.groups[b].subs[topic].id)
	})
	for _, name := range groups {
		for q := range t.queues {
			m.revokeQueue(name, topic, uint16(q))
		}
		subs := m.groups[name].subs
		subs[topic] = &modelSub{
			id: m.nextSub, starts: slices.Clone(t.begins), entries: map[modelPlace]*modelEntry{}, filter: subs[topic].filter,
			newFirst: map[uint16]bool{}, skipped: map[modelPlace]bool{}, voidUpTo: map[uint16]uint64{},
		}
		m.nextSub++
	}
}
