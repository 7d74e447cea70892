package broker

import (
	"fmt"
	"maps"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/state/dedup"
	"github.com/leasemq/leasemq/protocol"
)

// This file models keys that are unique until their job has started or ended.

// keyTaken reports whether a message with a tag is dropped because the message first has its unique key.
// atMs is the time on the delay clock by which start deadlines are judged.
func (m *model) keyTaken(topic string, first protocol.SendResult, tag string, atMs int64) bool {
	t := m.topics[topic]
	if t.uniqueUntil == protocol.UniqueUntilWindow {
		return true
	}
	at := modelPlace{first.Queue, first.Offset}
	job, readers := &t.queues[at.queue][at.offset], 0
	inTime := func(waitMs int64) bool {
		return job.keyWithinMs == 0 || atMs+max(waitMs, 0) <= job.sentMs+job.keyWithinMs
	}
	for _, g := range m.groups {
		sub := g.subs[topic]
		if sub == nil || !sub.accepts(&modelMessage{tag: tag}) {
			continue
		}
		readers++
		e := sub.entries[at]
		fits := sub.accepts(&modelMessage{tag: job.keyTag})
		open := fits && e == nil && sub.isNew(at, job) && inTime(0) ||
			fits && e != nil && e.state == modelRequeued && (inTime(e.endMs-m.nowMs) || e.wasDead) ||
			e != nil && e.state == modelLeased && !e.cancelled
		started := e != nil && (e.state == modelLeased || e.counts.attempts > 0)
		if !open || started && t.uniqueUntil == protocol.UniqueUntilStarted {
			return false
		}
	}
	return readers > 0 || at.offset >= t.begins[at.queue] && inTime(0)
}

// noteJob notes the tag and the start deadline that a topic remembers with the unique key of a new message.
func (t *modelTopic) noteJob(x *codec.Message, at protocol.SendResult) {
	job := &t.queues[at.Queue][at.Offset]
	job.keyTag = x.Tag
	if t.uniqueUntil != protocol.UniqueUntilWindow && len(x.Properties) > 0 && x.Properties[0].Name == codec.PropertyStartWithin {
		job.keyWithinMs = modelWithinMs
	}
}

// modelWithinMs is longer than any history, so no pop meets a late job. compareUniqueKeys asks about later times.
const modelWithinMs = 1000 * 24 * 3_600_000

// chooseDeadline returns the property of a start deadline for half of the messages that have a unique key.
func (d *lockstep) chooseDeadline(x *codec.Message) []codec.Property {
	if x.UniqueKey == "" || d.serial%2 == 0 {
		return nil
	}
	return []codec.Property{{Name: codec.PropertyStartWithin, Value: fmt.Sprint(modelWithinMs)}}
}

// stepUniqueUntil changes what frees the keys of a topic.
func (d *lockstep) stepUniqueUntil(topic string) {
	until := one(d.rnd, protocol.UniqueUntilWindow, protocol.UniqueUntilStarted, protocol.UniqueUntilEnded)
	d.logf("the keys of %s are unique until %s", topic, until)
	if a := d.request(protocol.OpPutTopic, putUniqueUntil(topic, until)); a.Status != protocol.OK {
		d.fail("PUT_TOPIC: %s", a.Status)
	}
	d.m.topics[topic].uniqueUntil = until
	d.awaitIdle()
}

// compareUniqueKeys checks for every key and tag whether a send would be dropped. Sends alone reach few of these states.
func (d *lockstep) compareUniqueKeys() {
	sec := d.e.enter()
	defer sec.Unlock()
	st := sec.State
	for _, topic := range d.topics {
		t := d.m.topics[topic]
		slot, _ := st.Topics.Named(topic)
		for _, key := range slices.Sorted(maps.Keys(t.keys)) {
			hash := dedup.Hash([]byte(key))
			verdict, first := st.Stored.CheckKey(st.Topics.At(slot).ID, hash, st.WallMs)
			d.wantEqual("the message of "+key, first.ID, codec.MessageID(t.keys[key].MessageID))
			taken := func(tag string, atMs int64) bool {
				now := state.Now{DelayMs: atMs, LeaseMs: d.m.nowMs}
				v, _ := st.CheckKey(slot, hash, codec.TagHash(tag), st.WallMs, func() state.Now { return now })
				got := verdict == dedup.Duplicate && v == state.KeyTaken
				if want := d.m.keyTaken(topic, t.keys[key], tag, atMs); got != want {
					d.fail("%s of %s is taken for tag %q at %d: %t, want %t", key, topic, tag, atMs, got, want)
				}
				return got
			}
			deadlineMs := t.queues[first.Queue][first.Offset].sentMs + modelWithinMs
			for _, tag := range d.tags {
				now := taken(tag, st.WallMs)
				d.coverage[fmt.Sprintf("keys until %s, taken %t", t.uniqueUntil, now)]++
				if at, after := taken(tag, deadlineMs), taken(tag, deadlineMs+1); now && !after {
					d.coverage[fmt.Sprint("keys freed by a deadline, taken until then: ", at)]++
				}
			}
		}
	}
}
