package node

import (
	"cmp"
	"log/slog"
	"time"

	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/storage/retention"
	"github.com/leasemq/leasemq/internal/system/enginehook"
	"github.com/leasemq/leasemq/mmaplog"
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
	Clock             Clock
	Internal
}

// Internal names the embedded field of Options as package broker does.
type Internal = enginehook.Options

// Clock is the engine's source of time, which tests replace. A BootClock also counts the time during which the machine
// was suspended.
type (
	Clock     = journal.Clock
	BootClock = journal.BootClock
)

// Retention says how long the log is kept. The zero value keeps it for 72 hours, or until the disk needs room.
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
