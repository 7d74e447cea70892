package lease

import (
	"fmt"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state/keytable"
)

// A suspended job is a requeued message that waits for one of its steps. The table does not know the steps. The job
// becomes ready when its timer fires, or by a RETRY_NOW record. Until then it counts neither as retrying nor as
// unsettled, so that parents cannot fill the limits that their children need.

func (e *entry) suspended() bool {
	return e.state == requeued && e.ending == endedSuspended && !e.ready
}

// countSuspended adds n to the counters of suspended jobs, if entry i is one. Call it with 1 after the entry has got its
// timer, and with -1 before it becomes ready or leaves its state.
func (t *Table) countSuspended(i uint32, n int) {
	if e := t.entries.At(i); e.suspended() {
		c := t.cursors.Mut(e.cursor)
		c.suspended += uint32(n)
		t.subs.Mut(c.sub).suspended += uint64(n)
		t.suspended += n
	}
}

// Suspended returns the number of suspended jobs of all subscriptions.
func (t *Table) Suspended() int { return t.suspended }

func (t *Table) placeOf(cursor uint32, offset uint64) codec.JobPlace {
	c := t.cursors.At(cursor)
	return codec.JobPlace{Sub: t.subs.At(c.sub).id, Queue: c.queue, Offset: offset}
}

func (t *Table) hasWaited(e *entry) bool {
	return t.HasWaited != nil && e.state != finished && t.HasWaited(t.placeOf(e.cursor, e.offset))
}

// OutlastsHold reports whether a message must be kept even after its group has stopped holding data. That is so for a
// dead letter, and for an unfinished job that has waited for one of its steps.
func (t *Table) OutlastsHold(slot uint32, queue uint16, offset uint64) bool {
	e := t.find(slot, queue, offset)
	return e != nil && (e.state == dead || t.hasWaited(e))
}

// eachKept calls visit with the open jobs that have waited for one of their steps, or that a parent awaits. The former
// count as suspended for a reset, even if they happen to be running between two waits.
//
// q is an index of starts. i is the job's entry, or 0 for a child that was never delivered and would be skipped.
func (t *Table) eachKept(slot uint32, starts []codec.NewStart, visit func(q int, offset uint64, i uint32)) {
	awaited := map[uint16][]uint64{}
	if t.AwaitedIn != nil {
		for _, p := range t.AwaitedIn(t.subs.At(slot).id) {
			awaited[p.Queue] = append(awaited[p.Queue], p.Offset)
		}
	}
	for q, start := range starts {
		children := awaited[start.Queue]
		slices.Sort(children)
		t.index.Walk(&t.cursors.At(t.queues[slot][start.Queue]).entries, func(offset uint64, i uint32) bool {
			e := t.entries.At(i)
			_, isAwaited := slices.BinarySearch(children, offset)
			if (e.state == requeued || e.state == leased) && !e.cancelled() && (isAwaited || t.hasWaited(e)) {
				visit(q, offset, i)
			}
			return true
		})
		for _, offset := range children {
			if isOpen, hasEntry := t.IsOpenOrDead(slot, start.Queue, offset); isOpen && !hasEntry && offset < start.Next {
				visit(q, offset, 0)
			}
		}
	}
}

// KeptJobs counts the jobs of a queue that codec.Reset.KeepSuspended keeps.
type KeptJobs struct {
	Below          uint64 // all that a reset would otherwise skip
	Undelivered    uint64 // those of them that need a new entry
	Suspended      uint64 // those that are or have been suspended
	SuspendedBelow uint64
}

// CountKept returns the KeptJobs for each queue of a reset.
func (t *Table) CountKept(slot uint32, starts []codec.NewStart) []KeptJobs {
	counts := make([]KeptJobs, len(starts))
	t.eachKept(slot, starts, func(q int, offset uint64, i uint32) {
		n, below := &counts[q], uint64(0)
		if offset < starts[q].Next {
			below = 1
		}
		if n.Below += below; i == 0 {
			n.Undelivered++
		} else if t.hasWaited(t.entries.At(i)) {
			n.Suspended++
			n.SuspendedBelow += below
		}
	})
	return counts
}

// keptJob is a copy of what the table knows about a job, which a reset gives to the job's new cursor.
type keptJob struct {
	entry entry
	note  note
	key   uint64 // hash of its key in a keyed group, or 0
	queue uint16
}

