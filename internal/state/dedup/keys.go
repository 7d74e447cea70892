package dedup

import (
	"math"
	"unsafe"

	"github.com/dchest/siphash"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/container/slab"
)

// KeyHash identifies a unique key by its 128-bit hash.
type KeyHash [2]uint64

// Hash returns the SipHash-128 of a unique key. The hash key is all zeros instead of a secret, because hashes are
// stored and must never change.
func Hash(uniqueKey []byte) KeyHash {
	low, high := siphash.Hash128(0, 0, uniqueKey)
	return KeyHash{low, high}
}

// topicKeys holds the unique keys of one topic. It is kept when its last key is removed, because more keys are likely
// to follow.
type topicKeys struct {
	id          uint32
	count       uint32 // of the keys in lists
	next        uint32 // the key that eviction looks at; see findNext
	taken       int32  // number of its kept keys that are taken (taken.go)
	kept        uint32 // number of its keys in Table.kept
	pinned      int32  // number of its pinned keys (replace.go)
	heapIndex   uint32 // index in Table.expiry, while it has keys and is not dropped; derived
	dropped     bool
	nextDropped uint32 // next topic in the list at Table.firstDropped

	classes uint64           // has a bit for each list that is not empty
	lists   [numClasses]list // its keys by class (classes.go), oldest first
}

// key is one unique key, with the place of the message that holds it.
type key struct {
	hash      KeyHash
	offset    uint64
	position  uint64 // serial of the message's id
	expiresMs int64  // first time stamp at which the key is free again
	topic     uint32 // slot in Table.topics
	epoch     uint32
	links     // links in its topic's list, or in Table.kept
	queue     uint16
	class     uint8
	isTaken   bool
	job       uint32 // slot in Table.jobs, or 0 for the zero Job
}

// This declaration fails to compile if the size behind the documented memory use changes.
var _ [64]byte = [unsafe.Sizeof(key{})]byte{}

func (k *key) place() Place {
	return Place{Queue: k.queue, Offset: k.offset, ID: codec.NewMessageID(k.epoch, k.position)}
}

func (k *key) isKept() bool { return k.expiresMs == keptMs }

func (k *key) holder(jobs *slab.Slab[storedJob]) Holder {
	m := Holder{Queue: k.queue, Offset: k.offset, ExpiresMs: k.expiresMs}
	if k.job != 0 {
		job := jobs.At(k.job)
		if m.Number = job.Number; job.onlyFollows {
			m.Queue, m.Offset = job.queue, job.offset
		}
	}
	return m
}

// topicOf returns the slot of the topic with an id, or 0 if the table does not know it.
func (t *Table) topicOf(id uint32) uint32 {
	if t.lastTopicSlot != 0 && id == t.lastTopic {
		return t.lastTopicSlot
	}
	slot, ok := t.byTopic[id]
	if ok {
		t.lastTopic, t.lastTopicSlot = id, slot
	}
	return slot
}

// findKey returns the index of the key with hash h in the topic in slot, or 0. tag must be the result of index.tag for
// them.
func (t *Table) findKey(slot uint32, h KeyHash, tag uint32) uint32 {
	for i := *t.index.bucket(tag); i != 0; {
		l := t.index.link(i)
		if l.tag == tag {
			if k := t.keys.At(i); k.hash == h && k.topic == slot {
				return i
			}
		}
		i = l.next
	}
	return 0
}

// KeyRoom decides whether a topic may store another unique key, given a limit for all topics together. A topic may hold
// only as many keys as remain free. One topic alone can therefore use half of the limit, and always leaves room for
// others.
//
// held is the topic's number of keys. waitMs is 0 if there is room, and otherwise the time until a key expires.
func (t *Table) KeyRoom(topic uint32, wallMs int64, limit int) (held int, waitMs int64) {
	slot := t.topicOf(topic)
	var taken int
	var next uint32
	if slot != 0 {
		x := t.topics.At(slot)
		held, taken, next = int(x.count)+int(x.taken), int(x.taken), x.next
	}
	if held < limit-t.Keys() {
		return held, 0
	}
	if t.kept.taken > 0 && t.kept.isSweepDue(wallMs) { // no record sweeps while all sends are refused
		t.sweepKept(wallMs)
		return t.KeyRoom(topic, wallMs, limit)
	}
	oldest := int64(math.MaxInt64)
	switch {
	case t.kept.taken > 0 && taken >= limit-t.kept.taken: // an eviction may only add to the taken keys
		return held, takenRetryMs
	case next != 0:
		oldest = t.keys.At(next).expiresMs
	case len(t.expiry) > 0:
		oldest = t.expiry[0].expiresMs
	}
	return held, max(0, oldest-wallMs) // if a key has expired, the new record evicts it
}

