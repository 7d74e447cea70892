package lease

import (
	"fmt"

	"github.com/leasemq/leasemq/codec"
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

func (t *Table) hasWaited(e *entry) bool {
	if t.HasWaited == nil || e.state == finished {
		return false
	}
	c := t.cursors.At(e.cursor)
	return t.HasWaited(codec.JobPlace{Sub: t.subs.At(c.sub).id, Queue: c.queue, Offset: e.offset})
}

// OutlastsHold reports whether a message must be kept even after its group has stopped holding data. That is so for a
// dead letter, and for an unfinished job that has waited for one of its steps.
func (t *Table) OutlastsHold(slot uint32, queue uint16, offset uint64) bool {
	e := t.find(slot, queue, offset)
	return e != nil && (e.state == dead || t.hasWaited(e))
}

// StepAdded applies the part of a STEP record that concerns the lease with a token. The counts of the job's failures,
// expiries and session losses start again from zero. If a crash has lost the grant, the job gets an entry instead.
func (t *Table) StepAdded(job codec.JobPlace, token uint64) {
	_, i := t.messageOf(job.Sub, &codec.HeldMessage{Queue: job.Queue, Offset: job.Offset, Token: token})
	if i == 0 && t.lostToken(token) {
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

// OrderedKey returns the hash of the key that an unfinished message blocks in an ordered group, or 0.
func (t *Table) OrderedKey(slot uint32, queue uint16, offset uint64) uint64 {
	i, e := t.lookup(slot, queue, offset)
	if g := t.keyedGroups[t.subs.At(slot).group]; e == nil || g == nil || !g.Ordered {
		return 0
	}
	if h, ok := t.keyHoldFor(i); ok && h.Key != NoKey {
		return h.Key
	}
	return 0
}

// auditSuspended recomputes the counters of suspended jobs.
func (t *Table) auditSuspended() error {
	all := 0
	for _, slot := range t.Subs() {
		inSub := uint64(0)
		for _, ci := range t.queues[slot] {
			c, n := t.cursors.At(ci), uint32(0)
			t.index.walk(&c.entries, func(_ uint64, i uint32) bool {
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
