package broker

import (
	"fmt"
	"maps"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/dedup"
	"github.com/leasemq/leasemq/protocol"
)

// The model of keys that are unique until their job has started or ended.

// keyTaken reports whether a message with a tag is dropped because the message first has its unique key.
func (m *model) keyTaken(topic string, first protocol.SendResult, tag string) bool {
	t := m.topics[topic]
	if t.uniqueUntil == protocol.UniqueUntilWindow {
		return true
	}
	at := modelPlace{first.Queue, first.Offset}
	job, readers := &t.queues[at.queue][at.offset], 0
	for _, g := range m.groups {
		sub := g.subs[topic]
		if sub == nil || !sub.fits(&modelMessage{tag: tag}) {
			continue
		}
		readers++
		e := sub.entries[at]
		fits := sub.fits(&modelMessage{tag: job.keyTag})
		open := fits && e == nil && sub.isNew(at, job) ||
			fits && e != nil && e.state == modelWaiting ||
			e != nil && e.state == modelLeased && !e.cancelled
		started := e != nil && (e.state == modelLeased || e.counts.attempts > 0)
		if !open || started && t.uniqueUntil == protocol.UniqueUntilStarted {
			return false
		}
	}
	return readers > 0 || at.offset >= t.begins[at.queue]
}

// keyTagOf returns the tag that a topic remembers with the unique key of a new message.
func (t *modelTopic) keyTagOf(x *codec.Message) string {
	if t.uniqueUntil == protocol.UniqueUntilWindow {
		return ""
	}
	return x.Tag
}

// stepUniqueUntil changes what frees the keys of a topic.
func (d *lockstep) stepUniqueUntil(topic string) {
	until := one(d.rnd, protocol.UniqueUntilWindow, protocol.UniqueUntilStarted, protocol.UniqueUntilEnded)
	d.say("the keys of %s are unique until %s", topic, until)
	if a := d.ask(protocol.OpPutTopic, putUniqueUntil(topic, until)); a.Status != protocol.OK {
		d.fail("PUT_TOPIC: %s", a.Status)
	}
	d.m.topics[topic].uniqueUntil = until
	d.settled()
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
			d.same("the message of "+key, first.ID, codec.MessageID(t.keys[key].MessageID))
			for _, tag := range d.tags {
				got := verdict == dedup.Duplicate && st.KeyTaken(slot, hash, first, codec.TagHash(tag), st.WallMs)
				d.same(fmt.Sprintf("whether %s of %s is taken for tag %q", key, topic, tag),
					got, d.m.keyTaken(topic, t.keys[key], tag))
				d.met[fmt.Sprintf("keys until %s, taken %t", t.uniqueUntil, got)]++
			}
		}
	}
}