// CheckKey reports whether a message with this unique key was stored in the topic and the key has not expired at
// wallMs. For a Duplicate, it also returns where.
func (t *Table) CheckKey(topic uint32, h KeyHash, wallMs int64) (Verdict, Place) {
	if slot := t.topicOf(topic); slot != 0 {
		if i := t.findKey(slot, h, t.index.tag(slot, h)); i != 0 {
			k := t.keys.At(i)
			if wallMs < k.expiresMs {
				return Duplicate, k.place()
			}
		}
	}
	return Fresh, Place{}
}

// ApplyKey records that a message with a unique key was stored at a place. CheckKey must have found the key Fresh. The
// key expires at wallMs + windowMs. If windowMs is not positive, nothing is recorded.
func (t *Table) ApplyKey(topic uint32, h KeyHash, at Place, windowMs int64, wallMs int64) {
	t.applyKey(topic, h, at, Window{Ms: windowMs}, wallMs, false)
}

// TakeKey is ApplyKey for a key that another message may still hold, or whose message has a tag.
func (t *Table) TakeKey(topic uint32, h KeyHash, at Place, w Window, wallMs int64) {
	t.applyKey(topic, h, at, w, wallMs, true)
}

func (t *Table) applyKey(topic uint32, h KeyHash, at Place, w Window, wallMs int64, mayBeHeld bool) {
	if w.Ms <= 0 {
		return
	}
	slot := t.topicOf(topic)
	i, tag := uint32(0), uint32(0)
	if slot != 0 {
		tag = t.index.tag(slot, h)
		i = t.findKey(slot, h, tag)
	}
	switch {
	case i != 0 && !mayBeHeld && wallMs < t.keys.At(i).expiresMs:
		t.violate("key %016x%016x of topic %d is stored again before it has expired", h[1], h[0], topic)
		return
	case i != 0:
		t.removeKey(i)
	}
	t.freeDroppedKeys()
	t.evictKeys(wallMs)
	if slot == 0 {
		slot = t.addTopic(topic)
		tag = t.index.tag(slot, h)
	}
	expiresMs := wallMs + w.Ms
	if expiresMs < wallMs {
		expiresMs = math.MaxInt64
	}
	epoch, position := at.ID.Parts()
	i = t.addKey(tag, key{
		hash: h, topic: slot, expiresMs: expiresMs, queue: at.Queue, offset: at.Offset, epoch: epoch, position: position,
		class: w.class(),
	})
	if w.TagHash != 0 {
		t.setTag(i, keyTag{TagHash: w.TagHash, SentMs: wallMs})
	}
}

// FreeKey applies a record that frees a key before it expires, because its message was recalled before any delivery.
func (t *Table) FreeKey(topic uint32, h KeyHash) {
	i := t.lookUpKey(topic, h)
	if i == 0 {
		t.violate("key %016x%016x of topic %d is freed, but is not known", h[1], h[0], topic)
		return
	}
	t.removeKey(i)
}

func (t *Table) addTopic(id uint32) uint32 {
	slot := t.topics.Alloc()
	t.topics.Mut(slot).id = id
	t.byTopic[id] = slot
	return slot
}

// addKey adds k to the index under tag, and to the end of its topic's list. It returns the key's index.
func (t *Table) addKey(tag uint32, k key) uint32 {
	i := t.keys.Alloc()
	t.tags.Alloc()
	*t.keys.Mut(i) = k
	t.index.add(i, tag)
	t.liveKeys++
	topic := t.topics.Mut(k.topic)
	topic.count++
	pushBack(t.keys, &topic.lists[k.class], i)
	if topic.lists[k.class].head != i {
		return i
	}
	topic.classes |= 1 << k.class
	if topic.next = topic.findNext(t.keys); topic.count == 1 {
		t.heapAdd(k.topic)
	} else {
		t.heapUpdate(k.topic)
	}
	return i
}

