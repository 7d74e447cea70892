// Package node holds what a broker has whether or not it leads: the journal, the indexes, the disk and the snapshots.
// Opening a node recovers a data directory and appends nothing.
//
// The journal lock, or "the lock", guards the state, the limits, the queues and everything that packages leader and
// query keep beside them. A hold is the time from one Lock to its Unlock. Code under the lock makes no system call,
// touches no mapped file and wakes no goroutine; it leaves such work to Later. A method needs the lock unless its
// comment says otherwise.
//
// Locks are taken in this order: those of the scheduler and its index, the journal lock, and last the short locks
// inside mmaplog, the queue index and the inboxes of the event loops.
package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime/debug"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/broker/internal/receipt"
	"github.com/leasemq/leasemq/broker/internal/request"
	"github.com/leasemq/leasemq/broker/internal/scrub"
	"github.com/leasemq/leasemq/broker/internal/stats"
	"github.com/leasemq/leasemq/broker/internal/tasks"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/actionlog"
	"github.com/leasemq/leasemq/internal/storage/diskwatch"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/storage/reindex"
	"github.com/leasemq/leasemq/internal/storage/scheduler"
	"github.com/leasemq/leasemq/internal/storage/stored"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// ErrStoreFailed wraps the reason why a node has failed.
var ErrStoreFailed = errors.New("broker: store failed")

// ErrStopping refuses new work during a graceful shutdown.
var ErrStopping error = &protocol.RequestError{Status: protocol.Draining, Message: "the broker is stopping"}

// HandOver describes the refusal of changes while Node.HandedOver is set.
type HandOver struct {
	Text          string // for the client's user
	PromisesGrace bool   // whichever site serves next adds sites.Grace to the sessions' timeouts
}

// Reader is the part of a node that queries use. Nothing that can append a record is reachable from it.
type Reader struct {
	Ctx    context.Context // ends when the node closes
	Logger *slog.Logger
	Clock  Clock
	Lease  *journal.LeaseClock
	Delay  *journal.DelayClock

	// State changes only by records. Its live sessions and its users can be read without the lock.
	State  *state.State
	Limits Limits
	// EntriesHandled counts the work of the current hold of the lock: see EntriesPerHold.
	EntriesHandled int
	// Runs lets tests compare sends and pops with and without runs.
	Runs struct {
		Off            bool // each message is decided singly
		Stored, Chosen int  // messages
	}
	// Blocks lets tests compare brokers with and without blocks.
	Blocks struct {
		Off bool // the members of a block are stored as single messages
	}

	Journal interface {
		WallMs(mono time.Duration) int64
		SegmentBytes() uint64
		Format() uint32
	}
	Log interface {
		First() uint64
		Appended() uint64
		SegmentEnd(position uint64) uint64
		ReadAt(dst []byte, position uint64) error
		ReadHeader(position uint64) (codec.Header, error)
	}
	Index interface {
		Read(topic uint32, queue uint16, offset uint64, dst []consumequeue.Entry) (int, error)
	}
	Delays interface {
		ListPage(
			ctx context.Context, topic uint32, match scheduler.Match, listID uint64, from scheduler.ListPlace, most int,
		) (protocol.ListDelayedAnswer, error)
		Read(ctx context.Context, topic uint32, ref protocol.DelayRef) ([]byte, error)
		Lateness() (bounds []int64, counts []uint64, sum int64)
	}
	Messages *stored.Reader
	Actions  *actionlog.Log

	OutboxRelays OutboxRelays

	Stats    stats.Counters
	Measures *stats.Leases
	Flushes  stats.Flushes
	Tasks    *tasks.Table // empty unless the node leads
	Reasons  *tasks.Reasons
	counting taskCounting

	// Searches have their own workers, so that a long search does not delay a PEEK.
	PeekWorkers, FindWorkers request.Workers
	// ScanWorkers serve only scans.
	ScanWorkers request.Workers
	// CensusWorkers has one worker, so that only one census of jobs, or check of keys that move, runs at a time.
	CensusWorkers request.Workers
	scans         scanQueue
	ages          ageReads
	// ClusterWorkers wait for changes of the cluster. They run only if Options.ChangeCluster is set.
	ClusterWorkers request.Workers

	queues []queueState // by slot of the queue
	node   *Node
}

