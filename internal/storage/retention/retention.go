// Package retention deletes old segments of the log without losing messages that a group still needs. It also enforces
// the age and size limits of topics (topics.go).
//
// Segments are deleted oldest first. A review of the oldest one has three steps (review.go):
//
//  1. A survey measures what the segment and the log contain (conditions.go, survey.go, totals.go, backlogs.go). It
//     finds the messages of each queue in the segment by a binary search of the queue's index (cut.go, late.go).
//  2. Package plan decides whether the segment is deleted, and what is kept. If it stays, the backlogs that keep it are
//     reported (kept.go).
//  3. A deletion carries the plan out (deletion.go).
//
// A group holds data forever, unless its rule HoldMs limits the time without a session. The operator is warned before
// that period ends (groups.go).
//
// # How a segment is deleted
//
//  1. The messages that the plan keeps are copied forward: COPY and BLOCK_COPY records repeat them at the end of the log
//     (unread.go, gather.go, copy.go). They keep their offset, id and state (docs/decisions/006). Delayed messages
//     (pending.go), attempt histories (history.go), steps (steps.go) and results (outcomes.go) are moved too.
//  2. RETAIN records advance the first offset, or begin, of each queue, for a batch of queues at a time (remove.go).
//  3. When those records are durable, the file is deleted. After a crash in between, the next pass deletes it.
//
// # Invariants
//
//   - Every unfinished message is at or after the begin of its queue, or has a copy (checked by state.State.Audit).
//   - Groups can appear or move during a pass. Whether a group needs the messages that a RETAIN record removes is
//     therefore checked again in the same hold of the journal lock that appends the record.
//   - The index alone never decides what is deleted. The entries at the segment's end are verified against the log.
//
// # Locks
//
// The package has no lock of its own. A pass runs on one goroutine, and takes the journal lock for short batches of
// work. It reads the index and the log without that lock.
package retention

import (
	"cmp"
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/internal/storage/budget"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/storage/reindex"
	"github.com/leasemq/leasemq/internal/storage/scheduler"
	"github.com/leasemq/leasemq/internal/storage/stored"
	"github.com/leasemq/leasemq/mmaplog"
)

// Policy determines how long the log is kept. The zero value keeps it for 72 hours, or until the disk needs room.
type Policy struct {
	// Age is the age after which messages are deleted, if every group has finished them. 0 selects DefaultAge, and lets
	// them be deleted early when the disk is nearly full. A negative value turns deletion by age off.
	Age time.Duration
	// Bytes is the size of the log above which segments are deleted before they reach Age. If it is set, they are also
	// deleted early when the disk is nearly full. 0 means no limit.
	Bytes int64
	// HardBytes is the size of the log above which segments are deleted even if a group needs them. 0 means no limit.
	HardBytes int64
}

// age returns Age, or its default.
func (p *Policy) age() time.Duration { return cmp.Or(p.Age, DefaultAge) }

// DeletesEarly reports whether the policy lets a nearly full disk override the age.
func (p *Policy) DeletesEarly() bool { return p.Age == 0 || p.Bytes > 0 }

// DefaultAge is the Policy.Age that 0 selects.
const DefaultAge = 72 * time.Hour

const (
	// maxCopies is the most messages that are gathered for one round of copying.
	maxCopies = 16 << 10
	// retainBatch is the most queues that one hold of the journal lock processes. dropBatch is the most unfinished
	// messages that it drops from a group that no longer holds data.
	retainBatch = 200
	dropBatch   = 4096
	// measureBatch is the most offsets of one group that are listed in one hold of the journal lock.
	measureBatch = 4096
	// entryBatch is the most index entries that are read at once, and the most offsets that one KEEP record covers.
	entryBatch = 1024
	// maxSmallBytes is an upper bound for the size of a record that contains no message.
	maxSmallBytes = 4 << 10
	// ReviewEveryMs is the time between two checks of idle groups, and the longest time between two checks of a segment
	// that had to stay. reviewSoonMs replaces it for the segment if the obstacle is temporary or the disk is nearly
	// full. A growing log is reviewed sooner (see growthUntilReview).
	ReviewEveryMs = 10_000
	reviewSoonMs  = 1000
)

