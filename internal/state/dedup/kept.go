package dedup

import (
	"fmt"
	"math"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/container/slab"
)

// An expired key no longer deduplicates, but clients still search for its job by it. Eviction therefore keeps the keys
// of unfinished jobs. They stay in the index, and move from their topic's list to the list Table.kept. Later records
// run the key recheck (sweep in identifiers), which frees the keys that are no longer needed.
//
// Only HolderOf and Find see what this file stores, and no record's effect depends on it. It is thus not part of Table.Hash,
// each node may limit it by its own memory, and a snapshot of an older format omits it.

const (
	// keptMs replaces the expiry of a kept key, so the key is free at every time stamp.
	keptMs = math.MinInt64

	// A recheck runs when keysPerSweep more keys have needed keeping, or after sweepEveryMs. It ends after neededPerSweep
	// keys that are still needed, so the list has at most about two obsolete keys for each needed one.
	keysPerSweep   = 32
	sweepEveryMs   = 10
	neededPerSweep = keysPerSweep / 2
	maxPerSweep    = 4 * keysPerSweep
)

// keptKeys holds the expired keys of all topics whose jobs were unfinished at their last check.
type keptKeys struct {
	list
	count, limit int
	isNeeded     func(topic uint32, m Holder, isCrowded bool) bool
	outlasts     func(topic uint32, m Holder, tagHash uint64) bool
	windowMs     func(topic uint32, tagHash uint64) int64
	taken        int    // keys of existing topics that are marked as taken (taken.go)
	pinned       int    // keys that must be kept, whether they have expired or not (replace.go)
	lost         uint64 // keys that were needed, but exceeded the limit

	next       uint32 // where the next sweep begins; 0 stands for the head
	sinceSweep int    // keys that have needed keeping
	sweptMs    int64
}

// Holder says where the message of a unique key is now.
type Holder struct {
	Queue  uint16
	Offset uint64
	Number uint64 // the message's delay number while it is delayed, if that is known, and otherwise 0
	// ExpiresMs is the time stamp at which the key expires. It is math.MinInt64 once the key is kept, unless a rule
	// extends it.
	ExpiresMs int64
}

// KeepExpired makes the table keep up to limit expired keys for HolderOf, as long as isNeeded returns true for them.
// Topics share the limit as in KeyRoom. Beyond half of its share, a topic gets only keys that are needed even with
// isCrowded. The table must be empty, and isNeeded must not use it.
func (t *Table) KeepExpired(limit int, isNeeded func(topic uint32, m Holder, isCrowded bool) bool) {
	t.kept.limit, t.kept.isNeeded = limit, isNeeded
}

// KeptKeys returns the number of expired keys that are kept only for searches, and how many this table could not keep for
// lack of room.
func (t *Table) KeptKeys() (kept int, lost uint64) { return t.kept.count - t.kept.taken, t.kept.lost }

// HolderOf returns the newest message with a unique key. ok is false if the table no longer has the key.
func (t *Table) HolderOf(topic uint32, h KeyHash) (id codec.MessageID, m Holder, ok bool) {
	i := t.lookUpKey(topic, h)
	if i == 0 {
		return id, m, false
	}
	return t.keys.At(i).place().ID, t.extendedHolder(i), true
}

// FollowDelayed replaces ApplyJob for a delayed message whose moves only HolderOf should see.
func (t *Table) FollowDelayed(topic uint32, h KeyHash, number uint64) {
	if i := t.lookUpKey(topic, h); i != 0 {
		k := t.keys.At(i)
		t.follow(i, number, k.queue, k.offset)
	}
}

func (t *Table) follow(i uint32, number uint64, queue uint16, offset uint64) {
	t.storeJob(i, storedJob{Job: Job{Number: number}, onlyFollows: true, queue: queue, offset: offset})
}

// expireKey keeps or frees key i, which has expired.
func (t *Table) expireKey(i uint32, wallMs int64) {
	if wallMs < t.extendedUntilMs(i) {
		t.kept.sinceSweep++
		t.keepKey(i, true)
		return
	}
	k := t.keys.At(i)
	topic, m := t.topics.At(k.topic), k.holder(t.jobs)
	if t.kept.limit == 0 || !t.kept.isNeeded(topic.id, m, false) {
		t.removeKey(i)
		return
	}
	t.kept.sinceSweep++
	if t.kept.outlasts != nil && t.kept.outlasts(topic.id, m, t.taggedJobAt(i).TagHash) {
		t.keepKey(i, true)
		return
	}
	held := int(topic.kept) - int(topic.taken)
	share := (t.kept.limit - t.kept.count + t.kept.taken + held) / 2
	if !t.isPinned(k) && (held >= share || held >= share/2 && !t.kept.isNeeded(topic.id, m, true)) {
		t.kept.lost++
		t.removeKey(i)
		return
	}
	t.keepKey(i, false)
}

func (t *Table) keepKey(i uint32, isTaken bool) {
	t.unlistKey(i)
	k := t.keys.Mut(i)
	if isTaken {
		t.markTaken(i)
	} else if k.job != 0 {
		if m := k.holder(t.jobs); m.Number == 0 { // the message will not move again
			k.queue, k.offset = m.Queue, m.Offset
			t.setJob(i, Job{})
		}
	}
	k.expiresMs = keptMs
	t.topics.Mut(k.topic).kept++
	t.kept.count++
	pushBack(t.keys, &t.kept.list, i)
}