// jobsToKeep returns the kept jobs that have an entry. It adds the offsets of the others to unseen, by queue.
func (t *Table) jobsToKeep(slot uint32, starts []codec.NewStart, unseen [][]uint64) (jobs []keptJob) {
	t.eachKept(slot, starts, func(q int, offset uint64, i uint32) {
		if i == 0 {
			unseen[q] = append(unseen[q], offset)
			return
		}
		j := keptJob{entry: *t.entries.At(i), queue: starts[q].Queue}
		if j.entry.hasNote {
			j.note = *t.notes.at(&j.entry)
		}
		if l := t.keyQueueOf(i); l != 0 {
			_, j.key = t.Keys.KeyOf(l)
		}
		jobs = append(jobs, j)
	})
	return jobs
}

// restoreJob adds a job to the new cursor of its queue. A job that was leased becomes ready.
func (t *Table) restoreJob(slot uint32, j *keptJob, stampMs int64) {
	ci, i := t.queues[slot][j.queue], t.entries.Alloc()
	c, e := t.cursors.Mut(ci), t.entries.Mut(i)
	*e = j.entry
	e.cursor, e.holder, e.next, e.prev, e.ready = ci, 0, 0, 0, false
	if e.state == leased {
		e.state, e.ending, e.atMs, e.sinceMs = requeued, endedSuspended, stampMs, stampMs
	}
	t.index.Set(ci, &c.entries, e.offset, i)
	if e.offset < c.next {
		c.keptByReset++
	} else {
		c.ahead++
	}
	c.requeued++
	t.subs.Mut(slot).requeued++
	if e.hasNote {
		t.notes.put(e, j.note)
	}
	if j.entry.state == leased || j.entry.ready {
		t.makeReady(i)
	} else {
		t.wheel.Schedule(i, e.atMs)
		t.countSuspended(i, 1)
	}
	if j.key != 0 {
		t.joinKey(i, j.key)
	}
}

// StepAdded applies the part of a STEP record that concerns the lease with a token. The counts of the job's failures,
// expiries and session losses start again from zero. If a crash has lost the grant, the job gets an entry instead.
func (t *Table) StepAdded(job codec.JobPlace, token uint64) {
	_, i := t.messageOf(job.Sub, &codec.HeldMessage{Queue: job.Queue, Offset: job.Offset, Token: token})
	if i == 0 && t.Epochs.lostToken(token) {
		i = t.entryOfLost(job, token)
	}
	if i == 0 || t.entries.At(i).state == finished {
		t.violate("step of offset %d with token %d, which is finished or has another token", job.Offset, token)
		return
	}
	// The trees of suspects depend on the losses of a message that is not leased.
	if e := t.entries.At(i); e.state == leased && e.failures|e.expiries|e.losses != 0 {
		e = t.entries.Mut(i)
		e.failures, e.expiries, e.losses = 0, 0, 0
	}
}

// RestoreFailures raises the count of failures of a job that is leased with a token, which undoes StepAdded.
func (t *Table) RestoreFailures(job codec.JobPlace, token uint64, failures uint8) {
	_, i := t.messageOf(job.Sub, &codec.HeldMessage{Queue: job.Queue, Offset: job.Offset, Token: token})
	if i != 0 && t.entries.At(i).state == leased {
		e := t.entries.Mut(i)
		e.failures = max(e.failures, failures)
	}
}

// OrderedKey returns the hash of the key that an unfinished message blocks in an ordered group, or 0.
func (t *Table) OrderedKey(slot uint32, queue uint16, offset uint64) uint64 {
	i, e := t.lookup(slot, queue, offset)
	if e == nil || !t.Keys.IsOrdered(t.subs.At(slot).group) {
		return 0
	}
	if h, ok := t.keyHoldFor(i); ok && h.Key != keytable.NoKey {
		return h.Key
	}
	return 0
}

// auditSuspended recomputes the counters of suspended jobs.
func (t *Table) auditSuspended() error {
	all := 0
	for _, slot := range t.Subs.All() {
		inSub := uint64(0)
		for _, ci := range t.queues[slot] {
			c, n := t.cursors.At(ci), uint32(0)
			t.index.Walk(&c.entries, func(_ uint64, i uint32) bool {
				if t.entries.At(i).suspended() {
					n++
				}
				return true
			})
			if inSub += uint64(n); n != c.suspended {
				return fmt.Errorf("queue %d has %d suspended jobs, but counts %d", c.queue, n, c.suspended)
			}
		}
		if all += int(inSub); inSub != t.subs.At(slot).suspended {
			return fmt.Errorf("subscription %d has %d suspended jobs, but counts %d", t.subs.At(slot).id, inSub, t.subs.At(slot).suspended)
		}
	}
	if all != t.suspended {
		return fmt.Errorf("there are %d suspended jobs, but the table counts %d", all, t.suspended)
	}
	return nil
}
