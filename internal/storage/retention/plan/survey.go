package plan

import "github.com/leasemq/leasemq/internal/storage/budget"

// Conditions are the facts about the log, the policy and the disk that cost nothing to learn.
type Conditions struct {
	SegmentBytes   int64
	LogBytes       int64 // the size of all segment files
	DeletableBytes int64 // the size of the segments before the active one

	// Expiry is why the policy wants the oldest segment deleted, or None.
	Expiry Reason
	// HardLimitBytes is the size above which the policy deletes even unfinished jobs, or 0.
	HardLimitBytes int64
	// Covered says that two snapshots cover the oldest segment.
	Covered bool

	// NeedsRoom says that a disk is short of its headroom, and that the policy allows early deletion. See CanFreeEnough.
	NeedsRoom bool
	// RefusesSends says that a disk is nearly full, and LackBytes is how much log must be deleted for it to accept sends.
	RefusesSends bool
	LackBytes    int64
	// LogIsFull says that the next segment cannot be allocated.
	LogIsFull bool
	// Terms are the decisions of the disk's budget.
	Terms budget.Terms

	// Examine asks whether the segment is sparse. It is false if nothing has changed since the last answer.
	Examine bool
	// Purged says that a topic was purged or deleted after the segment was begun. Thinned says that a purge, a
	// deletion or the limits of a topic may have removed messages from it.
	Purged, Thinned bool

	// Copies is the number of messages that have been copied forward. Each takes memory, which has room for MaxCopies.
	Copies, MaxCopies int64
}

// Survey measures the log. Most measurements read the index, so a decision asks only for those that it needs. A Survey
// must give the same answer if it is asked twice.
type Survey interface {
	// InSegment measures what has to be copied to keep some parts of the oldest segment.
	InSegment(Parts) Amount
	// InLog estimates the same for the whole log. Unless the parts include Visible, it omits Late and all histories.
	InLog(Parts) Amount
	// Backlogs lists what the log keeps for users. Its front is the oldest frontBytes of the log.
	Backlogs(frontBytes int64) []Backlog
	// HasMessages reports whether the segment has a message that is in its queue, or is not due yet.
	HasMessages() bool
	// RoomBytes returns how much the log can take in copies.
	RoomBytes() int64
	// StandbyLacks reports whether a standby has yet to copy the segment, and the disk has room to wait for it.
	StandbyLacks() bool
	// ConnectedStandbyLacks reports whether a connected standby has yet to copy the segment.
	ConnectedStandbyLacks() bool
}

// Amount is the cost of keeping something.
type Amount struct {
	// CopyBytes is the size of the copies, which may differ from the space that the originals take in the log.
	CopyBytes int64
	// NewCopies is the number of messages that are copied for the first time.
	NewCopies int64
}

// Plus returns the sum of two amounts.
func (a Amount) Plus(b Amount) Amount {
	return Amount{CopyBytes: a.CopyBytes + b.CopyBytes, NewCopies: a.NewCopies + b.NewCopies}
}

// stateBytes returns the space that the new copies take in the snapshots.
func (a Amount) stateBytes() int64 { return a.NewCopies * budget.CopyStateBytes }

// weightBytes is CopyBytes, but at least half of stateBytes. Only the members of blocks are small enough for that to
// matter.
func (a Amount) weightBytes() int64 { return max(a.CopyBytes, a.stateBytes()/2) }

// Parts is a set of the kinds of data that can outlive their segment.
type Parts uint16

// The parts of a segment. A message that fits several of the first six belongs to one of them only.
const (
	// Unfinished are the messages that a group has received and not finished, including dead letters.
	Unfinished Parts = 1 << iota
	// Unread are the messages that an ordinary group has yet to receive.
	Unread
	// Assigned are the messages that an assigned or provisional group has yet to receive.
	Assigned
	// Ungrouped are the messages that wait for the first group of their topic.
	Ungrouped
	// DeadCopies are the messages of dead-letter topics that have no group.
	DeadCopies
	// Late are delayed messages that became ready after the segment was complete, and that are needed or too young to
	// be deleted.
	Late
	// Visible are all messages that are in their queues, finished or not, and those that groups need outside them. It
	// takes the place of the first five parts.
	Visible
	// FirstUnfinished is as much of Unfinished and Late as fits into SmallBytes. A Survey ignores it.
	FirstUnfinished
	// Delayed are the messages that are not due yet.
	Delayed
	// Steps are the saved steps of unfinished jobs.
	Steps
	// Histories are the attempts and checkpoints of unfinished jobs. LastAttempts takes their place, with only one
	// attempt for each job.
	Histories
	LastAttempts
	// Results are the results whose time has not ended.
	Results
	// PastHistories are the attempts of finished jobs.
	PastHistories
)

const (
	// InPlace are the unread messages that stay in their queues, and AllUnread are all unread messages.
	InPlace   = Assigned | Ungrouped | DeadCopies
	AllUnread = Unread | InPlace
	// Jobs is all that belongs to unfinished jobs. Only the hard limit deletes any of it.
	Jobs = Unfinished | Unread | Assigned | Ungrouped | Late | Delayed | Steps | Histories
)

// Has reports whether p includes any of the other parts.
func (p Parts) Has(other Parts) bool { return p&other != 0 }
