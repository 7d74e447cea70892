package node

import (
	"fmt"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/budget"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/protocol"
)

// This file asks the budget which deliveries get the last room of a full disk.

const (
	// popAndAckBytes is about what a pop of one job and its ack append on a single broker.
	popAndAckBytes = 250
	// backlogLifetimeMs is how long a count of the backlog is reused.
	backlogLifetimeMs = 1000
)

// backlogCount is a recent result of Node.backlog. The journal lock guards it.
type backlogCount struct{ jobs, expiresMs int64 }

// CheckRoomForPop returns the refusal of a pop that would use the room of larger ones, or nil. logBytes returns the
// space that its jobs take in the log. It needs the lock.
func (nd *Node) CheckRoomForPop(grant journal.Need, jobs int, logBytes func() int) error {
	if _, full := nd.Journal.DiskRoom(); !full {
		return nil
	}
	pop := budget.Pop{
		Jobs: int64(jobs), JobBytes: int64(logBytes()), LogBytes: popAndAckBytes, MaxBytes: int64(grant.Bytes), Backlog: nd.backlog(),
	}
	if nd.Options.Quorum != nil {
		pop.LogBytes += 2 * codec.EntryBytes
	}
	d := nd.Disk()
	lack := d.LackForPop(pop)
	if lack == 0 {
		return nil
	}
	advice := fmt.Sprintf("Pop %d or more jobs at once, for example with more workers in one consumer or a larger prefetch",
		budget.LargePopJobs)
	if !nd.Policy.Load().DeletesEarly() {
		advice += ", and set the broker's --retention-size so that finished messages are deleted"
	}
	return &protocol.RequestError{Status: protocol.StoreFull, Detail: uint64(lack),
		Message: "no disk space for pops of so few jobs: the rest is kept for larger pops, which can drain the backlog. " + advice}
}

// DiskHoldsNewParents reports whether jobs that have no steps yet must wait for those that have begun. It needs the lock.
func (nd *Node) DiskHoldsNewParents() bool {
	if !nd.AnyDiskIsShort() {
		return false
	}
	d := nd.Disk()
	return d.HoldsNewParents(int64(min(nd.State.Leases.Suspended(), nd.State.Steps.PendingChildren())))
}

// backlog returns about how many deliveries all groups still need. It needs the lock.
func (nd *Node) backlog() int64 {
	c, st := &nd.disk.backlog, nd.State
	if nowMs := nd.NowMs(); nowMs >= c.expiresMs {
		*c = backlogCount{jobs: int64(st.Leases.Unsettled()), expiresMs: nowMs + backlogLifetimeMs}
		for _, slot := range st.Leases.Subs.All() {
			for q, queueSlot := range st.Topics.QueuesOf(st.Topics.SlotOf(st.Leases.At(slot).Topic)) {
				next, end := st.Leases.Position(slot, uint16(q)).Next, st.Topics.Queue(queueSlot).Next
				c.jobs += int64(end - min(next, end))
			}
		}
	}
	return c.jobs
}
