package node

import (
	"cmp"
	"io/fs"
	"log/slog"
	"math"
	"runtime/debug"

	"github.com/leasemq/leasemq/broker/internal/stats"
	"github.com/leasemq/leasemq/internal/state/outcomes"
	"github.com/leasemq/leasemq/lease"
)

// A job takes no memory before its first delivery, so an outage would move a whole backlog from the disk into memory.
// This file decides when a subscription has so many retrying jobs that it gets no first deliveries. A key with a rate
// takes memory for a period after each start, so the same rule decides when a group gets no new keys.
//
// The memory is estimated from the counts of the state. A measurement of the heap would never end a hold, because slabs
// keep their pages for reuse. The estimate is also the same after a restart and on every node.

const (
	// retryingJobBytes is the memory of a job's entry, its timer and its note about failed attempts.
	retryingJobBytes = 150
	// copyBytes is the memory of a message that retention has copied.
	copyBytes = 200
	// minRetryingToHold is how many retrying jobs a subscription may always have, so that a few failures never stop it.
	minRetryingToHold = 1000
	// idleKeyBytes is the memory of a key that has no jobs and waits for its rate, including its row while a snapshot is
	// written. keyQueueBytes is that of a key with jobs in one queue.
	idleKeyBytes, keyQueueBytes = 96, 144
	// ownPerFree is how many bytes a subscription's retrying jobs may take for each byte that they leave to others.
	ownPerFree = 4
	// 1/minShare of the budget is what one subscription's retrying jobs, or one group's keys, may always take.
	minShare = 16
	// bufferBytes is about what a busy broker needs without any state. Most of it is the log's buffer.
	bufferBytes = 96 << 20
	// minMemoryBytes is the memory that a broker needs for its buffers while it takes in or delivers a large backlog.
	minMemoryBytes = 256 << 20
	// uniqueKeyBytes is the memory of a unique key.
	uniqueKeyBytes = 96
	// The cache for scattered records takes up to 1/readCacheShare of the memory, and at most maxReadCacheBytes.
	readCacheShare, maxReadCacheBytes = 16, 64 << 20
)

// processMemoryBytes returns the smallest of GOMEMLIMIT and the memory of the container and the machine, or 0 if none is
// known. It ignores memory.high, because a process can exceed that, and the budget withholds jobs.
func processMemoryBytes(root fs.FS) int64 {
	memory := int64(stats.ReadMemory(root).MaxBytes)
	if limit := debug.SetMemoryLimit(-1); limit != math.MaxInt64 && (memory == 0 || limit < memory) {
		return limit
	}
	return memory
}

// ReadCacheBytes returns how much of the log the broker may keep for the pops of other queues.
func ReadCacheBytes() int {
	return readCacheBytes(int64(stats.MemoryBytes()), debug.SetMemoryLimit(-1))
}

// readCacheBytes takes the memory of the container or machine, which is 0 if it is unknown, and GOMEMLIMIT.
func readCacheBytes(memoryBytes, goLimitBytes int64) int {
	return int(min(min(cmp.Or(memoryBytes, goLimitBytes), goLimitBytes)/readCacheShare, maxReadCacheBytes))
}

// warnOfLittleMemory logs a warning if the container or the machine has less than minMemoryBytes. Such a broker still starts,
// because it can serve a light load. memoryBytes is 0 if it is unknown.
func warnOfLittleMemory(logger *slog.Logger, memoryBytes uint64) {
	if memoryBytes > 0 && memoryBytes < minMemoryBytes {
		logger.Warn("the broker has too little memory, and may be killed under a heavy load: raise its memory limit",
			"memory_mib", memoryBytes>>20, "minimum_mib", minMemoryBytes>>20)
	}
}

// stateBudgetBytes returns how much of a process's memory the state should take. Half is left for garbage, and for the
// pages that are copied during a snapshot.
func stateBudgetBytes(memoryBytes int64) int64 {
	return max((memoryBytes-bufferBytes)/2, memoryBytes/8)
}

// MaxCopies returns how many copied messages fit into the memory of the state.
func (nd *Node) MaxCopies() int {
	if nd.stateBudgetBytes == 0 {
		return math.MaxInt
	}
	return int(nd.stateBudgetBytes / copyBytes)
}

// maxKeptKeys returns how many expired unique keys fit into an eighth of the state's budget.
func maxKeptKeys(budgetBytes int64) int { return int(min(budgetBytes/8/uniqueKeyBytes, math.MaxInt32)) }

