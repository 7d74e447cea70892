package lease

import (
	"github.com/leasemq/leasemq/internal/state/keytable"
	"github.com/leasemq/leasemq/protocol"
)

// BlockingJob is a job that keeps other jobs of its key from starting.
type BlockingJob struct {
	keytable.KeyJob
	Hash    uint64 // of the key
	Cause   protocol.BlockCause
	SinceMs int64 // when it entered its state, on the lease clock
}

// EachBlockingJob calls visit for the jobs of a group that block their keys. It examines at most limit jobs of any group,
// beginning at the index from, which is 1 for the first page. It returns the index of the next page, or 0 after the last.
func (t *Table) EachBlockingJob(group, from uint32, limit int, visit func(BlockingJob)) (next uint32) {
	isOrdered, holdsDead := t.Keys.IsOrdered(group), t.Keys.HoldsDead(group)
	return t.Keys.EachJobOfFullKey(group, from, limit, func(job keytable.KeyJob, hash uint64) {
		slot, _ := t.Subs.SlotOf(job.Sub)
		e := t.find(slot, job.Queue, job.Offset)
		yields := t.Keys.IsYielding(t.cursors.At(e.cursor).keys, e.offset)
		if cause, blocks := e.blockCause(isOrdered, holdsDead); blocks && !yields {
			visit(BlockingJob{job, hash, cause, e.sinceMs})
		}
	})
}

// blockCause returns how e takes room from its key, under the rules of its group.
func (e *entry) blockCause(isOrdered, holdsDead bool) (cause protocol.BlockCause, blocks bool) {
	switch {
	case e.state == leased:
		return protocol.BlockedByLeased, true
	case e.state == dead:
		return protocol.BlockedByDead, holdsDead
	case e.suspended():
		return protocol.BlockedBySuspended, isOrdered && !e.ready
	}
	return protocol.BlockedByRetrying, isOrdered && e.state == requeued && !e.ready
}
