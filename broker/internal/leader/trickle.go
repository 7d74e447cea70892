package leader

import (
	"log/slog"

	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/budget"
	"github.com/leasemq/leasemq/protocol"
)

// This file slows down the attempts that free no space on a nearly full disk. The rules are in package budget.

const trickleReason = "the disk is nearly full and the group's attempts keep failing, " +
	"so it gets one job every few seconds until one succeeds"

// jobsForDisk returns how many jobs the disk allows a pop of the subscription in a slot, up to most.
func (pl *planner) jobsForDisk(slot uint32, most int, nowMs int64) int {
	x := &pl.bySub[slot]
	if !pl.AnyDiskIsShort() {
		x.waste = budget.Waste{}
		return most
	}
	table := pl.State.Leases
	sub, disk := table.At(slot), pl.Disk()
	attempts := budget.Attempts{Leased: int64(sub.Leased), Succeeded: x.advanced, FirstRetried: x.firstRetried}
	for q := range table.Queues(slot) {
		attempts.Succeeded += int64(table.Position(slot, uint16(q)).Settled)
	}
	return int(min(x.waste.Allowed(&disk, attempts, nowMs), int64(most)))
}

// noteChange counts the changes that are progress although they finish no job. The first postponement of a job is
// progress, because children may be queued behind the parents that have to wait.
func (pl *planner) noteChange(subID uint32, x *codec.ChangeEntry) {
	if x.Kind != codec.ChangeSuspended && x.Kind != codec.ChangePostponed {
		return
	}
	slot, ok := pl.State.Leases.Subs.SlotOf(subID)
	if ok && (x.Kind == codec.ChangeSuspended || pl.State.Leases.Look(slot, x.Queue, x.Offset).Attempts == 1) {
		pl.bySub[slot].advanced++
	}
}

// noteRetry counts an attempt that the next record ends with a retry, if it is the first one of its job.
func (pl *planner) noteRetry(m *codec.Attempted) {
	slot, ok := pl.State.Leases.Subs.SlotOf(m.Sub)
	if ok && pl.State.Leases.Look(slot, m.Queue, m.Offset).Attempts == 1 {
		pl.bySub[slot].firstRetried++
	}
}

// postponementMs returns the delay of a job that its worker postpones by delayMs. It is longer, up to maxMs, while the disk
// makes new parents wait.
func (pl *planner) postponementMs(subID uint32, nowMs, delayMs, maxMs int64) int64 {
	if slot, ok := pl.State.Leases.Subs.SlotOf(subID); ok && pl.DiskHoldsNewParents() {
		return pl.bySub[slot].postponed.Join(nowMs, delayMs, maxMs)
	}
	return delayMs
}

// checkDiskForPlan returns the refusal of a pop whose jobs the disk does not allow, or nil. allowed is the result of
// jobsForDisk for most jobs.
func (pl *planner) checkDiskForPlan(w *Pop, allowed, most int) error {
	switch jobs := len(pl.picker.Rows); {
	case jobs > allowed:
		why := request.Refusal(protocol.StoreFull, 0, trickleReason)
		pl.Stats.PopsHeldForDisk.Add(1)
		pl.WarnLimit("disk", why, slog.String("group", pl.State.Sessions.GroupName(w.group)))
		return why
	case allowed < most: // the consumer has not chosen so small a pop
		return nil
	default:
		return pl.CheckRoomForPop(grantNeed, jobs, pl.logBytesOfPlan)
	}
}

// logBytesOfPlan returns the space that the planned jobs take in the log.
func (pl *planner) logBytesOfPlan() (bytes int) {
	for i := range pl.picker.Rows {
		row := &pl.picker.Rows[i]
		bytes += state.LogBytes(consumequeue.Entry{Size: row.Size, Flags: row.Flags})
	}
	return bytes
}

// isShortOfDisk reports whether the subscription in a slot gets only a trickle of jobs, or none, for lack of disk space.
func (pl *planner) isShortOfDisk(slot uint32) bool {
	return pl.AnyDiskIsShort() && (pl.bySub[slot].waste.IsTrickle() || pl.Tx.Admit(grantNeed) != nil)
}