// stateBytes estimates the memory of the parts of the state that grow with the load.
func (rd *Reader) stateBytes() (sum int64) {
	st, leases := rd.State, rd.State.Leases
	keptKeys, _ := st.Stored.KeptKeys()
	for _, part := range [...]struct{ count, bytes int }{
		{leases.Tracked() + leases.Suspended() + leases.Dead(), 93},
		{leases.Notes(), 65},
		{leases.Endings.Len(), 2 * outcomes.TombstoneBytes}, // with its past attempts
		{leases.Results.Len(), 56},
		{leases.Keys.Parked(), 9},
		{leases.Aside.Len(), 100}, // only the leader has these, and they shrink when it restarts
		{leases.Keys.KeyQueues(), keyQueueBytes},
		{leases.Keys.IdleKeys(), idleKeyBytes},
		{leases.Keys.WindowBytes() + leases.Keys.Bookings.Bytes(), 1},
		{st.Topics.Copies(), copyBytes},
		{st.Steps.Len() + st.Steps.NumJobs(), 75},
		{st.Stored.Keys() + keptKeys, uniqueKeyBytes},
		{st.Stored.Producers(), 61},
		{st.Stored.Sequences(), 25},
	} {
		sum += int64(part.count) * int64(part.bytes)
	}
	return sum
}

// FinishedStepsBudgetBytes returns how much memory the steps of finished jobs may take. They are only for people to read,
// so they get a part of what the rest of the state leaves free. On a nearly full disk they get none, because each finished
// job would enlarge the snapshots.
func (rd *Reader) FinishedStepsBudgetBytes() int64 {
	if rd.node.AnyDiskIsShort() {
		return 0
	}
	if rd.node.stateBudgetBytes == 0 {
		return math.MaxInt64
	}
	return (rd.node.stateBudgetBytes - rd.stateBytes()) / 4
}

// HoldsForMemory reports whether a subscription gets no first deliveries, because its retrying jobs have used up their
// share of the memory. Leases do not count against that share, so a subscription whose jobs succeed is never held.
func (rd *Reader) HoldsForMemory(sub *lease.Sub) bool {
	return sub.Waiting >= minRetryingToHold && rd.lacksMemoryFor(sub)
}

func (rd *Reader) lacksMemoryFor(sub *lease.Sub) bool {
	nd, leases := rd.node, rd.State.Leases
	if nd.stateBudgetBytes == 0 || nd.hasExplicitUnsettled {
		return false
	}
	if rd.StepsAreCrowded() || nd.DiskHoldsNewParents() { // the postponed jobs wait for children, which need a first delivery
		return false
	}
	all := int64(leases.Unsettled()-leases.Leased()) * retryingJobBytes
	return exceedsShare(int64(sub.Waiting)*retryingJobBytes, all, rd.stateBytes(), nd.stateBudgetBytes)
}

// HoldsNewKeys reports whether a group gets no jobs of new keys that have a rate or a budget, because the keys that
// already wait have used up their share of the memory.
func (rd *Reader) HoldsNewKeys(group uint32) bool {
	budget, leases := rd.node.stateBudgetBytes, rd.State.Leases
	// The windows of bursts are not counted by group, so each idle key is taken to have an equal part of them.
	perIdleKey := idleKeyBytes + int64(leases.Keys.WindowBytes()/max(leases.Keys.IdleKeys(), 1))
	bytesOf := func(idle, keyQueues int) int64 { return int64(idle)*perIdleKey + int64(keyQueues)*keyQueueBytes }
	all := bytesOf(leases.Keys.IdleKeys(), leases.Keys.KeyQueues()) + int64(leases.Keys.Bookings.Bytes())
	if budget == 0 || all < budget/minShare || !leases.Keys.HasKeyRates(group) && !leases.Keys.HasBudgets(group) {
		return false
	}
	state := rd.stateBytes()
	return exceedsShare(all, all, state, budget) && // this avoids reading the group's cursors
		exceedsShare(bytesOf(leases.Keys.WaitingKeys(group))+int64(leases.Keys.Bookings.BytesOf(group)), all, state, budget)
}

// exceedsShare compares the bytes of one subscription's retrying jobs, of all retrying jobs and of the whole state with the
// budget. Retrying jobs may always take a quarter of it, because holding them back does not shrink the rest of the state.
// Each subscription may always take a sixteenth, so that one failing group does not stop the others. The keys of a group
// have the same share.
func exceedsShare(own, all, state, budget int64) bool {
	free := max(budget-state, budget/4-all)
	return own >= budget/minShare && own/ownPerFree >= free
}
