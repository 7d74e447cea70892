// Package journal keeps the log and the in-memory state consistent with each other. One call appends a record and
// applies it, under one lock, so the state changes in log order. The package also contains the clocks that stamp
// records, the epochs, and the snapshots that replace the old part of the log.
//
// To change the state, begin a Tx, read Tx.State, and append a record of the decision:
//
//	tx := j.Begin()
//	end, err := tx.Write(Need{Bytes: n, Disk: ForState}, func(tx *Tx) { tx.Append(&record) })
//	deferred := tx.End()
//
// Nothing else appends to the log, so replicated records also enter here (cluster.go).
//
// # Invariants
//
//   - The state is the result of applying all appended records, including those that are not yet stable.
//   - A write reserves its space in the log's buffer first, so an append never finds the buffer full.
//   - A snapshot is published only when the log below its position is durable.
//
// # Locks
//
// Begin takes the journal lock, and Tx.End releases it. Its holder must not wait for the disk or the network, make a
// system call, or wake a goroutine; Tx.Later defers such work. The snapshot lock (snapshots.mu) is held during disk
// I/O, and is taken before the journal lock.
package journal

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/quorum"
	"github.com/leasemq/leasemq/internal/storage/snapshot"
	"github.com/leasemq/leasemq/mmaplog"
)

// Options configure a journal.
type Options struct {
	Log   mmaplog.Options // the journal sets Log.Begin itself
	Clock Clock
	// LockWait is how long Open waits for another process to unlock the data directory.
	LockWait time.Duration
	// Quorum is set on the node of a cluster, and is nil on a single broker.
	Quorum quorum.Quorum
	// MaxKeptKeys is passed to state.State.LimitKeptKeys, unless it is 0.
	MaxKeptKeys int

	// Found is called after the snapshot, if any, has been loaded, and before the rest of the log is replayed.
	Found func(found *mmaplog.Found, from mmaplog.From) error
	// Replayed is called for each replayed record after it has been applied. r is valid only during the call.
	Replayed func(r *mmaplog.Record) error
	// Sync is called before a snapshot is published. It must make the indexes of the records below the snapshot's
	// position durable, because recovery needs them too.
	Sync func(ctx context.Context) error
	// Misfit is called with a description of the problem when a record contradicts the state and therefore has no
	// effect. It runs under the journal lock.
	Misfit func(what string)
	// CheckDisk returns an error if the disk has no room for a write. It runs under the journal lock. If CheckDisk is
	// nil, no write is refused for lack of disk space.
	CheckDisk func(Need) error
	// Failed reports whether the broker has failed, so that every write must be refused. It may be nil.
	Failed func() bool

	// Verify and Observe are for tests. Verify keeps a shadow state, to which records are applied as in a replay.
	// Observe is called after each record with the end of the log and a function that hashes the shadow state.
	Verify  bool
	Observe func(end uint64, hash func() state.Hash)
	// RequireWrite makes a Tx panic when a record is appended outside Write. It is for tests.
	RequireWrite bool
}

// Journal holds the log, the state that results from its records, and the lock that guards both.
type Journal struct {
	o      Options
	logger *slog.Logger
	log    *mmaplog.Log
	clock  Clock

	// Lease and Delay are the clocks of the broker. They can be read without the lock.
	Lease LeaseClock
	Delay DelayClock

	segmentBytes  uint64
	reservedBytes atomic.Int64 // bytes of the log's buffer that are reserved by Promise and Claim
	diverged      atomic.Bool  // a panic has left the state inconsistent with the log
	snaps         snapshots
	lastEntry     uint64 // see LastEntry
	openedAt      uint64 // position of the first record when the log was opened
	committed     uint64 // see CommittedAtOpen
	// idSalt has the random digits of new message ids. It is not stored, so that the copies of a data directory differ.
	idSalt uint64

	mu      sync.Mutex
	tx      Tx
	started bool // Start has succeeded; guarded by mu
	// hasLeaderClock says that the delay clock was set by the records of a leader. It is guarded by mu.
	hasLeaderClock bool
}

// CutFile returns the path of a marker file. It exists if the log may have lost its end since the last start, through a
// repair, a restore or a promotion. Its content names the latter two, so a later repair must keep it.
func CutFile(dir string) string { return filepath.Join(dir, "log-was-cut") }

// New returns a journal. Call Open next.
func New(o Options) *Journal {
	j := &Journal{o: o, logger: o.Log.Logger, clock: o.Clock, idSalt: rand.Uint64()}
	j.snaps.store = snapshot.NewStore(o.Log.FS, filepath.Join(o.Log.Dir, "snapshots"))
	j.tx.j = j
	j.o.Log.Begin = j.loadSnapshot
	if o.Quorum != nil {
		j.o.Log.Replicated, j.o.Log.End, j.o.Log.OnCommit = true, o.Quorum.End(), o.Quorum.Kick
		j.o.Log.Fetch, j.o.Log.FetchFile, j.o.Log.OnDoubt = o.Quorum.Fetch, o.Quorum.FetchFile, o.Quorum.Doubt
		if standby, ok := o.Quorum.(quorum.Standby); ok {
			j.o.Log.SourceVersion = standby.SourceVersion()
		}
	}
	return j
}