// removeKey removes key i from the index and from its list, and frees it.
func (t *Table) removeKey(i uint32) {
	if t.keys.At(i).job != 0 {
		t.setJob(i, Job{})
	}
	if t.keys.At(i).isKept() {
		t.unlistKept(i)
	} else {
		t.unlistKey(i)
	}
	t.index.remove(i)
	t.keys.Free(i)
	t.setTag(i, keyTag{})
	t.tags.Free(i)
}

// unlistKey removes key i from its topic's list, and updates the expiry heap.
func (t *Table) unlistKey(i uint32) {
	slot, class := t.keys.At(i).topic, t.keys.At(i).class
	topic := t.topics.Mut(slot)
	first := topic.lists[class].head == i
	unlink(t.keys, &topic.lists[class], i)
	topic.count--
	if topic.lists[class].head == 0 {
		topic.classes &^= 1 << class
	}
	if first {
		topic.next = topic.findNext(t.keys)
	}
	if topic.dropped {
		return
	}
	t.liveKeys--
	switch {
	case topic.count == 0:
		t.heapRemove(slot)
	case first:
		t.heapUpdate(slot)
	}
}

// evictKeys evicts up to evictPerRecord expired keys. It looks only at the oldest key of each list, so an expired key
// that follows an unexpired one keeps its memory for now. CheckKey still treats it as free.
func (t *Table) evictKeys(wallMs int64) {
	if t.kept.isSweepDue(wallMs) {
		t.sweepKept(wallMs)
	}
	for range evictPerRecord {
		if len(t.expiry) == 0 || t.expiry[0].expiresMs > wallMs {
			return
		}
		oldest := t.topics.At(t.expiry[0].slot).next
		if t.evictions++; t.evictions%prefetchKeys == 0 {
			t.prefetchChains(oldest)
		}
		t.expireKey(oldest, wallMs)
	}
}

const prefetchKeys = 16

// prefetchChains reads the index for the keys from i on, which expire next. The CPU overlaps these cache misses, which
// each eviction would otherwise wait for alone.
func (t *Table) prefetchChains(i uint32) {
	var tags, firsts [prefetchKeys]uint32
	for n := 0; n < prefetchKeys && i != 0; n, i = n+1, t.keys.At(i).next {
		tags[n] = t.index.link(i).tag
	}
	for n, tag := range tags {
		firsts[n] = *t.index.bucket(tag)
	}
	for _, first := range firsts {
		t.prefetched += t.index.link(first).next
	}
}

// DropTopic forgets the keys of a topic. They are invisible at once, and later records free their memory in small
// steps.
func (t *Table) DropTopic(topic uint32) {
	slot := t.topicOf(topic)
	if slot == 0 {
		return
	}
	delete(t.byTopic, topic)
	t.lastTopicSlot = 0
	k := t.topics.Mut(slot)
	t.kept.taken -= int(k.taken)
	if k.dropped = true; k.count == 0 {
		t.freeIfDroppedAndEmpty(slot)
		return
	}
	t.heapRemove(slot)
	t.liveKeys -= int(k.count)
	k.nextDropped = t.firstDropped
	t.firstDropped = slot
}

// freeDroppedKeys frees up to evictPerRecord keys of dropped topics, which is more than a record adds.
func (t *Table) freeDroppedKeys() {
	for range evictPerRecord {
		slot := t.firstDropped
		if slot == 0 {
			return
		}
		k := t.topics.At(slot)
		if t.removeKey(k.next); t.topics.At(slot).count == 0 {
			t.firstDropped = t.topics.At(slot).nextDropped
			t.freeIfDroppedAndEmpty(slot)
		}
	}
}

func (t *Table) freeIfDroppedAndEmpty(slot uint32) {
	if k := t.topics.At(slot); k.dropped && k.count == 0 && k.kept == 0 {
		t.topics.Free(slot)
	}
}
