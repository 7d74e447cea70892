package broker

import (
	"slices"
	"sort"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/protocol"
)

// stepKeep appends a KEEP record, as retention does before it deletes the segment of unread messages. The messages get
// entries, which clients must not notice.
func (d *lockstep) stepKeep() {
	group, topic := one(d.rnd, d.groups...), one(d.rnd, d.topics...)
	sub := d.m.groups[group].subs[topic]
	if sub == nil {
		return
	}
	d.commit()
	sec := d.e.enter()
	defer sec.Unlock()
	table := sec.State.Leases
	slot, _ := table.Subs.SlotOf(sub.id)
	q := uint16(d.rnd.IntN(table.Queues(slot)))
	next := table.Position(slot, q).Next
	end := min(next+uint64(1+d.rnd.IntN(8)), uint64(len(d.m.topics[topic].queues[q])))
	if next >= end {
		return
	}
	rec := codec.Keep{Sub: sub.id}
	for offset := next; offset < end; offset++ {
		run := codec.GrantRun{Queue: q, Kind: codec.RunNew, Count: 1, Offset: offset}
		switch {
		case table.Known(slot, q, offset):
			run.Kind = codec.RunKnown
		case !sub.accepts(&d.m.topics[topic].queues[q][offset]):
			run.Kind = codec.RunSkipped
		}
		rec.Runs = append(rec.Runs, run)
	}
	var h codec.Header
	if _, err := sec.Tx.Write(journal.Need{Bytes: node.SmallRecordBytes}, func(tx *journal.Tx) { h = tx.Append(&rec) }); err != nil {
		return
	}
	for _, run := range rec.Runs {
		if at := (modelPlace{q, run.Offset}); run.Kind == codec.RunNew {
			sub.entries[at] = &modelEntry{
				state: modelRequeued, endReason: protocol.ReasonReleased, unseen: true, sinceMs: h.LeaseMs, readyEvent: d.m.event,
			}
			d.coverage["unread messages that are kept"]++
		}
	}
	d.logf("%s keeps %d:%d to %d of %s", group, q, next, end, topic)
}

// applyMaxAge removes the messages of a topic that were stored before oldMs. It keeps leased messages, dead letters,
// and retried dead letters that have not had their attempt yet.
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

// hasNoAttempt reports whether a message is requeued and none of its grants counts as an attempt.
func (e *modelEntry) hasNoAttempt() bool {
	return e.state == modelRequeued && e.unseen && e.counts.attempts == 0
}

// hasUnseenRelease reports whether a holder has released a message of a topic unseen. The broker keeps such a message
// like a retried dead letter if it has a checkpoint or a session loss, which the model does not track.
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

// stepMaxAge gives a topic an age limit, runs the cleaner, and removes the limit again.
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
	d.savePoints = nil // the cleaner may have taken a snapshot, and no power loss may cut the log before that
	d.addSavePoint()
	d.compare()
}

// mayBeServedMidway reports whether a pop may be waiting because of a key, a suspect or a limit. The broker removes
// messages in steps, up to the next leased one, while the model removes them all at once. A step that ends the reason
// for waiting lets the pop see messages that a later step removes.
func (d *lockstep) mayBeServedMidway(topic string) bool {
	return slices.ContainsFunc(d.m.waitingPops, func(p *modelPop) bool {
		return d.m.limits != modelNoLimits || p.topic == topic && (d.m.groups[d.m.sessions[p.session].group].tracksKeys() || d.m.mayBeHeldBack(p))
	})
}
