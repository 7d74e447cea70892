package dedup

import (
	"fmt"

	"github.com/leasemq/leasemq/codec"
)

// On some topics, a unique key is taken only while its job is open. No record releases such a key. Instead, the broker
// looks up the job at the key's place, and replaces the key if the job is no longer open. This file stores the other
// facts that the lookup needs.

// Job describes the message that holds a key. The zero value, a message without a tag, a delay or a start deadline,
// takes no memory.
type Job struct {
	TagHash uint64
	Number  uint64 // the message's delay number while it is delayed, and otherwise 0
	// Deadline is not part of Table.Hash, because a snapshot of an old format omits it.
	Deadline codec.StartDeadline
}

// storedJob is a Job, or what FollowDelayed stores instead.
type storedJob struct {
	Job
	// With onlyFollows, Job has only a Number. The message is at queue and offset, and the key keeps the place of the send.
	onlyFollows bool
	pinned      bool // see replace.go
	queue       uint16
	size        uint32 // of the DELAYED record at position, or 0 if that is unknown
	offset      uint64
	position    uint64
}

// isPlain reports whether the job has neither a tag nor a delay.
func (j *Job) isPlain() bool { return j.TagHash == 0 && j.Number == 0 }

// lookUpKey returns the index of a topic's key, even if it has expired, or 0 if the key is not stored.
func (t *Table) lookUpKey(topic uint32, h KeyHash) uint32 {
	slot := t.topicOf(topic)
	if slot == 0 {
		return 0
	}
	return t.findKey(slot, h, t.index.tag(slot, h))
}

// ForgetKey removes a key if it is known, so that ApplyKey can give it to another message.
func (t *Table) ForgetKey(topic uint32, h KeyHash) {
	if i := t.lookUpKey(topic, h); i != 0 {
		t.removeKey(i)
	}
}

// ApplyJob attaches job to a key that ApplyKey has just stored.
func (t *Table) ApplyJob(topic uint32, h KeyHash, job Job) {
	if i := t.lookUpKey(topic, h); i != 0 {
		t.setJob(i, job)
	}
}

// JobOf returns what ApplyJob has stored for a key.
func (t *Table) JobOf(topic uint32, h KeyHash) Job {
	if i := t.lookUpKey(topic, h); i != 0 {
		return t.jobAt(i)
	}
	return Job{}
}

// MoveDelayed updates the key of the delayed message with the given number to a new queue and offset. newNumber is the
// message's new number, or 0 once it is ready. MoveDelayed does nothing unless ApplyJob or FollowDelayed has stored the
// old number.
func (t *Table) MoveDelayed(number, newNumber uint64, queue uint16, offset uint64) {
	i := t.delayed[number]
	if i == 0 {
		return
	}
	if t.jobs.At(t.keys.At(i).job).onlyFollows {
		t.follow(i, newNumber, queue, offset)
		return
	}
	k := t.keys.Mut(i)
	k.queue, k.offset = queue, offset
	job := t.jobAt(i)
	job.Number = newNumber
	t.setJob(i, job)
}

// MoveDeadline makes the start deadline of the delayed message with the given number count from a new due time.
func (t *Table) MoveDeadline(number uint64, dueMs int64, calendar bool) {
	if i := t.delayed[number]; i != 0 && t.jobAt(i).Deadline.WithinMs != 0 {
		d := &t.jobs.Mut(t.keys.At(i).job).Deadline
		d.FromMs, d.Calendar = dueMs, calendar
	}
}

func (t *Table) jobAt(i uint32) Job {
	if slot := t.keys.At(i).job; slot != 0 && !t.jobs.At(slot).onlyFollows {
		return t.jobs.At(slot).Job
	}
	return Job{}
}

func (t *Table) setJob(i uint32, job Job) { t.storeJob(i, storedJob{Job: job}) }

