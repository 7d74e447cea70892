package node

import (
	"context"
	"log/slog"
	"time"

	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/internal/quorum"
	"github.com/leasemq/leasemq/journal"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
	"github.com/leasemq/leasemq/retention"
	"github.com/leasemq/leasemq/state"
)

// Adjustable holds the Options that can change while the engine runs.
type Adjustable struct {
	Limits        Limits
	Retention     Retention
	Watermark     int
	SnapshotBytes int64
}

// setAdjustable stores the settings that are read without the lock.
func (nd *Node) setAdjustable(a Adjustable) {
	if a.SnapshotBytes <= 0 {
		a.SnapshotBytes = defaultSnapshotBytes
	}
	if a.Retention.Age == 0 {
		a.Retention.Age = retention.DefaultAge
	}
	nd.Policy.Store(&a.Retention)
	nd.watermark.Store(int64(a.Watermark))
	nd.snapshotBytes.Store(a.SnapshotBytes)
}

// Options configure an engine. Only Dir must be set.
type Options struct {
	Dir           string
	IO            mmaplog.IOMode
	Fsync         mmaplog.Policy
	FsyncInterval time.Duration
	SegmentBytes  int64
	RingBytes     int
	Limits        Limits
	Logger        *slog.Logger
	// SnapshotBytes is how much log is written between two snapshots, and thus about how much a restart replays. The
	// default is 256 MiB. While the state is large, the distance grows up to four times.
	SnapshotBytes int64
	Retention     Retention
	// Watermark is the disk usage, in percent, above which sends are refused. 0 turns the check off.
	Watermark int
	// LockWait is how long Open waits for another broker to unlock the directory. A killed broker keeps the lock until
	// the operating system has freed its memory.
	LockWait time.Duration
	// LocalWithoutUsers refuses connections from other machines with LOGIN_REQUIRED while there are no users.
	LocalWithoutUsers bool
	// Standby makes Open return an engine that only answers queries, until Engine.Lead is called.
	Standby bool
	// Quorum makes the engine a node of a cluster, which follows until Engine.Lead is called. Only the broker command
	// can set it.
	Quorum quorum.Quorum
	// FrontStats, if set, returns network metrics that STATS adds to its answer. Event loops call it.
	FrontStats func() []protocol.Stat
	// Cluster marks the engine as a node of a cluster. It then never tells clients that their leases stand still, and
	// raises close graces to protocol.ClusterCloseGraceMs. The network server needs its own Options.Cluster too.
	Cluster bool
	// Members, if set, returns the answer to LIST_MEMBERS. Event loops call it without the journal lock, so it must not
	// block.
	Members func() protocol.ListMembersAnswer
	// ChangeCluster, if set, serves CHANGE_CLUSTER. A worker calls it, and it must return soon after ctx has ended.
	ChangeCluster func(ctx context.Context, r protocol.ChangeClusterRequest) error

	// For tests.
	Clock  Clock // nil means the system clock
	Manual bool  // no ticker: the test calls Tick
	Verify bool  // check the invariants after every hold of the journal lock
	// Observe is called under the journal lock after every record if Verify is set. hash describes the state that a
	// replay of the log up to end must produce.
	Observe func(end uint64, hash func() state.Hash)
	// BeforeFire is called after due messages are taken from the delay index and before their FIRE record is written.
	BeforeFire func()
	Seed       uint64     // of the jitter; 0 picks a random seed
	FS         mmaplog.FS // nil means the real file system
	// IndexFile opens the files of the queue index. The default is consumequeue.OpenFile.
	IndexFile func(path string, size int64) (consumequeue.File, error)
}

// Clock is the engine's source of time, which tests replace. A BootClock also counts the time during which the machine
// was suspended.
type (
	Clock     = journal.Clock
	BootClock = journal.BootClock
)

// Retention says how long the log is kept. The zero value keeps it for 72 hours, without a size limit.
type Retention = retention.Policy

// Adjust applies new settings, as Engine.Adjust of package broker describes. It takes the lock.
func (nd *Node) Adjust(a Adjustable) {
	nd.setAdjustable(a)
	next := a.Limits.withDefaults()
	next.fit(nd.Log.MaxRecord())
	nd.Lock()
	defer nd.Unlock()
	for i := range limitTable {
		*limitTable[i].value(&nd.Limits) = *limitTable[i].value(&next)
	}
	nd.Limits.UnsettledQueue = next.UnsettledQueue
}
