package broker

import (
	"log/slog"
	"time"

	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/internal/storage/retention"
	"github.com/leasemq/leasemq/internal/system/enginehook"
	"github.com/leasemq/leasemq/mmaplog"
)

// The types in this file repeat those of package node, because the documentation of an alias shows no fields. The
// conversions of Limits and Retention, and TestOptionsReachTheNode for the other two types, keep the definitions equal.

// Options configure an engine. Only Dir must be set.
type Options struct {
	// Dir is the data directory. Open creates it if it does not exist.
	Dir string
	// IO selects how the log writes its segments. The default is [IOAuto].
	IO IOMode
	// Fsync says when the log is flushed to disk. The default, [SyncAlways], flushes before a send is confirmed.
	Fsync FlushPolicy
	// FsyncInterval is the time between two flushes with [SyncInterval]. The default is 100 ms.
	FsyncInterval time.Duration
	// SegmentBytes is the size of a segment file, a multiple of 64 KiB. The default is 32 MiB. An existing log keeps
	// its own size.
	SegmentBytes int64
	// RingBytes is the size of the log's buffer in memory. The default is 64 MiB.
	RingBytes int
	// Limits bound what the engine holds.
	Limits Limits
	// Logger receives the engine's log messages. If it is nil, they are discarded.
	Logger *slog.Logger
	// SnapshotBytes is how much log is written between two snapshots, and thus about how much a restart replays. The
	// default is 256 MiB. While the state is large, the distance grows up to four times.
	SnapshotBytes int64
	// Retention says how long the log is kept.
	Retention Retention
	// Watermark is the disk usage, in percent, above which sends are refused. The default is [AutoWatermark], and
	// [NoWatermark] turns the check off.
	Watermark int
	// LockWait is how long Open waits for another broker to unlock the directory. A killed broker keeps the lock until
	// the operating system has freed its memory.
	LockWait time.Duration
	// LocalWithoutUsers refuses connections from other machines with LOGIN_REQUIRED while there are no users.
	LocalWithoutUsers bool
	// AssumeOutbox tells clients that an outbox may be in use even if no relay has connected, so that they keep looking for
	// a missing unique key.
	AssumeOutbox bool

	// Shard is the name of the shard that this broker serves, or "". A new shard stores the name, and then no message until
	// "leasemq shard set" gives it the list of shards. Open fails if the log has another name. A name has at most 255
	// bytes, and senders accept only names that a topic could have.
	Shard string
	// Clock replaces the system clock in a test. brokertest.NewClock returns one for a testing/synctest bubble.
	Clock Clock

	// Internal is for the programs and tests of leasemq itself. Leave it empty, because any release may change it.
	Internal enginehook.Options
}

// FlushPolicy says when the log is flushed to disk.
type FlushPolicy = mmaplog.Policy

// The values of [Options.Fsync].
const (
	// SyncAlways flushes before a request is confirmed.
	SyncAlways FlushPolicy = mmaplog.SyncAlways
	// SyncInterval flushes every [Options.FsyncInterval]. A power loss can lose what was confirmed within about the last two
	// intervals, but a killed process loses nothing.
	SyncInterval FlushPolicy = mmaplog.SyncInterval
	// SyncNever flushes only at the end of a segment and when the engine closes. It is for tests.
	SyncNever FlushPolicy = mmaplog.SyncNever
)

// IOMode selects how the log writes its segments.
type IOMode = mmaplog.IOMode

// The values of [Options.IO].
const (
	// IOAuto selects IOMapped for a new data directory where the system supports it well, and otherwise IOStaged.
	IOAuto IOMode = mmaplog.IOAuto
	// IOMapped writes through a memory mapping.
	IOMapped IOMode = mmaplog.IOMapped
	// IOStaged writes only with system calls.
	IOStaged IOMode = mmaplog.IOStaged
)

// AutoWatermark is the value of [Options.Watermark] that suits a shared disk too. Sends are refused when the free space
// falls below a margin: a ninth of the broker's data, but at least 1 GiB, and at most a tenth of the disk.
const AutoWatermark = node.AutoWatermark

// NoWatermark is the value of [Options.Watermark] with which the engine does not look at the disk. A disk that is completely
// full then stops acks too.
const NoWatermark = -1