func (t *Table) storeJob(i uint32, job storedJob) {
	k := t.keys.Mut(i)
	if t.isPinned(k) {
		if job.pinned = job.Number != 0; !job.pinned {
			t.countPins(k.topic, -1)
		}
	}
	if k.job != 0 {
		delete(t.delayed, t.jobs.At(k.job).Number)
		t.jobs.Free(k.job)
		k.job = 0
	}
	if job == (storedJob{}) {
		return
	}
	k.job = t.jobs.Alloc()
	*t.jobs.Mut(k.job) = job
	if job.Number != 0 {
		t.delayed[job.Number] = i
	}
}

// jobRows emits the rows of the jobs and then those of their deadlines, each in the order of the keys.
func (v *View) jobRows(emit func(kind codec.RowKind, row []byte) error) error {
	var buffer []byte
	err := v.eachJob(func(topic uint32, k *key, job *storedJob) error {
		if job.isPlain() || job.onlyFollows {
			return nil
		}
		row := codec.UniqueJobRow{Topic: topic, Hash: k.hash, TagHash: job.TagHash, Number: job.Number}
		buffer = row.Append(buffer[:0])
		return emit(codec.RowUniqueJob, buffer)
	})
	if err != nil {
		return err
	}
	return v.eachJob(func(topic uint32, k *key, job *storedJob) error {
		if job.Deadline.WithinMs == 0 {
			return nil
		}
		row := codec.JobDeadlineRow{Topic: topic, Hash: k.hash, StartDeadline: job.Deadline}
		buffer = row.Append(buffer[:0])
		return emit(codec.RowJobDeadline, buffer)
	})
}

func (v *View) eachJob(visit func(topic uint32, k *key, job *storedJob) error) error {
	if v.jobs.Len() == 0 {
		return nil
	}
	for _, slot := range v.topicSlots() {
		topic := v.topics.At(slot)
		for _, k := range topic.all(v.keys) {
			if k.job == 0 {
				continue
			}
			if err := visit(topic.id, k, v.jobs.At(k.job)); err != nil {
				return err
			}
		}
	}
	return nil
}

func (t *Table) loadJob(row []byte) error {
	var r codec.UniqueJobRow
	if err := r.Decode(row); err != nil {
		return fmt.Errorf("dedup: row of a unique job: %w", err)
	}
	i := t.lookUpKey(r.Topic, r.Hash)
	if i == 0 || t.keys.At(i).job != 0 || t.delayed[r.Number] != 0 {
		return fmt.Errorf("dedup: the job of key %016x%016x of topic %d has no key or appears twice",
			r.Hash[1], r.Hash[0], r.Topic)
	}
	t.setJob(i, Job{TagHash: r.TagHash, Number: r.Number})
	return nil
}

func (t *Table) loadDeadline(row []byte) error {
	var r codec.JobDeadlineRow
	if err := r.Decode(row); err != nil {
		return fmt.Errorf("dedup: row of a start deadline: %w", err)
	}
	i := t.lookUpKey(r.Topic, r.Hash)
	if i == 0 {
		return fmt.Errorf("dedup: the start deadline of key %016x%016x of topic %d has no key",
			r.Hash[1], r.Hash[0], r.Topic)
	}
	job := t.jobAt(i)
	job.Deadline = r.StartDeadline
	t.setJob(i, job)
	return nil
}

func (t *Table) auditJobs() error {
	jobs, delayed, pinned := 0, 0, 0
	for i := range t.keys.End() {
		if !t.keys.Used(i) || t.keys.At(i).job == 0 {
			continue
		}
		jobs++
		if t.isPinned(t.keys.At(i)) {
			pinned++
		}
		if number := t.jobs.At(t.keys.At(i).job).Number; number != 0 {
			if delayed++; t.delayed[number] != i {
				return fmt.Errorf("the key of delayed message %d is not found", number)
			}
		}
	}
	if pinned != t.kept.pinned {
		return fmt.Errorf("%d keys are pinned, but %d are counted", pinned, t.kept.pinned)
	}
	if jobs != t.jobs.Len() || delayed != len(t.delayed) {
		return fmt.Errorf("keys have %d jobs of %d, and %d delayed messages of %d",
			jobs, t.jobs.Len(), delayed, len(t.delayed))
	}
	return nil
}
