package node

import (
	"cmp"
	"context"
	"log/slog"
	"os"
	"time"

	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/storage/quorum"
	"github.com/leasemq/leasemq/internal/storage/retention"
	"github.com/leasemq/leasemq/internal/system/loginlimit"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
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
	a.Retention.Age = cmp.Or(a.Retention.Age, retention.DefaultAge)
	nd.Policy.Store(&a.Retention)
	nd.watermark.Store(int64(cmp.Or(a.Watermark, AutoWatermark)))
	nd.snapshotBytes.Store(a.SnapshotBytes)
}

// Options configure an engine. Package broker repeats the fields and documents them (broker/options.go).
type Options struct {
	Dir               string
	IO                mmaplog.IOMode
	Fsync             mmaplog.Policy
	FsyncInterval     time.Duration
	SegmentBytes      int64
	RingBytes         int
	Limits            Limits
	Logger            *slog.Logger
	SnapshotBytes     int64
	Retention         Retention
	Watermark         int
	LockWait          time.Duration
	LocalWithoutUsers bool
	Shard             string
	AssumeOutbox      bool
	Standby           bool
	Quorum            quorum.Quorum
	LoginLimit        *loginlimit.Limit
	FrontStats        func() []protocol.Stat
	Cluster           bool
	Members           func() protocol.ListMembersAnswer
	ChangeCluster     func(ctx context.Context, r protocol.ChangeClusterRequest) error
	Clock             Clock
	Manual            bool
	Verify            bool
	Observe           func(end uint64, hash func() state.Hash)
	BeforeFire        func()
	Seed              uint64
	FS                mmaplog.FS
	IndexFile         func(path string, size int64) (consumequeue.File, error)
	IndexRead         func(f *os.File, b []byte, off int64) (int, error)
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
	nd.hasExplicitUnsettled = a.Limits.Unsettled > 0
}
