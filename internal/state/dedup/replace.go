package dedup

import (
	"fmt"
	"iter"

	"github.com/leasemq/leasemq/codec"
)

// A send can replace the delayed message of its unique key. To end that message without reading the disk, the leader
// needs the position and size of its record, which this file stores. The replacing record repeats both, so they are not
// part of Table.Hash, like the facts in kept.go.
//
// The key of a replacing message is pinned while that message is delayed: it is kept after its expiry whatever the limit
// on kept keys says, because its loss would let both this job and the next one run. PinRoom limits such keys instead.

// NoteRecord stores where the record of a delayed message is, if that message holds a key. A key that is pinned stays so.
func (t *Table) NoteRecord(r codec.KeyRecordRow) {
	i := t.delayed[r.Number]
	if i == 0 {
		return
	}
	k := t.keys.At(i)
	job := t.jobs.Mut(k.job)
	job.position, job.size = r.Position, r.Size
	if r.Pinned && !job.pinned {
		job.pinned = true
		t.countPins(k.topic, 1)
	}
}

// RecordOf returns what NoteRecord has stored for a number. Size is 0 if it has stored nothing.
func (t *Table) RecordOf(number uint64) codec.KeyRecordRow {
	if i := t.delayed[number]; i != 0 {
		return t.jobs.At(t.keys.At(i).job).record()
	}
	return codec.KeyRecordRow{}
}

// WithoutRecord yields the numbers of the delayed messages that hold a key, and for which NoteRecord was not called.
func (t *Table) WithoutRecord() iter.Seq[uint64] {
	return func(yield func(uint64) bool) {
		for slot := range t.jobs.End() {
			if !t.jobs.Used(slot) {
				continue
			}
			if job := t.jobs.At(slot); job.Number != 0 && job.size == 0 && !yield(job.Number) {
				return
			}
		}
	}
}

// PinRoom returns the number of a topic's pinned keys, and whether it may have another. Topics share the limit of
// KeepExpired as in KeyRoom.
func (t *Table) PinRoom(topic uint32) (held int, ok bool) {
	if slot := t.topicOf(topic); slot != 0 {
		held = int(t.topics.At(slot).pinned)
	}
	return held, held+t.kept.pinned < t.kept.limit
}

func (t *Table) countPins(topicSlot uint32, by int32) {
	t.topics.Mut(topicSlot).pinned += by
	t.kept.pinned += int(by)
}

func (t *Table) isPinned(k *key) bool { return k.job != 0 && t.jobs.At(k.job).pinned }

func (j *storedJob) record() codec.KeyRecordRow {
	return codec.KeyRecordRow{Number: j.Number, Position: j.position, Size: j.size, Pinned: j.pinned}
}

// recordRows emits the rows of the keys in their topics' lists, and then those of the kept keys.
func (v *View) recordRows(emit func(kind codec.RowKind, row []byte) error) error {
	var buffer []byte
	emitJob := func(job *storedJob) error {
		if job.size == 0 {
			return nil
		}
		row := job.record()
		buffer = row.Append(buffer[:0])
		return emit(codec.RowKeyRecord, buffer)
	}
	err := v.eachJob(func(_ uint32, _ *key, job *storedJob) error { return emitJob(job) })
	for i := v.kept; i != 0 && err == nil; i = v.keys.At(i).next {
		if k := v.keys.At(i); k.job != 0 && !v.topics.At(k.topic).dropped {
			err = emitJob(v.jobs.At(k.job))
		}
	}
	return err
}

func (t *Table) loadRecord(row []byte) error {
	var r codec.KeyRecordRow
	if err := r.Decode(row); err != nil {
		return fmt.Errorf("dedup: row of a key's record: %w", err)
	}
	if t.delayed[r.Number] == 0 {
		return fmt.Errorf("dedup: delayed message %d has the row of a key's record, but no key", r.Number)
	}
	t.NoteRecord(r)
	return nil
}