// Options configure a Retention. All fields except Policy, Messages, Budget, MayAppend, StandbyLacks,
// ConnectedStandbyLacks and BeforeRemove must be set.
type Options struct {
	Policy Policy
	// MostKept limits the total number of copies, each of which takes memory. Messages that no group has received are
	// not copied if that would exceed it.
	MostKept int

	Context context.Context // cancelled when the broker stops
	Journal *journal.Journal
	Clock   journal.Clock
	Index   *consumequeue.Index
	Mender  *reindex.Mender
	Delayed *scheduler.Scheduler
	Logger  *slog.Logger
	// Messages is the broker's reader of messages. If it is nil, retention makes its own.
	Messages *stored.Reader
	// Budget keeps room for copies on a full disk. If it is nil, retention uses only the room that it finds.
	Budget budget.Keeper

	// The broker provides the following functions.

	// Hold calls do under the journal lock. If do appends a record, Hold serves waiting pops before it unlocks.
	Hold func(do func(tx *journal.Tx))
	// Failed reports whether the broker has failed, after which retention appends nothing.
	Failed func() bool
	// DiskRoom returns how many bytes the log may grow beyond its existing segments without using the disk space that
	// is reserved for acks.
	DiskRoom func() int64
	// MayAppend reports whether appending bytes leaves enough disk space for acks. It is called under the journal lock,
	// and may be nil. Prefer journal.Options.CheckDisk, which applies to every write.
	MayAppend func(bytes int) bool
	// StandbyLacks reports whether a standby has yet to copy the log below a position, and there is room to wait for
	// it. It is called without the journal lock.
	StandbyLacks func(end uint64) bool
	// ConnectedStandbyLacks is like StandbyLacks, but only for a standby that is connected, and however full the disk is.
	ConnectedStandbyLacks func(end uint64) bool
	// Retained is called under the journal lock after a RETAIN or TOPIC_RULES record has advanced the begins of queues.
	// lost is the number of unfinished messages that groups lost by it.
	Retained func(queues []codec.QueueBegin, lost uint64)

	// BeforeRemove, if set, is called after a segment's messages were copied and before they are removed. It is for
	// tests.
	BeforeRemove func()
}

// Retention deletes old segments. Its methods must not be called concurrently, except where they say otherwise.
type Retention struct {
	Options
	log      *mmaplog.Log
	messages *stored.Reader

	vacated         atomic.Bool   // Vacate was called, and the oldest segment has not been examined since
	vacatedAt       atomic.Uint64 // end of the log at the last call of Vacate or noteRemoval
	purgedAt        atomic.Uint64 // end of the log at the last call of Vacate
	standbyIsLate   atomic.Bool   // see AwaitsStandby
	readerIsLate    atomic.Bool   // see AwaitsReader
	nextReviewAt    atomic.Uint64 // end of the log at which the oldest segment is reviewed before nextReviewMs
	removed, copied atomic.Uint64
	keptUnread      atomic.Uint64 // see KeptUnread
	deletedUnread   atomic.Uint64
	kept            atomic.Pointer[KeptLog]

	topics          topicLimits
	visible         visibleSize
	unfinished      unfinishedSize
	passes          budget.Passes
	headroom        budget.Headroom
	needsRoom       bool   // see NeedsRoom
	appendedBytes   uint64 // how much the passes have added to the log
	examined        uint64 // start of the oldest segment, if the last review has found that it is not sparse
	wasShort        bool   // the disk was nearly full at the last Review
	nextReviewMs    int64  // lease clock of the next review of the oldest segment
	held            string // see Held
	nextIdleCheckMs int64  // lease clock of the next check for idle groups
	retainEnd       uint64 // end of the RETAIN records of the last retired segment
	missedEnd       uint64 // end of the last segment whose missing delayed messages caused an index rebuild
	// warned holds the warnings about idle groups, by group id. The journal lock guards it.
	warned     map[uint32]idleWarning
	warnedHeld map[string]int64 // lease clock of the last warning for each cause; see warnHeld
}

// New returns a Retention for an open journal.
func New(o Options) *Retention {
	r := &Retention{Options: o, log: o.Journal.Log(), messages: o.Messages}
	if r.messages == nil {
		r.messages = stored.NewReader(stored.Options{
			Journal: o.Journal, Index: o.Index, Mender: o.Mender, Hold: o.Hold, Logger: o.Logger, Clock: o.Clock,
		})
	}
	r.SetPolicy(o.Policy)
	return r
}

// SetPolicy replaces the policy. It takes effect in the next Review.
func (r *Retention) SetPolicy(p Policy) {
	if p != r.Policy {
		r.Policy, r.nextReviewMs = p, 0
	}
}

// Vacate makes the next Review examine the oldest segment whatever its age. Call it after a topic was deleted, purged
// or trimmed. Any goroutine may call it.
func (r *Retention) Vacate() {
	r.purgedAt.Store(r.log.Appended())
	r.noteRemoval()
}

// noteRemoval is Vacate for the limits of topics, which remove messages all the time.
func (r *Retention) noteRemoval() {
	r.vacatedAt.Store(r.log.Appended())
	r.vacated.Store(true)
}

// Grown reports whether the log has grown so much that the next Review is due. Any goroutine may call it.
func (r *Retention) Grown() bool { return r.log.Appended() >= r.nextReviewAt.Load() }

// Held returns what prevented the deletion of the oldest segment in the last review, or "" if nothing did.
func (r *Retention) Held() string { return r.held }

// Counts returns the numbers of deleted segments and of messages copied forward. Any goroutine may call it.
func (r *Retention) Counts() (segmentsRemoved, copied uint64) {
	return r.removed.Load(), r.copied.Load()
}

// KeptUnread returns how many messages were set aside since the broker started, because a group had not received them
// when their segment was deleted. Any goroutine may call it.
func (r *Retention) KeptUnread() uint64 { return r.keptUnread.Load() }
