package protocol

import "cmp"

// ResetTo selects the target of a reset, and with it the meaning of ResetGroupRequest.At.
type ResetTo uint8

const (
	ResetToEarliest ResetTo = iota // the oldest stored message
	ResetToLatest                  // the end of the queue
	ResetToTime                    // the first message stored at or after At, in ms since 1970
	ResetToOffset                  // the message at offset At
)

// ResetGroupRequest moves a group's cursors in queues of one topic. The leases, back-offs and counters of those queues'
// messages are discarded. Dead letters are kept unless DropDead is set, and suspended jobs unless To is ResetToLatest.
//
//wire:layout "RESET_GROUP request" snake_case Group:name Topic:name Queues:max=MaxQueuesPerTopic,as=Queue To At
//wire:layout DropDead DryRun
type ResetGroupRequest struct {
	Group    string
	Topic    string
	Queues   []uint16 // in ascending order; empty for all queues
	To       ResetTo
	At       uint64
	DropDead bool
	DryRun   bool // report the effect without changing anything
}

// ResetQueue describes the effect of a reset on one queue. The counts include messages that a tag filter excludes.
//
//wire:layout Queue Before Next Again Passed Leased Dead
type ResetQueue struct {
	Queue  uint16
	Before uint64 // the cursor's next offset before the reset
	Next   uint64 // the cursor's next offset after the reset
	Again  uint64 // finished, skipped or leased messages that the group will read again
	Passed uint64 // unfinished messages that the reset skips
	Leased uint64 // leases that the reset invalidates
	Dead   uint64 // dead letters that the reset removes
}

// ResetGroupAnswer has a row for each requested queue.
//
//wire:layout "RESET_GROUP answer" Rows Suspended:placeholder DeletedBeforeMs:optional
type ResetGroupAnswer struct {
	Rows []ResetQueue
	// Suspended has an entry for each row if any count is not zero; only with FeatureStepRecovery.
	Suspended []ResetSuspended
	// DeletedBeforeMs is as in StartOutcome, for a reset to a time; only from version 3.
	DeletedBeforeMs uint64
}

// ResetSuspended counts the open jobs that are or have been suspended.
//
//wire:layout Kept Ended
type ResetSuspended struct {
	Kept  uint64
	Ended uint64 // part of ResetQueue.Passed
}

// Validate checks the names and the target, and that Queues is ascending without duplicates.
func (m *ResetGroupRequest) Validate() error {
	for i, q := range m.Queues {
		if i > 0 && q <= m.Queues[i-1] {
			return invalid(uint64(q), "queue %d follows queue %d, but the queues must be in ascending order", q, m.Queues[i-1])
		}
	}
	switch {
	case m.To > ResetToOffset:
		return invalid(uint64(ResetToOffset), "unknown reset target %d: must be 0 to %d", m.To, ResetToOffset)
	case m.To < ResetToTime && m.At != 0:
		return invalid(0, "a reset to the earliest or latest message cannot also name the time or offset %d", m.At)
	case m.To == ResetToTime && (m.At == 0 || m.At > MaxMomentMs):
		return invalid(MaxMomentMs, "%d is not a valid time in ms since 1970", m.At)
	}
	return cmp.Or(CheckExistingName("group", m.Group), CheckExistingName("topic", m.Topic))
}
