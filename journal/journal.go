// Package journal keeps the log and the state that its records give in step. A record is appended and applied by one
// call, under one lock, so the order of the log is the order in which the state changed. The package also has the
// clocks that stamp records, the epochs, and the snapshots that stand for old log.
//
// Whoever changes the state begins a Tx, looks at Tx.State, and appends what was decided:
//
//	tx := j.Begin()
//	end, err := tx.Write(Need{Bytes: n, Disk: ForState}, func(tx *Tx) { tx.Append(&record) })
//	notes := tx.End()
//
// Nothing else appends to the log, so this is also where replication enters (cluster.go).
package journal

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/quorum"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/snapshot"
	"github.com/leasemq/leasemq/state"
)

// Options configure a journal.
type Options struct {
	Log   mmaplog.Options // but for Begin, which is the journal's own
	Clock Clock
	// LockWait is how long Open waits for another process that has the directory.
	LockWait time.Duration
	// Quorum is set on the node of a cluster, and is nil on a single broker.
	Quorum quorum.Quorum

	// Found is called when the state has been loaded from a snapshot, before the log behind it is replayed.
	Found func(found *mmaplog.Found, from mmaplog.From) error
	// Replayed is called with each record of the replay, when it has been applied. r is good during the call.
	Replayed func(r *mmaplog.Record) error
	// Sync stores what else a start needs beside a snapshot: indexes of what lies before it.
	Sync func(ctx context.Context) error
	// Misfit is called with what is wrong when a record does not fit the state and does nothing. It runs under the
	// lock.
	Misfit func(what string)
	// CheckDisk returns the refusal of a write for which the disk has no room, or nil. It runs under the lock. If it is
	// nil, no write is refused for lack of disk space.
	CheckDisk func(Need) error
	// Failed reports whether the broker has failed, so that every write must be refused. It may be nil.
	Failed func() bool

	// For tests. Verify keeps a second state, which applies records as a replay does. Observe is called after each
	// record with the end of the log and the hash of that state.
	Verify  bool
	Observe func(end uint64, hash func() state.Hash)
	// RequireWrite makes a Tx panic when a record is appended outside Write. It is for tests.
	RequireWrite bool
}

// Journal is the log, the state that its records give, and the lock that guards both.
type Journal struct {
	o      Options
	logger *slog.Logger
	log    *mmaplog.Log
	clock  Clock

	// Lease and Delay are the clocks of the broker. They can be read without the lock.
	Lease LeaseClock
	Delay DelayClock

	segmentBytes uint64
	promised     atomic.Int64 // ring bytes that requests may still append
	void         atomic.Bool  // the state is not that of the log
	snaps        snapshots
	lastEntry    uint64 // see LastEntry

	mu      sync.Mutex
	tx      Tx
	started bool // Start has succeeded; guarded by mu
	// hasLeaderClock says that the delay clock was set by the records of a leader. It is guarded by mu.
	hasLeaderClock bool
}

// CutFile is in a data directory whose log was cut off by a repair since the newest start.
func CutFile(dir string) string { return filepath.Join(dir, "log-was-cut") }

// New makes a journal that is not open yet.
func New(o Options) *Journal {
	j := &Journal{o: o, logger: o.Log.Logger, clock: o.Clock}
	j.snaps.store = snapshot.NewStore(o.Log.FS, filepath.Join(o.Log.Dir, "snapshots"))
	j.tx.j = j
	j.o.Log.Begin = j.begin
	if o.Quorum != nil {
		j.o.Log.Replicated, j.o.Log.End, j.o.Log.OnCommit = true, o.Quorum.End(), o.Quorum.Kick
		j.o.Log.Fetch, j.o.Log.OnDoubt = o.Quorum.Fetch, o.Quorum.Doubt
	}
	return j
}

// Open opens the log, loads the newest good snapshot, and replays the log behind it. Nothing may be appended before
// Start.
func (j *Journal) Open() error {
	var record mmaplog.Record // one for all: it is on the heap
	replay := func(r mmaplog.Record) error {
		record = r
		return j.replay(&record)
	}
	for began := time.Now(); ; time.Sleep(20 * time.Millisecond) {
		l, err := mmaplog.Open(j.o.Log, replay)
		if _, locked := errors.AsType[*mmaplog.LockedError](err); locked && time.Since(began) < j.o.LockWait {
			continue
		}
		if err != nil {
			return err
		}
		j.log = l
		j.Lease.start(j.tx.State.LeaseMs, j.clock.Mono())
		j.Delay.start(time.Duration(j.tx.State.WallMs)*time.Millisecond, j.tx.State.Clocks, readClocksOften(j.clock))
		j.tx.lastMs = j.tx.State.LeaseMs
		return j.check()
	}
}