func (o Options) forNode() node.Options {
	return node.Options{
		Dir:               o.Dir,
		IO:                o.IO,
		Fsync:             o.Fsync,
		FsyncInterval:     o.FsyncInterval,
		SegmentBytes:      o.SegmentBytes,
		RingBytes:         o.RingBytes,
		Limits:            node.Limits(o.Limits),
		Logger:            o.Logger,
		SnapshotBytes:     o.SnapshotBytes,
		Retention:         retention.Policy(o.Retention),
		Watermark:         o.Watermark,
		LockWait:          o.LockWait,
		LocalWithoutUsers: o.LocalWithoutUsers,
		Shard:             o.Shard,
		AssumeOutbox:      o.AssumeOutbox,
		Clock:             o.Clock,
		Internal:          o.Internal,
	}
}

// Adjustable holds the [Options] that [Engine.Adjust] can change while the engine runs. Each field replaces the option
// of the same name, and a zero value selects the default.
type Adjustable struct {
	Limits        Limits    // bounds on what the engine holds
	Retention     Retention // how long the log is kept
	Watermark     int       // a disk usage in percent, AutoWatermark (the default) or NoWatermark
	SnapshotBytes int64     // how much log is written between two snapshots; the default is 256 MiB
}

func (a Adjustable) forNode() node.Adjustable {
	return node.Adjustable{
		Limits: node.Limits(a.Limits), Retention: retention.Policy(a.Retention),
		Watermark: a.Watermark, SnapshotBytes: a.SnapshotBytes,
	}
}

// Retention says how long the log is kept. The zero value means 72 hours, or until the disk needs room.
type Retention struct {
	// Age is the age after which messages are deleted, if every group has finished them. 0 selects 72 hours, and lets
	// them be deleted early when the disk is nearly full. A negative value turns deletion by age off.
	Age time.Duration
	// Bytes is the size of the log above which segments are deleted before they reach Age. If it is set, they are also
	// deleted early when the disk is nearly full. 0 means no limit.
	Bytes int64
	// HardBytes is the size of the log above which segments are deleted even if a group needs them. 0 means no limit.
	HardBytes int64
}

// Limits bound what the engine holds. A zero field takes the default, which its comment gives. Limits are checked
// before a record is written and never during replay, so lowering one does not keep a data directory from opening.
type Limits struct {
	Topics           int // 10,000
	Groups           int // 10,000
	Schedules        int // 10,000
	Queues           int // 65,536 in all topics
	Cursors          int // 1 M: queues times the groups that read them
	Sessions         int // 200,000
	LeasesPerSession int // 4,096, which bounds the record that ends a session
	UnsettledQueue   int // leased or retrying messages per queue and group; the default is Unsettled
	Unsettled        int // 32 M in all groups; one queue may have as many as are still free; if 0, the memory also limits retries
	Parked           int // 64 M blocked messages in all groups; later messages wait until some are delivered
	Delayed          int // 256 M delayed messages in all topics; one topic may have as many as are still free
	UniqueKeys       int // 32 M in all topics; one topic may have as many as are still free
	DeadLetters      int // 16 M in all groups; beyond that, messages are retried without end
	Producers        int // 16 M that have sent within the last 15 minutes
	Sequences        int // 64 M sequence numbers that are remembered to detect duplicates
	UnreadBytes      int // for unread answers and partial requests: 1/32 of the memory, 64 MiB to 1 GiB
	OutputBytes      int // 256 MiB for the output of all jobs
	MaxBodyBytes     int // 4 MiB for one message as stored
	CreditBytes      int // 4 MiB of unanswered requests per connection, and as much again for session requests
	Steps            int // 16 M steps, children and signals of all jobs; above half of that, new jobs with steps are postponed
}

// Set sets the limit with a name from [LimitNames]. It returns an error if the name is unknown or n is out of range.
func (l *Limits) Set(name string, n int) error { return (*node.Limits)(l).Set(name, n) }

// Named returns the value of the limit with a name from [LimitNames]. 0 stands for the default.
func (l Limits) Named(name string) int { return node.Limits(l).Named(name) }

// LimitNames returns the names that [Limits.Set] accepts.
func LimitNames() []string { return node.LimitNames() }

// LimitBounds returns the minimum, the default and the maximum of a limit, or zeroes for an unknown name.
func LimitBounds(name string) (least, usual, most int) { return node.LimitBounds(name) }