// Open opens the log, loads the newest valid snapshot, and replays the records after it. Nothing may be appended before
// Start.
func (j *Journal) Open() error {
	var record mmaplog.Record // reused, because it escapes to the heap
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
		j.Delay.start(time.Duration(j.tx.State.WallMs)*time.Millisecond, j.tx.State.Clocks, readClocksPrecisely(j.clock))
		j.tx.lastLeaseMs = j.tx.State.LeaseMs
		return j.checkLogStart()
	}
}

// replay applies a record that recovery has read from the log.
func (j *Journal) replay(r *mmaplog.Record) error {
	tx := &j.tx
	if tx.shadow != nil {
		if err := tx.shadow.Apply(&r.Header, r.Assigned, r.Payload); err != nil {
			return err
		}
	}
	if r.Header.Type == codec.TypeRetain && tx.State.Topics.LogStart()/j.segmentBytes < j.openedAt/j.segmentBytes {
		j.committed = r.Header.Position + 1 // a segment that the state still needs was deleted after this record
	}
	if err := tx.State.Apply(&r.Header, r.Assigned, r.Payload); err != nil {
		return err
	}
	if r.Header.Type == codec.TypeEntry {
		j.lastEntry = r.Header.Position
	}
	return j.o.Replayed(r)
}

// Start sets the clocks and begins a new epoch, after which records can be appended. It also sets aside the snapshots
// that Open found unusable. On a cluster node, the log must have been resumed, and Start does not wait for the disk.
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
	tx.applyToShadow(&h, nil, nil)
	tx.State.Stamp(&h)
	tx.State.StartEpoch(&h)
	tx.lastWallMs, j.started = h.WallMs, true
	for _, position := range j.snaps.unusable {
		j.setAside(position)
	}
	return nil
}

// Begin takes the journal lock. Tx.End releases it.
func (j *Journal) Begin() *Tx {
	j.mu.Lock()
	j.tx.stamped = false
	if j.o.Quorum != nil && j.started {
		j.tx.appendedAtBegin = j.log.Appended()
	}
	return &j.tx
}

// Unshared returns the journal's Tx without taking the lock. It is for startup, before other goroutines use the
// journal.
func (j *Journal) Unshared() *Tx { return &j.tx }

// Log returns the log, for reading it, waiting for it and managing its disk space. Callers must not append to it.
func (j *Journal) Log() *mmaplog.Log { return j.log }

// Stable returns the position below which records cannot be lost, within the guarantee of Options.Log.Policy. An answer
// may be sent once the records that it depends on are below this position.
func (j *Journal) Stable() uint64 {
	if j.o.Quorum != nil {
		return j.o.Quorum.Stable()
	}
	return j.log.Committed()
}

// StableTarget returns a position that Stable will reach without a further write, unless the disk or the cluster fails.
func (j *Journal) StableTarget() uint64 {
	if j.o.Quorum != nil {
		return j.log.Appended()
	}
	return j.log.CommitTarget()
}

// Durable returns the position below which the log survives a power loss. With mmaplog.SyncNever it only survives a
// crash of the process, and in a cluster Durable equals Stable.
func (j *Journal) Durable() uint64 {
	if j.o.Log.Policy == mmaplog.SyncNever || j.o.Quorum != nil {
		return j.Stable()
	}
	return j.log.Synced()
}

// SegmentBytes returns the size of the log's segments.
func (j *Journal) SegmentBytes() uint64 { return j.segmentBytes }

// WallMs returns the delay clock at the monotonic time mono. The value is truncated to milliseconds only here, at the
// last step, so that the clock does not gain time across a restart.
func (j *Journal) WallMs(mono time.Duration) int64 { return j.Delay.At(mono).Milliseconds() }

// misfit reports a record that contradicts the state.
func (j *Journal) misfit(what string) { j.o.Misfit(what) }

// Abort closes the log, if it is open, without writing anything more, as if the process had been killed.
func (j *Journal) Abort() {
	if j.log != nil {
		j.log.Abort()
	}
}

// Close flushes the appended records and closes the log cleanly.
func (j *Journal) Close() error { return j.log.Close() }

func (j *Journal) newState() *state.State {
	st := state.New(j.segmentBytes, j.misfit)
	if j.o.MaxKeptKeys != 0 {
		st.LimitKeptKeys(j.o.MaxKeptKeys)
	}
	return st
}

// checkLogStart returns an error if the oldest segments that the state still needs are missing.
func (j *Journal) checkLogStart() error {
	first, need := j.log.First(), j.tx.State.Topics.LogStart()
	if first == 0 || first < j.log.SegmentEnd(need) {
		return nil // retention deletes only what lies before need
	}
	if j.o.Quorum != nil { // the node then asks for a copy
		base := need - need%j.segmentBytes
		return &mmaplog.DamageError{File: mmaplog.SegmentPath(j.o.Log.Dir, base), Position: base, What: "the segment is missing"}
	}
	return fmt.Errorf("broker: the log begins at position %d, but messages from position %d on are still needed: "+
		"a segment file is missing; restore it from a backup", first, need)
}
