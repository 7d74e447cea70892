package leader

import (
	"github.com/leasemq/leasemq/broker/internal/leader/pick"
	"github.com/leasemq/leasemq/broker/internal/leader/waitlist"
	"github.com/leasemq/leasemq/consumequeue"
)

// A fair group sorts its backlog by key before it chooses (pick/shares.go). This file bounds the time and the memory that
// the sorting may take.

const (
	// maxSortMs is how long a pop waits for the sorting before it chooses among the keys that are known.
	maxSortMs = 100
	// sortAheadBlocks is how many blocks of the queue index the sorting requests at once.
	sortAheadBlocks = maxGrantKeys / consumequeue.BlockEntries
	// keyQueueWeight is the memory of a key queue and its key, in units of one blocked message.
	keyQueueWeight = 16
)

// sortProgress says whether a subscription has more to sort.
type sortProgress struct {
	unfinished bool  // the latest sort has left messages for the next one
	sinceMs    int64 // lease clock at which it became unfinished
}

// sortBacklog appends a record that puts ready messages into their key queues. If the pop may not choose yet, it must be
// retried, and outcome says when.
func (pl *planner) sortBacklog(w *Pop, nowMs int64) (outcome waitlist.Outcome, mayChoose bool) {
	p, progress := pl.begin(w.sub, 0, 0, nowMs), &pl.bySub[w.sub].sorting
	p.BlockedFree = pl.roomForSorting(w.group)
	if p.Sort(); p.Holds&pick.Loading != 0 {
		queueSlot := pl.topic.queueSlots[p.FirstUnloaded.Queue]
		pl.loadAhead(queueSlot, p.FirstUnloaded.Offset, pl.VisibleEnd(queueSlot))
	}
	pl.carryOut(w, p)
	if !progress.unfinished {
		progress.sinceMs = nowMs
	}
	progress.unfinished = p.Holds&(pick.Loading|pick.RecordFull) != 0
	switch {
	case !progress.unfinished || nowMs >= max(progress.sinceMs, w.dueMs-w.awaitMs)+maxSortMs:
		return outcome, true
	case p.Holds&pick.RecordFull != 0:
		return waitlist.Searching, false
	}
	return pl.awaitIndex(w.sub), false
}

// roomForSorting returns how many more messages a group may put into key queues. The group may use half of what other groups
// have left of the limit on blocked messages, so that it cannot stall them.
func (pl *planner) roomForSorting(group uint32) int {
	table := pl.State.Leases
	all := table.Keys.Parked() + keyQueueWeight*table.Keys.KeyQueues()
	if pl.Limits.Parked/2-all >= maxGrantKeys { // there is room even if all of them are the group's
		return maxGrantKeys
	}
	own := 0
	for _, slot := range table.Subs.OfGroup(group) {
		for q := range table.Queues(slot) {
			pos := table.Position(slot, uint16(q))
			own += int(pos.Parked) + keyQueueWeight*int(pos.OpenKeys+pos.HeldKeys)
		}
	}
	return (pl.Limits.Parked - all - own) / 2
}

// loadAhead requests the blocks of a queue's index that follow the one with offset, up to the offset end.
func (pl *planner) loadAhead(queueSlot uint32, offset, end uint64) {
	for i := uint64(1); i < sortAheadBlocks && offset+i*consumequeue.BlockEntries < end; i++ {
		pl.IndexEntry(queueSlot, offset+i*consumequeue.BlockEntries)
	}
}
