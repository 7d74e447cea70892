package leader

import (
	"cmp"
	"math/bits"

	"github.com/leasemq/leasemq/broker/internal/leader/pick"
	"github.com/leasemq/leasemq/internal/system/background"
)

// The methods in this file let the tests of package broker drive and observe a leader with Options.Manual.

// Inspection describes the leader's memory.
type Inspection struct {
	Holds         uint64 // how often the journal lock was held
	WorkLeft      bool   // Advance has something to do
	Waiting       int    // pops
	InLine        int    // subscriptions with a waiting pop that each new message retries
	Timed         bool   // a waiting pop has a timer
	ActiveQueues  int    // queues that may have a message for a subscription
	HeldBackConns int
	Searches      int // running searches for the start of a subscription
	PausedGroups  int
	KeyedHolds    pick.Hold // the reasons for which pops of groups with key rules have left messages
	Claims        uint32    // claims of assigned queues in this epoch
}

// Inspect takes the lock and describes the leader's memory.
func (ld *Leader) Inspect() Inspection {
	ld.Lock()
	defer ld.Unlock()
	x := Inspection{
		Holds: ld.holds, Waiting: ld.waiting.Len(),
		WorkLeft: ld.workLeft.Load(), HeldBackConns: ld.waiting.FullConns(),
		Searches: len(ld.pops.starting), PausedGroups: len(ld.subs.paused), Claims: ld.shares.Claims(),
		KeyedHolds: ld.planner.keyedHolds,
	}
	_, x.Timed = ld.waiting.NextTimer()
	for i := range ld.subs.bySlot {
		if ld.waiting.HasLine(uint32(i)) {
			x.InLine++
		}
		for _, queues := range ld.subs.bySlot[i].active {
			x.ActiveQueues += bits.OnesCount64(queues)
		}
	}
	return x
}

// CopyDeadLetters copies dead letters to their groups' %DLQ% topics while there is room. It takes the lock.
func (ld *Leader) CopyDeadLetters() {
	for ld.copier.CopySome(background.ByHand()) {
	}
}

// EndLateRetries ends the retrying messages that block their keys and cannot start in time. It takes the lock.
func (ld *Leader) EndLateRetries() { ld.late.Pass(background.ByHand()) }

// Evict frees the memory of log chunks that were read. The first call only starts the tracking. It takes the lock.
func (ld *Leader) Evict() { ld.evictor.Evict() }

// KeepIndexInMemory stops ticks from writing and unloading blocks of the queue index.
func (ld *Leader) KeepIndexInMemory() { ld.ticker.stopIndexTicks() }

// LimitGrantRecords lowers the size of grant records, so that a few messages fill one. The zero value restores the size.
// It takes the lock.
func (ld *Leader) LimitGrantRecords(size pick.RecordSize) {
	ld.Lock()
	defer ld.Unlock()
	ld.planner.setRecordSize(cmp.Or(size, maxGrantSize))
}