// unlistKept removes key i from the list of kept keys.
func (t *Table) unlistKept(i uint32) {
	if t.kept.next == i {
		t.kept.next = t.keys.At(i).next
	}
	unlink(t.keys, &t.kept.list, i)
	t.kept.count--
	slot := t.keys.At(i).topic
	t.topics.Mut(slot).kept--
	if t.keys.At(i).isTaken {
		t.countTaken(slot, -1)
	}
	t.freeIfDroppedAndEmpty(slot)
}

func (k *keptKeys) isSweepDue(wallMs int64) bool {
	return k.count > 0 && (k.sinceSweep >= keysPerSweep || wallMs >= k.sweptMs+sweepEveryMs)
}

// sweepKept checks the next few kept keys, and frees those that are no longer needed.
func (t *Table) sweepKept(wallMs int64) {
	t.kept.sinceSweep, t.kept.sweptMs = 0, wallMs
	for left, needed := min(maxPerSweep, t.kept.count), 0; left > 0 && needed < neededPerSweep; left-- {
		i := t.kept.next
		if i == 0 {
			i = t.kept.head
		}
		k := t.keys.At(i)
		t.kept.next = k.next
		switch topic := t.topics.At(k.topic); {
		case !topic.dropped && wallMs < t.extendedUntilMs(i):
			t.markTaken(i) // the rule may have come after the expiry
			needed++
		case !topic.dropped && t.kept.isNeeded(topic.id, k.holder(t.jobs), false):
			needed++
		default:
			t.removeKey(i)
		}
	}
}

func (k *key) holderRow(topic uint32, jobs *slab.Slab[storedJob]) codec.KeyHolderRow {
	m := k.holder(jobs)
	return codec.KeyHolderRow{Topic: topic, Hash: k.hash, Number: m.Number, Place: codec.StoredPlace{
		Queue: m.Queue, Epoch: k.epoch, Offset: m.Offset, Position: k.position,
	}}
}

// holderRows emits a row for each key that follows a delayed message, and then for each kept key.
func (v *View) holderRows(emit func(kind codec.RowKind, row []byte) error) error {
	var buffer []byte
	emitKey := func(topic uint32, k *key) error {
		row := k.holderRow(topic, v.jobs)
		buffer = row.Append(buffer[:0])
		return emit(codec.RowKeyHolder, buffer)
	}
	err := v.eachJob(func(topic uint32, k *key, job *storedJob) error {
		if !job.onlyFollows {
			return nil
		}
		return emitKey(topic, k)
	})
	for i := v.kept; i != 0 && err == nil; i = v.keys.At(i).next {
		k := v.keys.At(i)
		if topic := v.topics.At(k.topic); !topic.dropped {
			err = emitKey(topic.id, k)
			if err == nil && !k.isTaken { // the tag of a taken key follows its TakenKeyRow
				err = v.tagRow(i, buffer, emit)
			}
		}
	}
	return err
}

func (t *Table) loadHolder(row []byte) error {
	var r codec.KeyHolderRow
	if err := r.Decode(row); err != nil {
		return fmt.Errorf("dedup: row of a key's holder: %w", err)
	}
	t.loadedKey = 0
	switch i := t.lookUpKey(r.Topic, r.Hash); {
	case t.delayed[r.Number] != 0, i != 0 && (t.keys.At(i).job != 0 || t.keys.At(i).isKept()):
		return fmt.Errorf("dedup: the holder of key %016x%016x of topic %d appears twice", r.Hash[1], r.Hash[0], r.Topic)
	case i != 0:
		t.follow(i, r.Number, r.Place.Queue, r.Place.Offset)
	case t.kept.count-t.kept.taken >= t.kept.limit && r.Number == 0: // from a node with more memory; a delayed one may be pinned
		t.kept.lost++
	default:
		i = t.addLoadedKey(r.Topic, r.Hash, r.Place, 0)
		if t.keepKey(i, r.Number != 0); r.Number != 0 {
			t.follow(i, r.Number, r.Place.Queue, r.Place.Offset)
		}
	}
	return nil
}

func (t *Table) auditKept() error {
	if err := auditList(t.keys, &t.kept.list, t.kept.count, (*key).isKept); err != nil {
		return fmt.Errorf("kept keys: %w", err)
	}
	if i := t.kept.next; i != 0 && (!t.keys.Used(i) || !t.keys.At(i).isKept()) {
		return fmt.Errorf("the next recheck begins at key %d, which is not kept", i)
	}
	counts, taken := map[uint32]uint32{}, 0
	for i := t.kept.head; i != 0; i = t.keys.At(i).next {
		k := t.keys.At(i)
		if k.isTaken && !t.topics.At(k.topic).dropped {
			taken++
		}
		if counts[k.topic]++; !t.topics.Used(k.topic) || t.findKey(k.topic, k.hash, t.index.tag(k.topic, k.hash)) != i {
			return fmt.Errorf("kept key %016x%016x has no topic, or is missing from the index", k.hash[1], k.hash[0])
		}
	}
	if taken != t.kept.taken {
		return fmt.Errorf("%d kept keys are taken, but %d are counted", taken, t.kept.taken)
	}
	for slot := range t.topics.End() {
		if t.topics.Used(slot) && t.topics.At(slot).kept != counts[slot] {
			return fmt.Errorf("topic %d has %d kept keys, not %d", t.topics.At(slot).id, counts[slot], t.topics.At(slot).kept)
		}
	}
	return nil
}