// Node is an open data directory. Its fields hide those of Reader with the full types.
type Node struct {
	Reader
	Options Options
	Journal *journal.Journal
	Tx      *journal.Tx // valid while the lock is held
	Log     *mmaplog.Log
	Index   *consumequeue.Index
	Delays  *scheduler.Scheduler
	Mender  *reindex.Mender
	Key     receipt.Key // signs receipts

	Policy      atomic.Pointer[Retention] // applies from the next pass of retention on
	Dispatched  atomic.Uint64             // log position below which messages can be popped
	UserChanges atomic.Uint64             // counts changes to users; incremented last, after the change can be seen
	HasFailed   atomic.Bool               // see Fail
	Reindexed   bool                      // Open has rebuilt the queue index

	ShuttingDown    atomic.Bool   // a graceful shutdown has begun
	HandedOver      atomic.Bool   // a standby is about to take over, so clients may change nothing and should look for the new site
	HasStandbyUntil atomic.Int64  // time on the monotonic clock at which the last standby is forgotten
	Site            atomic.Uint32 // protocol.HelloAnswer.Site
	DeferredWrites  atomic.Int64  // requests that workers have yet to finish, and that may append

	HandOver atomic.Pointer[HandOver] // is set before HandedOver

	indexReads diskwatch.Watch
	watching   sync.WaitGroup // see watchReads and watchCommits

	commitOverdue atomic.Bool

	indexWasAbsent bool // as after a restore, or after a copy from another node
	// TailMayBeLost says that the log may lack records that clients have seen: the machine crashed, a backup was
	// restored, or a repair cut the log. It is valid after Start.
	TailMayBeLost bool
	// Origin names a promotion or a restore, as package sites defines, if no broker has led since. It is valid after Start.
	Origin string

	secret   []byte    // of Key
	follower *follower // nil on a single broker
	Scrubber scrub.Scrubber
	front    Front
	leader   atomic.Pointer[Hooks]
	cancel   context.CancelFunc
	wakers   []*Waker // to be woken when the lock is released
	started  bool
	noting   sync.WaitGroup // see NoteWhenStable

	limitWarnedMs map[string]int64 // by the name of a limit: lease clock of its last warning

	stateBudgetBytes     int64 // see memory.go; 0 if the size of the memory is unknown
	hasExplicitUnsettled bool  // the operator has set Limits.Unsettled, which overrides that budget

	dispatch dispatchList
	removals []pendingRemoval // in log order

	disk                     diskSpace
	watermark, snapshotBytes atomic.Int64
	// members counts the members of blocks that were indexed since Open began, and snapshotMembers those before the newest
	// snapshot. Their index entries can take several times the space of their log, so the log's growth does not bound
	// them.
	members, snapshotMembers atomic.Int64

	failure  error
	failed   chan struct{}
	failOnce sync.Once
}

// Front is notified when waiting requests or gated answers may be able to proceed. Any goroutine may call its methods.
type Front interface {
	Committed()   // the stable position has moved
	RoomFreed()   // there may be room for a request that had none
	IndexLoaded() // blocks of the queue index were loaded or written
	StoreFailed() // the node has failed
}

// Hooks are the calls that a node makes to its leader. Until SetLeader they do nothing.
type Hooks struct {
	// These run under the lock.
	ServePops    func()                               // records were appended by Hold or Write
	QueueChanged func(topicSlot uint32, queue uint16) // a queue may have new messages to deliver
	BeforeUnlock func()
	// These run without it.
	Flushed     func() // the log was flushed
	DiskChanged func() // the disk space that is used or needed has changed
}

// Stopping reports whether the node shuts down or has handed over. It then begins no new work, and no lease or session
// expires. Stopping needs no lock.
func (nd *Node) Stopping() bool { return nd.ShuttingDown.Load() || nd.HandedOver.Load() }

// HasStandby reports whether a standby may replace this site, at a time of the monotonic clock. It needs no lock.
func (nd *Node) HasStandby(now time.Duration) bool { return int64(now) < nd.HasStandbyUntil.Load() }

// SetLeader installs the hooks of the leader. It needs no lock.
func (nd *Node) SetLeader(h Hooks) { nd.leader.Store(&h) }

// Waker wakes an event loop.
type Waker struct{ Wake func() }

// WakeAfterUnlock has w woken once when the lock is released.
func (nd *Node) WakeAfterUnlock(w *Waker) {
	if !slices.Contains(nd.wakers, w) {
		nd.wakers = append(nd.wakers, w)
	}
}

// Lock takes the journal lock. The caller must defer Unlock.
func (rd *Reader) Lock() {
	rd.node.Journal.Begin()
	rd.EntriesHandled = 0
	rd.node.Index.Poll()
}

