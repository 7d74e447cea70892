package broker

import (
	"slices"
	"sort"

	"github.com/leasemq/leasemq/protocol"
)

// applyMaxAge is the age limit of a topic: what became visible before oldMs goes, but for what somebody holds, and for
// dead letters, also those that were retried and have not had their attempt.
func (m *model) applyMaxAge(topic string, oldMs int64, coverage map[string]int) {
	t := m.topics[topic]
	m.event++
	for q, queue := range t.queues {
		begin := uint64(sort.Search(len(queue), func(i int) bool { return queue[i].sentMs >= oldMs }))
		t.begins[q] = max(t.begins[q], begin)
		for _, g := range m.groups {
			sub := g.subs[topic]
			if sub == nil {
				continue
			}
			for offset := range begin {
				at := modelPlace{uint16(q), offset}
				switch e := sub.entries[at]; {
				case e == nil && (offset < sub.starts[q] || sub.skipped[at]):
				case e == nil:
					sub.entries[at] = &modelEntry{state: modelFinished, removed: true}
					coverage["messages removed that were not read"]++
				case e.retried && e.hasNoAttempt():
					coverage["messages removed that were retried"]++
				case e.state == modelRequeued:
					m.discard(e)
					e.removed = true
					coverage["messages removed that waited"]++
				case e.state == modelLeased:
					coverage["messages removed that are held"]++
				}
			}
		}
	}
}

// hasNoAttempt tells whether a message waits, and no attempt at it counts.
func (e *modelEntry) hasNoAttempt() bool {
	return e.state == modelRequeued && e.unseen && e.counts.attempts == 0
}

// hasUnseenRelease tells whether a holder has given back a message of a topic unseen. If it had left a checkpoint, or
// lost a session over it, the broker keeps that message like a retried one; the model does not follow that.
func (m *model) hasUnseenRelease(topic string) bool {
	for _, g := range m.groups {
		if sub := g.subs[topic]; sub != nil {
			for _, e := range sub.entries {
				if e.hasNoAttempt() && e.token != 0 && !e.retried {
					return true
				}
			}
		}
	}
	return false
}

// stepMaxAge gives a topic an age limit for a moment, and has the broker keep to it.
func (d *lockstep) stepMaxAge(topic string) {
	mono := d.e.node.Clock.Mono()
	if !d.e.node.Journal.Delay.Calm(mono) || d.mayBeServedMidway(topic) || d.m.hasUnseenRelease(topic) {
		return
	}
	ageMs := one[uint64](d.rnd, 1000, 1000, 2000, 5000)
	d.logf("messages of %s that are older than %d ms go", topic, ageMs)
	limit := func(ms uint64) {
		req := protocol.PutTopicRequest{Name: topic, Rules: []protocol.TopicRuleValue{{Number: 1, Value: ms}}}
		if a := d.request(protocol.OpPutTopic, &req); a.Status != protocol.OK {
			d.fail("PUT_TOPIC: %s", a.Status)
		}
	}
	limit(ageMs)
	d.commit()
	d.m.applyMaxAge(topic, d.e.node.Journal.WallMs(mono)-int64(ageMs), d.coverage)
	d.e.Clean()
	limit(0)
	d.awaitIdle()
	d.savePoints = nil // a snapshot may have been taken: no loss of power takes what lies before it
	d.addSavePoint()
	d.compare()
}

// mayBeServedMidway reports whether a pop of a topic waits because of a key, a suspect or a limit. The broker removes messages
// in steps, up to the next leased one, while the model removes them all at once. A step that frees the key or removes
// the suspect lets the pop see messages that a later step removes.
func (d *lockstep) mayBeServedMidway(topic string) bool {
	return slices.ContainsFunc(d.m.waitingPops, func(p *modelPop) bool {
		return d.m.limits != modelNoLimits || p.topic == topic && (d.m.groups[d.m.sessions[p.session].group].tracksKeys() || d.m.mayBeHeldBack(p))
	})
}