// replay applies a record that was appended before the start.
func (j *Journal) replay(r *mmaplog.Record) error {
	tx := &j.tx
	if tx.shadow != nil {
		if err := tx.shadow.Apply(&r.Header, r.Assigned, r.Payload); err != nil {
			return err
		}
	}
	if err := tx.State.Apply(&r.Header, r.Assigned, r.Payload); err != nil {
		return err
	}
	if r.Header.Type == codec.TypeEntry {
		j.lastEntry = r.Header.Position
	}
	return j.o.Replayed(r)
}

// Start sets the clocks and begins a new epoch. Then records can be appended. Snapshots that were found to be no good
// are set aside. On the node of a cluster the log must have been resumed, and Start does not wait for the disk.
func (j *Journal) Start() error {
	tx := j.Begin()
	defer tx.finish()
	j.startDelayClock()
	mono := j.clock.Mono()
	j.Lease.start(tx.State.LeaseMs, mono)
	epoch, err := tx.nextEpoch()
	if err != nil {
		return err
	}
	h := codec.Header{Type: codec.TypeEpoch, Epoch: epoch, LeaseMs: j.Lease.Now(), WallMs: j.WallMs(mono)}
	if j.o.Quorum != nil { // every answer waits for this record
		j.log.SetEpoch(epoch)
		j.log.Append(&h, nil, nil, 0)
	} else if err := j.log.Start(epoch, h.LeaseMs, h.WallMs); err != nil {
		return err
	}
	h.Position = j.log.Appended() - codec.HeaderBytes
	tx.follow(&h, nil, nil)
	tx.State.Stamp(&h)
	tx.State.StartEpoch(&h)
	tx.lastWallMs, j.started = h.WallMs, true
	for _, position := range j.snaps.unfit {
		j.setAside(position)
	}
	return nil
}

// Begin takes the lock. End gives it back.
func (j *Journal) Begin() *Tx {
	j.mu.Lock()
	j.tx.stamped = false
	if j.o.Quorum != nil && j.started {
		j.tx.began = j.log.Appended()
	}
	return &j.tx
}

// Unshared is a Tx without the lock, for a start that nobody else takes part in yet.
func (j *Journal) Unshared() *Tx { return &j.tx }

// Log is the log: to read it, to wait for it, and to look after its disk space.
func (j *Journal) Log() *mmaplog.Log { return j.log }

// Stable is the position below which no record is ever taken back, as far as Options.Log.Policy promises that. What
// depends on records below it may be told to clients.
func (j *Journal) Stable() uint64 {
	if j.o.Quorum != nil {
		return j.o.Quorum.Stable()
	}
	return j.log.Committed()
}

// Durable is the position below which the log outlives what Options.Log.Policy promises to outlive: a power loss, or
// only the end of the process.
func (j *Journal) Durable() uint64 {
	if j.o.Log.Policy == mmaplog.SyncNever || j.o.Quorum != nil {
		return j.Stable()
	}
	return j.log.Synced()
}

// SegmentBytes is the size of the log's segments.
func (j *Journal) SegmentBytes() uint64 { return j.segmentBytes }

// WallMs is the delay clock at a moment of the monotonic one. It is cut off to milliseconds here and nowhere before, so
// that it is not ahead of itself after a restart.
func (j *Journal) WallMs(mono time.Duration) int64 { return j.Delay.At(mono).Milliseconds() }

// misfit tells of a record that does not fit the state.
func (j *Journal) misfit(what string) { j.o.Misfit(what) }

// Abort closes the log, if it is open, without writing anything more, as a kill would.
func (j *Journal) Abort() {
	if j.log != nil {
		j.log.Abort()
	}
}

// Close writes what was appended and marks the log as stopped in order.
func (j *Journal) Close() error { return j.log.Close() }

func (j *Journal) newState() *state.State { return state.New(j.segmentBytes, j.misfit) }

// check looks whether all segments are there that the state needs.
func (j *Journal) check() error {
	first, need := j.log.First(), j.tx.State.Topics.LogStart()
	if first == 0 || first < j.log.SegmentEnd(need) {
		return nil // what lies before need is deleted by retention
	}
	return fmt.Errorf("broker: the log begins at position %d, but messages from position %d on are still needed: "+
		"a segment file is missing; restore it from a backup", first, need)
}