// Unlock releases the journal lock and runs the functions passed to Later. It must be deferred: a panic under the lock
// leaves a state that does not match the log, so Unlock recovers from it and fails the node.
func (rd *Reader) Unlock() {
	nd, r := rd.node, recover()
	if r == nil {
		r = nd.beforeUnlock()
	}
	if r != nil {
		nd.Tx.Void()
		nd.Fail(fmt.Errorf("panic under the journal lock: %v\n%s", r, debug.Stack()))
		return
	}
	wakers := nd.wakers
	nd.wakers = nil
	later := nd.Tx.End()
	nd.Index.Kick()
	for _, w := range wakers {
		w.Wake()
	}
	for _, f := range later {
		f()
	}
}

func (nd *Node) beforeUnlock() (panicked any) {
	defer func() { panicked = recover() }()
	nd.leader.Load().BeforeUnlock()
	return nil
}

// Later runs f after the lock was released.
func (rd *Reader) Later(f func()) { rd.node.Tx.Later(f) }

// StampMs returns the delay-clock time that the next record would carry.
func (rd *Reader) StampMs() int64 { return rd.node.Tx.StampMs() }

// Changes returns a number that grows whenever a record changes more than the clocks.
func (rd *Reader) Changes() uint64 { return rd.node.Tx.Changes }

// NowMs reads the lease clock exactly, not as of the last tick. It needs no lock.
func (rd *Reader) NowMs() int64 { return rd.Lease.Fine(rd.Clock.Mono()) }

// HeldMs returns how long the lease with the given token has lasted at nowMs, which comes from NowMs. recordMs is the
// time in the record of the grant, which may be one tick too early. It is used only if the exact time is no longer
// known. The caller must hold the lock.
func (rd *Reader) HeldMs(token uint64, recordMs, nowMs int64) uint64 {
	return uint64(max(nowMs-rd.Measures.GrantMs(token, recordMs), 0))
}

// DelayNowMs reads the delay clock. It needs no lock.
func (rd *Reader) DelayNowMs() int64 { return rd.Journal.WallMs(rd.Clock.Mono()) }

// Hold takes the lock and runs do. If do appends a record, waiting pops are served before the lock is released.
func (nd *Node) Hold(do func(tx *journal.Tx)) {
	nd.Lock()
	defer nd.Unlock()
	before := nd.Log.Appended()
	do(nd.Tx)
	if nd.Log.Appended() != before {
		nd.leader.Load().ServePops()
	}
}

// Write takes the lock and calls journal.Tx.Write. It returns the refusal, or the error of write.
func (nd *Node) Write(need journal.Need, write func(*journal.Tx) error) (end uint64, err error) {
	nd.Lock()
	defer nd.Unlock()
	_, refusal := nd.Tx.Write(need, func(tx *journal.Tx) { err = write(tx) })
	nd.leader.Load().ServePops()
	return nd.Log.Appended(), cmp.Or(refusal, err)
}

// TryWrite is journal.Tx.Write for work that no request waits for, and that is tried again after a refusal.
func (nd *Node) TryWrite(need journal.Need, write func(*journal.Tx)) bool {
	_, err := nd.Tx.Write(need, write)
	return err == nil
}

// NewState is the need of a write that adds to the state.
func NewState(bytes int) journal.Need {
	return journal.Need{Bytes: bytes, Disk: journal.ForState, What: "new state"}
}

// misfit reports a record that does not fit the state.
func (nd *Node) misfit(what string) {
	if nd.Options.Verify {
		panic("broker: a record does not fit the state: " + what)
	}
	nd.Later(func() { nd.Logger.Error("a record does not fit the state and does nothing", "what", what) })
}

// Fail marks the state in memory as void: no request is answered OK any more, and the process must end. Any goroutine
// may call it, with or without the lock.
func (nd *Node) Fail(err error) {
	nd.failOnce.Do(func() {
		nd.failure = fmt.Errorf("%w: %w", ErrStoreFailed, err)
		nd.HasFailed.Store(true)
		close(nd.failed)
		nd.Logger.Error("the broker is shutting down: its state in memory may differ from the log", "error", err)
	})
	nd.front.StoreFailed()
}

// Failed returns a channel that is closed when the node has failed. It needs no lock.
func (nd *Node) Failed() <-chan struct{} { return nd.failed }

// Err returns why the node has failed, or nil. It needs no lock.
func (nd *Node) Err() error {
	select {
	case <-nd.failed:
		return nd.failure
	default:
		return nil
	}
}

// Epoch returns the current epoch, which grows with each Start. It takes the lock.
func (nd *Node) Epoch() uint32 {
	nd.Lock()
	defer nd.Unlock()
	return nd.State.Epoch
}
