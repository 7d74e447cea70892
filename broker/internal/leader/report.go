package leader

import (
	"github.com/leasemq/leasemq/internal/state/assign"
	"github.com/leasemq/leasemq/internal/storage/retention"
	"github.com/leasemq/leasemq/protocol"
)

// The methods of this file implement query.Leader.

// Progress returns the holder's last report on a leased message, and its age; an age of 0 means that there is none.
func (ld *Leader) Progress(
	session, token uint64, queue uint16, offset uint64, nowMs int64,
) (text string, agoMs uint64) {
	x, ok := ld.sessions.progress.Peek(heldMessage{session, token, queue, offset})
	if !ok {
		return "", 0
	}
	return x.text, uint64(max(nowMs-x.atMs, 1))
}

// SessionWork returns how many messages a session has acked, and since when it is stalled, if it is.
func (ld *Leader) SessionWork(slot uint32) (acked uint64, sinceMs int64, stalled bool) {
	sinceMs, stalled = ld.stalls.StalledSince(slot)
	return ld.sessions.bySlot[slot].acked, sinceMs, stalled
}

// MoveLeftMs returns how long the owner of an assigned queue may keep it, or 0 if the queue is not moving.
func (ld *Leader) MoveLeftMs(n assign.Name, queue uint16) uint32 {
	return ld.shares.MoveLeftMs(n, queue)
}

// RulesOfWorkers returns the values that the running workers of a group would give the operator's rules.
func (ld *Leader) RulesOfWorkers(group uint32) []protocol.RuleValue {
	return ld.declarations.RulesOfWorkers(group)
}

// Kept reports which group prevents the deletion of old segments, or returns nil.
func (ld *Leader) Kept() *retention.KeptLog { return ld.Retention.Kept() }

// AddStats adds the metrics of waiting pops and of retention.
func (ld *Leader) AddStats(add func(name string, value uint64)) {
	removed, copied := ld.Retention.Counts()
	add("log_segments_removed", removed)
	add("messages_copied_forward", copied)
	add("messages_kept_unread", ld.Retention.KeptUnread())
	add("messages_deleted_unread", ld.Retention.DeletedUnread())
	add("pops_parked", uint64(ld.waiting.Len()))
	ld.waits.AddStats(add)
	ld.schedules.AddStats(add)
	ld.standbys.AddStats(add)
	add("drain_left_ms", uint64(ld.DrainLeft().Milliseconds()))
}
