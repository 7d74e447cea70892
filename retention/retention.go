// Package retention deletes old log. The oldest segment goes when nothing in it is needed any more:
//
//   - two snapshots stand for its records (journal.Journal.Covered);
//   - its messages are older than Policy.Age, or the log is longer than Policy.Bytes, or than the disk has room for; or
//     none of them can be read any more, because their topics were deleted or emptied;
//   - every group that holds data has been given them, or lacks only a few, which wait for it from then on (unread.go,
//     inplace.go).
//     What is not settled is copied to the end of the log, as it is (COPY records), and keeps its offset, its id and its
//     state (docs/decisions/006). needed.go says how much is copied.
//
// A group holds data while it has a session, and for Rules.HoldMs after its last one; the operator is warned before
// that ends. Above Policy.HardBytes the oldest segment is deleted whoever needs it; what is dropped is counted and
// logged.
//
// Which messages of a queue lie in the segment is found by a binary search of its index, whose positions rise with
// the offsets. RETAIN records say at which offset each queue begins from then on, for some queues at a time. Whether
// a group needs what a record removes is asked again in the hold of the lock that appends it, because groups may have
// come meanwhile. When the records are durable the file is deleted. A crash in between leaves a file that the next
// pass deletes.
//
// So everything that is unsettled lies at or behind the beginning of its queue, or has a copy (state.State.Audit).
//
// segment.go decides about one segment, copy.go copies what is unsettled, remove.go deletes; late.go and pending.go do
// what delayed messages need; groups.go says who holds data.
package retention

import (
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/background"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/journal"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/reindex"
	"github.com/leasemq/leasemq/scheduler"
)

// Policy says how long the log is kept. The zero value: 72 h, whatever size that comes to.
type Policy struct {
	Age       time.Duration // older messages go when every group has settled them; 0: 72 h, negative: never by age
	Bytes     int64         // above this much log, and on a disk that is nearly full, the oldest go earlier; 0: never
	HardBytes int64         // above this much the oldest go though a group needs them; 0: never
}

// DefaultAge is the Policy.Age that 0 stands for.
const DefaultAge = 72 * time.Hour

const (
	// CopyShare: the unsettled messages of a segment are copied forward without a look at the rest of the log if they
	// come to at most this part of it. A full disk has room for that.
	CopyShare = 8
	// maxCopies is how many messages are copied forward at a time.
	maxCopies = 16 << 10
	// retainSlice is for how many queues one hold of the lock removes messages, dropSlice how many unsettled messages
	// of groups that hold no data any more it drops.
	retainSlice = 200
	dropSlice   = 4096
	// worstSmall is more than a record takes that has no messages.
	worstSmall = 4 << 10
	// ReviewEveryMs is how often a segment that could not go is looked at again, while the disk has room, and how often
	// idle groups are; reviewSoonMs while something is in the way that will not be for long.
	ReviewEveryMs = 10_000
	reviewSoonMs  = 1000
)

// Options are what a Retention works with. All must be set but BeforeRemove.
type Options struct {
	Policy Policy
	// MostKept is how many copied messages there may be for those to be copied, too, that a group was not given yet.
	MostKept int

	Context context.Context // ends with the broker
	Journal *journal.Journal
	Clock   journal.Clock
	Index   *consumequeue.Index
	Mender  *reindex.Mender
	Delayed *scheduler.Scheduler
	Logger  *slog.Logger

	// What the broker does for the retention.

	// Hold runs do while the journal's lock is held. If it appends something, waiting pops are served before the lock
	// is released.
	Hold func(do func(tx *journal.Tx))
	// Failed tells whether the broker has failed: then nothing is appended any more.
	Failed func() bool
	// DiskRoom is how many bytes the log may take of the disk, beside the segments that there are, without taking
	// what acks need.
	DiskRoom func() int64
	// MayAppend tells, with the lock held, whether so many bytes leave what acks need on a full disk. It may be nil;
	// prefer journal.Options.CheckDisk, which applies to every write.
	MayAppend func(bytes int) bool
	// Retained is called in a Hold, after a RETAIN or TOPIC_RULES record that moved the beginnings of these queues, and
	// took lost unsettled messages from groups.
	Retained func(queues []codec.QueueBegin, lost uint64)

	// BeforeRemove is called when a segment was looked at and what is unsettled in it was copied. For tests.
	BeforeRemove func()
}

