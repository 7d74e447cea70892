package mmaplog

import (
	"fmt"
	"log/slog"
	"time"
)

// IOMode selects how the writer writes to segment files.
type IOMode string

const (
	IOAuto   IOMode = "auto"   // IOMapped for a new log that is not replicated, on ext4 or XFS; see the package comment
	IOMapped IOMode = "mapped" // stores into a mapping, and pwrite for bulk writes
	IOStaged IOMode = "staged" // pwrite only
)

// Policy selects when the log is flushed, and thus which position counts as committed.
type Policy string

const (
	SyncAlways   Policy = "always"   // committed = synced
	SyncInterval Policy = "interval" // committed = written; synced follows within about two intervals
	SyncNever    Policy = "never"    // committed = written; synced at segment ends and on request. For tests
)

// Options configure a log. A zero value selects the default.
type Options struct {
	Dir          string        // the data directory; the segments are in Dir/log
	IO           IOMode        // default IOAuto
	Policy       Policy        // default SyncAlways
	Interval     time.Duration // the flush interval of SyncInterval; default 100 ms
	SegmentBytes int64         // a multiple of 64 KiB; default 32 MiB; an existing log keeps its own size
	RingBytes    int           // the size of the ring buffer; default 64 MiB
	OpenSegments int           // how many segments stay open for reading; default 128
	MaxUnsynced  int64         // the limit on written but unsynced bytes under SyncInterval; default 256 MiB

	// Replicated makes the log that of a cluster node. Its segments have format version 8, it is started by Resume, it
	// is flushed only on request (WantSync, SyncTo), and Close appends nothing.
	Replicated bool
	// SourceVersion, unless it is 0, makes a replicated log that of a standby. The segments after the current one get
	// at least this format version, and only the source's records end a segment.
	SourceVersion uint32
	// Fetch, if set, returns another node's copy of the record at a position, for Restore. It returns the same errors
	// as Restore.
	Fetch func(position uint64) ([]byte, error)
	// FetchFile, if set, fills dst with the bytes that another node's segment file has at a position, for
	// RecreateSegment. dst has at most 1 MiB.
	FetchFile func(dst []byte, position uint64) error
	// End, unless it is 0, makes recovery discard everything from this position on, whatever the records there promise.
	// It must be a record boundary. The caller must pass it again after a crash, until Open has succeeded.
	End uint64
	// OnDoubt, if set, is called when recovery is about to cut the log at a position although no interrupted write
	// explains what follows. Those records may have been flushed and then damaged. If OnDoubt returns an error, Open
	// fails before it cuts anything.
	OnDoubt func(position uint64) error

	// Begin returns where the replay begins. Open calls it once, after locking the directory and checking the names,
	// sizes and headers of the segment files, and before reading any record. If Begin is nil, the whole log is
	// replayed.
	Begin func(*Found) (From, error)
	// OnCommit is called after Committed has advanced, by the goroutine that advanced it, with no lock held. It must
	// not block, because that would stall writes to the disk.
	OnCommit func()
	// OnAllocate is called after a new segment has been allocated and before any record is written to it. It runs on
	// the goroutine that creates the segment, with no lock held, and must not block.
	OnAllocate func()
	// OnRoom is called after DiskFree has grown or DiskFull has changed. It runs on the preallocator, with no lock
	// held, and must not block.
	OnRoom func()
	// OnFail is called once, when a storage error ends the log; see Log.Err. It must not block.
	OnFail func(error)
	// OnFlush is called after each flush with its duration and the bytes that it made durable, by the flushing
	// goroutine, under no lock. It must not block.
	OnFlush func(took time.Duration, bytes int64)
	// FS is the file system; default OS. Tests use it to inject failures and crashes.
	FS     FS
	Logger *slog.Logger
}

// DefaultSegmentBytes is the default of Options.SegmentBytes.
const DefaultSegmentBytes = 32 << 20

const (
	minRingBytes   = 256 << 10
	maxRingBytes   = 4 << 30
	maxRingMargin  = 64 << 10
	ringStepBytes  = 2 << 20 // the step in which the ring is populated
	ringAheadBytes = 8 << 20 // the limit of ring.ahead, which is an eighth of a smaller ring
)

func (o Options) withDefaults() (Options, error) {
	if o.IO == "" {
		o.IO = IOAuto
	}
	if o.Policy == "" {
		o.Policy = SyncAlways
	}
	if o.Interval == 0 {
		o.Interval = 100 * time.Millisecond
	}
	if o.RingBytes == 0 {
		o.RingBytes = 64 << 20
	}
	if o.OpenSegments == 0 {
		o.OpenSegments = 128
	}
	if o.MaxUnsynced == 0 {
		o.MaxUnsynced = 256 << 20
	}
	if o.OnCommit == nil {
		o.OnCommit = func() {}
	}
	if o.OnAllocate == nil {
		o.OnAllocate = func() {}
	}
	if o.OnRoom == nil {
		o.OnRoom = func() {}
	}
	if o.OnFail == nil {
		o.OnFail = func(error) {}
	}
	if o.FS == nil {
		o.FS = osFS{}
	}
	if o.Logger == nil {
		o.Logger = slog.Default()
	}
	switch {
	case o.Dir == "":
		return o, fmt.Errorf("mmaplog: no data directory given")
	case o.IO != IOAuto && o.IO != IOMapped && o.IO != IOStaged:
		return o, fmt.Errorf("mmaplog: unknown io mode %q (auto, mapped or staged)", o.IO)
	case o.Policy != SyncAlways && o.Policy != SyncInterval && o.Policy != SyncNever:
		return o, fmt.Errorf("mmaplog: unknown fsync policy %q (always, interval or never)", o.Policy)
	case o.Interval < time.Millisecond:
		return o, fmt.Errorf("mmaplog: fsync interval %v is below 1ms", o.Interval)
	case CheckSegmentBytes(o.SegmentBytes) != nil:
		return o, fmt.Errorf("mmaplog: %w", CheckSegmentBytes(o.SegmentBytes))
	case o.RingBytes < minRingBytes || o.RingBytes > maxRingBytes || o.RingBytes%(64<<10) != 0:
		return o, fmt.Errorf("mmaplog: ring size %d: a multiple of 64 KiB from %d to %d is needed",
			o.RingBytes, minRingBytes, int64(maxRingBytes))
	case o.MaxUnsynced < 0 || o.OpenSegments < 0:
		return o, fmt.Errorf("mmaplog: a size is negative")
	}
	return o, nil
}

// CheckSegmentBytes returns an error if n is not valid for Options.SegmentBytes.
func CheckSegmentBytes(n int64) error {
	if n == 0 || validSegmentBytes(n) {
		return nil
	}
	return fmt.Errorf("segment size %d: a multiple of 64 KiB from %d to %d is needed", n, minSegmentBytes, int64(maxSegmentBytes))
}
