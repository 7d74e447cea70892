package dedup

import (
	"fmt"

	"github.com/leasemq/leasemq/codec"
)

// A job can hold its key beyond the window: while it is delayed, or while it is open if its rule has no time limit. Such
// a key is kept as in kept.go, and is marked as taken. It keeps its Job, and is exempt from the limit on kept keys, because
// its loss would let a second job in. KeyRoom counts it instead.

// takenRetryMs is the wait that KeyRoom reports if only the end of a job can make room.
const takenRetryMs = 1000

// KeepTaken makes the table keep every expired key that is needed, as KeepExpired defines that, and for which outlasts
// returns true. The table must be empty, and outlasts must not use it.
func (t *Table) KeepTaken(outlasts func(topic uint32, m Holder, tagHash uint64) bool) {
	t.kept.outlasts = outlasts
}

// Entry is what the table knows about a key, which may have expired.
type Entry struct {
	Sent   Place // the answer to a duplicate within the window
	Holder Holder
	Job    Job
	// Counts says that KeyRoom counts the key, so another message can take it over without room.
	Counts bool
}

// Find fills e for a key, and returns false if the table does not have it.
func (t *Table) Find(topic uint32, h KeyHash, e *Entry) bool {
	i := t.lookUpKey(topic, h)
	if i == 0 {
		return false
	}
	k := t.keys.At(i)
	*e = Entry{Sent: k.place(), Holder: t.extendedHolder(i), Job: t.taggedJobAt(i), Counts: !k.isKept() || k.isTaken}
	return true
}

// TopicKey is a unique key of a topic. TagHash is that of its job, or 0 if that is unknown.
type TopicKey struct {
	Topic   uint32
	Hash    KeyHash
	TagHash uint64
	Holder  Holder
}

// MaybeLiveKeys returns a page of the keys that have not expired at wallMs, or that a job may hold beyond their window. It
// examines limit keys from the index from on, which is 1 for the first page. next is 0 after the last page.
func (t *Table) MaybeLiveKeys(from uint32, limit int, wallMs int64) (keys []TopicKey, next uint32) {
	for i := from; i < t.keys.End(); i++ {
		if limit--; limit < 0 {
			return keys, i
		}
		if !t.keys.Used(i) {
			continue
		}
		k := t.keys.At(i)
		topic := t.topics.At(k.topic)
		if topic.dropped {
			continue
		}
		tagHash, holder := t.taggedJobAt(i).TagHash, t.extendedHolder(i)
		if wallMs < holder.ExpiresMs || t.kept.outlasts(topic.id, holder, tagHash) {
			keys = append(keys, TopicKey{topic.id, k.hash, tagHash, holder})
		}
	}
	return keys, 0
}

// markTaken marks key i, which is kept.
func (t *Table) markTaken(i uint32) {
	if k := t.keys.Mut(i); !k.isTaken {
		k.isTaken = true
		t.countTaken(k.topic, 1)
	}
}

func (t *Table) countTaken(topicSlot uint32, by int32) {
	x := t.topics.Mut(topicSlot)
	x.taken += by
	if !x.dropped {
		t.kept.taken += int(by)
	}
}

func (v *View) takenRows(emit func(kind codec.RowKind, row []byte) error) error {
	var buffer []byte
	for i := v.kept; i != 0; i = v.keys.At(i).next {
		k := v.keys.At(i)
		topic := v.topics.At(k.topic)
		if !k.isTaken || topic.dropped {
			continue
		}
		row := codec.TakenKeyRow{Holder: k.holderRow(topic.id, v.jobs)}
		if k.job != 0 {
			row.TagHash, row.Deadline = v.jobs.At(k.job).TagHash, v.jobs.At(k.job).Deadline
		}
		buffer = row.Append(buffer[:0])
		if err := emit(codec.RowTakenKey, buffer); err != nil {
			return err
		}
		if err := v.tagRow(i, buffer, emit); err != nil {
			return err
		}
	}
	return nil
}

func (t *Table) loadTaken(row []byte) error {
	var r codec.TakenKeyRow
	if err := r.Decode(row); err != nil {
		return fmt.Errorf("dedup: row of a taken key: %w", err)
	}
	m := &r.Holder
	i := t.lookUpKey(m.Topic, m.Hash)
	if i == 0 && m.Number == 0 && t.kept.lost > 0 { // loadHolder has skipped it
		t.kept.lost--
		i = t.addLoadedKey(m.Topic, m.Hash, m.Place, 0)
		t.keepKey(i, true)
	}
	if i == 0 || !t.keys.At(i).isKept() || t.keys.At(i).holder(t.jobs).Number != m.Number {
		return fmt.Errorf("dedup: taken key %016x%016x of topic %d does not match its holder", m.Hash[1], m.Hash[0], m.Topic)
	}
	t.loadedKey = i
	t.markTaken(i)
	job := storedJob{Job: Job{TagHash: r.TagHash, Number: m.Number, Deadline: r.Deadline}}
	if record := t.RecordOf(m.Number); record.Size != 0 {
		job.position, job.size = record.Position, record.Size
	}
	t.storeJob(i, job)
	return nil
}