// Retention deletes old segments. One goroutine at a time calls its methods, but for Vacate and Counts.
type Retention struct {
	Options
	log *mmaplog.Log

	vacated         atomic.Bool   // see Vacate
	vacatedAt       atomic.Uint64 // end of the log then
	removed, copied atomic.Uint64
	waiting         atomic.Uint64 // see KeptUnread
	deletedUnread   atomic.Uint64
	kept            atomic.Pointer[KeptLog]

	topics    topicLimits
	visible   visibleSize
	unsettled unsettled
	unread    unreadSize
	examined  uint64 // the oldest segment when it was last looked at in vain
	againMs   int64  // when it is looked at again
	held      string // why it could not go
	idleMs    int64  // when idle groups are looked at again
	retainEnd uint64 // end of the records with which the newest segment was given up
	missedEnd uint64 // end of the newest segment for whose pending messages the whole log was read
	// warned has the groups that were warned, by id. The journal's lock guards it.
	warned     map[uint32]warning
	warnedHeld map[string]int64 // when, on the lease clock, there was a warning of a cause: see warnHeld
}

// New makes a Retention for a journal that is open.
func New(o Options) *Retention {
	r := &Retention{Options: o, log: o.Journal.Log()}
	r.SetPolicy(o.Policy)
	return r
}

// SetPolicy replaces the policy. The next Review goes by it.
func (r *Retention) SetPolicy(p Policy) {
	if p.Age == 0 {
		p.Age = DefaultAge
	}
	if p != r.Policy {
		r.Policy, r.againMs = p, 0
	}
}

// Vacate has old segments looked at, whatever their age: a topic was deleted or emptied. Any goroutine may call it.
func (r *Retention) Vacate() {
	r.vacatedAt.Store(r.log.Appended())
	r.vacated.Store(true)
}

// Held says why the oldest segment could not go when it was looked at last; "" when nobody needs it.
func (r *Retention) Held() string { return r.held }

// Counts are how many segments were deleted and how many messages copied forward. Any goroutine may call it.
func (r *Retention) Counts() (segmentsRemoved, copied uint64) {
	return r.removed.Load(), r.copied.Load()
}

// KeptUnread is how many messages wait, or waited, apart from their queues because a group was not given them before
// their segment went. Any goroutine may call it.
func (r *Retention) KeptUnread() uint64 { return r.waiting.Load() }

// Outcome is what became of the oldest segment.
type Outcome uint8

const (
	Stays     Outcome = iota // it is needed, or young
	Removed                  // it is gone; the next may go, too
	Uncovered                // it can go when there are newer snapshots
)

// Review deletes the oldest segment, if it may go. short says that the disk is nearly full: then a segment that could
// not go is looked at more often, and Policy.Bytes has no lower bound.
func (r *Retention) Review(run background.Run, short bool) (Outcome, error) {
	nowMs := r.Journal.Lease.Now()
	if nowMs >= r.idleMs {
		r.idleMs = nowMs + ReviewEveryMs
		r.WarnIdle()
	}
	if nowMs < r.againMs && !r.vacated.Load() {
		return Stays, nil
	}
	s := r.oldest(run)
	vacated := r.vacated.Swap(false)
	s.look = vacated || s.first != r.examined
	s.short = short
	gone, err := s.retire()
	if vacated && (!s.looked || s.uncovered) {
		r.vacated.Store(true) // nobody has looked yet, or has to again behind the next snapshot
	}
	if err != nil {
		return Stays, err
	}
	if gone {
		r.againMs = 0 // the next may go, too
		return Removed, nil
	}
	if s.looked && !s.uncovered {
		r.examined = s.first
	}
	r.againMs = nowMs + ReviewEveryMs
	if s.busy || short {
		r.againMs = nowMs + reviewSoonMs
	}
	if s.held != "" && s.held != r.held {
		r.warnHeld(s.first, s.held)
	}
	r.held = s.held
	r.kept.Store(s.kept)
	if s.uncovered {
		return Uncovered, nil
	}
	return Stays, nil
}
