package journal

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/snapshot"
	"github.com/leasemq/leasemq/internal/system/longlock"
	"github.com/leasemq/leasemq/mmaplog"
)

// A snapshot at position P holds the state that results from the records below P. The broker keeps serving requests
// while it takes one:
//
//  1. Under the journal lock, the state is frozen. Freezing copies only page tables (see package slab).
//  2. Without the lock, the frozen state is written as rows (codec/rows.go). A page that changes meanwhile is copied
//     first.
//  3. The snapshot is published under its final name once the file, the log up to P and both indexes are durable.
//
// The broker's cleaner decides when to take one. Rows contain no slots, links or timers, so that later releases can
// read them. That matters because a snapshot is the only copy of the state once old segments are deleted (see
// docs/decisions/005 and 007).
//
// Recovery loads the newest snapshot and replays the log from P (see loadSnapshot). If that snapshot is damaged or
// belongs to another log, recovery sets it aside and uses the previous one. Recovery fails if a snapshot has a newer
// format, or if the beginning of the log was deleted and no snapshot covers it.
//
// The two newest snapshots are kept. The log is kept from the last record below the older one, so that recovery still
// works if the newer one turns out to be damaged.
const keptSnapshots = 2

// keptSnapshot describes a published snapshot from which recovery could start.
type keptSnapshot struct {
	position uint64
	last     uint64 // the position of the last record below position, which must stay readable
	bytes    int64
}

// snapshots tracks the journal's snapshot files. mu is held while a snapshot is taken, and guards kept and
// unreadable.
type snapshots struct {
	store    *snapshot.Store
	mu       longlock.Mutex
	kept     []keptSnapshot // newest first
	unusable []uint64       // the snapshots that Open could not use; Start sets them aside
	// unreadable lists the snapshots that CheckSnapshots could not read. The next snapshot sets them aside.
	unreadable []uint64
	// durable is the highest position of an intact snapshot that lies beyond the end of the log. Such a snapshot proves
	// that the log was once durable up to there.
	durable uint64

	newest      atomic.Uint64 // the position of the newest snapshot; 0 asks for a new one soon
	newestBytes atomic.Int64  // the size of the newest snapshot
	oldestBytes atomic.Int64  // the size of the snapshot that the next one will replace, or 0
}

// SnapshotReport describes a snapshot that was taken.
type SnapshotReport struct {
	Position uint64
	Bytes    int64
	Rows     uint64
	Took     time.Duration
	Frozen   time.Duration // how long the journal lock was held to freeze the state
}

// Snapshot takes and publishes a snapshot. Any goroutine may call it, and concurrent calls run one after another. If it
// fails, the earlier snapshots are unchanged.
func (j *Journal) Snapshot(ctx context.Context) (SnapshotReport, error) {
	s := &j.snaps
	s.mu.Lock()
	defer s.mu.Unlock()
	r, err := j.snapshot(ctx)
	for mmaplog.IsFull(err) && j.log.GiveReserve(j.maxSnapshotBytes()) > 0 {
		r, err = j.snapshot(ctx)
	}
	if err != nil {
		return r, fmt.Errorf("broker: snapshot: %w", err)
	}
	s.newest.Store(r.Position)
	s.newestBytes.Store(r.Bytes)
	j.logger.Info("snapshot taken", "position", r.Position, "bytes", r.Bytes, "rows", r.Rows, "took", r.Took, "frozen", r.Frozen)
	return r, nil
}

// SnapshotRoom returns an upper bound of the free disk space needed to take keptSnapshots snapshots of the current
// state, which retention requires before it can delete segments. The bound allows for the one extra snapshot that
// exists until the oldest is deleted.
func (tx *Tx) SnapshotRoom() int64 {
	one := snapshot.MostBytes(tx.State.RowBytes())
	return one + max(one-tx.j.snaps.oldestBytes.Load(), 0)
}

// maxSnapshotBytes returns an upper bound of the size of a snapshot of the current state.
func (j *Journal) maxSnapshotBytes() int64 {
	tx := j.Begin()
	defer tx.finish()
	return snapshot.MostBytes(tx.State.RowBytes())
}

// Newest returns the position and size of the newest snapshot, or zeros if there is none.
func (j *Journal) Newest() (position uint64, bytes int64) {
	return j.snaps.newest.Load(), j.snaps.newestBytes.Load()
}

// ReplayFrom returns the position of the oldest record that a start would read: the last one before the newest snapshot.
// It returns 0 if there is no snapshot, and waits for one that is being taken.
func (j *Journal) ReplayFrom() uint64 {
	s := &j.snaps
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.kept) == 0 {
		return 0
	}
	return s.kept[0].last
}

// SnapshotPath returns the path of the snapshot at a position.
func (j *Journal) SnapshotPath(position uint64) string { return j.snaps.store.Path(position) }

// optionalRowsSince has the first format version of each row that an older snapshot can do without.
var optionalRowsSince = [256]uint32{
	codec.RowShortened: 5, codec.RowEndings: 7, codec.RowJobDeadline: 9, codec.RowPastAttempts: 9, codec.RowRetried: 9,
	codec.RowFormerTopic: 11, codec.RowFinishedJob: 12, codec.RowFinishedStep: 12, codec.RowKeyHolder: 12,
	codec.RowKeyRecord: 13, codec.RowTakenKey: 14, codec.RowCheckpointSums: 15, codec.RowKeyTag: 16,
}

// filterRows wraps emit to drop the optional rows that the given format version does not have.
func filterRows(version uint32, emit state.Emit) state.Emit {
	return func(kind codec.RowKind, row []byte) error {
		if version < optionalRowsSince[kind] {
			return nil
		}
		return emit(kind, row)
	}
}

// withContext wraps emit to fail once ctx has ended.
func withContext(ctx context.Context, emit state.Emit) state.Emit {
	return func(kind codec.RowKind, row []byte) error {
		if err := ctx.Err(); err != nil {
			return err
		}
		return emit(kind, row)
	}
}

func (j *Journal) snapshot(ctx context.Context) (r SnapshotReport, err error) {
	began := time.Now()
	head, view := j.freeze(&r)
	w, err := j.snaps.store.Create(head)
	if err == nil {
		err = view.Rows(filterRows(head.Version, withContext(ctx, w.Row)))
	}
	j.thaw()
	if w == nil {
		return r, err
	}
	if err == nil {
		err = w.Finish()
	}
	if err == nil {
		err = j.o.Sync(ctx)
	}
	if err == nil {
		err = j.Await(ctx, head.Position)
	}
	if err == nil && j.diverged.Load() {
		err = errors.New("the state no longer matches the log")
	}
	if err != nil {
		return r, errors.Join(err, w.Abort())
	}
	if err := w.Publish(); err != nil {
		return r, errors.Join(err, w.Abort())
	}
	r.Position, r.Bytes, r.Rows, r.Took = head.Position, w.Bytes(), w.Rows(), time.Since(began)
	j.keep(keptSnapshot{head.Position, head.LastPosition, w.Bytes()})
	return r, nil
}

// freeze freezes the state, and returns a view of it and the head for its snapshot. The caller must call thaw.
func (j *Journal) freeze(r *SnapshotReport) (head snapshot.Head, view *state.View) {
	tx := j.Begin()
	defer tx.finish()
	began := time.Now()
	tx.dropView()
	last, crc := j.log.Last()
	head = snapshot.Head{
		Version:  max(j.Format(), codec.BaseFormat),
		Position: j.log.Appended(), LastPosition: last, LastCRC: crc,
		Epoch: tx.State.Epoch, LeaseMs: tx.State.LeaseMs, WallMs: tx.State.WallMs,
	}
	tx.snapshotting = true
	view = tx.State.Freeze()
	r.Frozen = time.Since(began)
	return head, view
}

func (j *Journal) thaw() {
	tx := j.Begin()
	defer tx.finish()
	tx.State.Thaw()
	tx.snapshotting = false
}

// keep adds a published snapshot to kept, and deletes the snapshots that are no longer needed.
func (j *Journal) keep(k keptSnapshot) {
	s := &j.snaps
	if len(s.kept) > 0 && s.kept[0].position == k.position {
		s.kept[0] = k // the log has not grown since the last snapshot
	} else {
		s.kept = append([]keptSnapshot{k}, s.kept...)
	}
	if len(s.kept) > keptSnapshots {
		s.kept = s.kept[:keptSnapshots]
	}
	s.updateOldestBytes()
	for _, p := range s.unreadable {
		if p != k.position { // otherwise k has replaced the file
			j.setAside(p)
		}
	}
	s.unreadable = nil
	list, err := s.store.List()
	if err != nil {
		j.logger.Warn("cannot list the snapshots to remove old ones", "error", err)
		return
	}
	for _, p := range list {
		if p < s.kept[len(s.kept)-1].position && len(s.kept) == keptSnapshots {
			if err := s.store.Remove(p); err != nil {
				j.logger.Warn("cannot remove an old snapshot", "error", err)
			}
		}
	}
}

func (s *snapshots) updateOldestBytes() {
	var bytes int64
	if len(s.kept) == keptSnapshots {
		bytes = s.kept[keptSnapshots-1].bytes
	}
	s.oldestBytes.Store(bytes)
}

// Pinned returns the position from which the log must be retained for the kept snapshots. It first verifies each of
// them by reading it, because they will be the only copy of the state in the deleted segments. ok is false, and nothing
// may be deleted, if there are fewer than keptSnapshots or one fails verification.
func (j *Journal) Pinned() (position uint64, ok bool) {
	s := &j.snaps
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.kept) < keptSnapshots {
		return 0, false
	}
	for i, k := range s.kept {
		if err := s.store.Verify(k.position); err != nil {
			j.logger.Error("a snapshot failed verification: no segments are deleted until there are newer snapshots",
				"position", k.position, "error", err)
			if _, damaged := errors.AsType[*snapshot.DamagedError](err); damaged {
				j.dropKept(i)
			}
			return 0, false
		}
	}
	return s.kept[len(s.kept)-1].last, true
}

// Covered reports whether the kept snapshots make the log below position unnecessary. It does not verify them.
func (j *Journal) Covered(position uint64) bool {
	s := &j.snaps
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.kept) == keptSnapshots && s.kept[keptSnapshots-1].last >= position
}

func (j *Journal) setAside(position uint64) {
	name, err := j.snaps.store.SetAside(position)
	if err != nil {
		j.logger.Warn("cannot set an unusable snapshot aside", "position", position, "error", err)
		return
	}
	j.logger.Warn("an unusable snapshot was set aside", "position", position, "name", name)
}

// loadSnapshot implements mmaplog.Options.Begin. It loads the state from the newest valid snapshot that belongs to this
// log, and returns where the replay begins. Without such a snapshot the whole log is replayed, which is an error if its
// beginning was deleted.
func (j *Journal) loadSnapshot(found *mmaplog.Found) (mmaplog.From, error) {
	s := &j.snaps
	j.segmentBytes = uint64(found.SegmentBytes)
	tx := &j.tx
	tx.State = j.newState()
	if j.o.Verify {
		tx.shadow = j.newState()
	}
	if err := s.store.Open(); err != nil {
		return mmaplog.From{}, err
	}
	list, err := s.store.List()
	if err != nil {
		return mmaplog.From{}, err
	}
	var from mmaplog.From
	var why []string
	if found.First == 0 && len(list) > 0 {
		return from, fmt.Errorf("%w: %s", ErrLogGone, s.store.Path(list[0]))
	}
	for _, position := range list {
		if len(s.kept) == keptSnapshots {
			break
		}
		head, err := j.trySnapshot(found, position, from.Position == 0)
		switch {
		case err == nil && from.Position == 0:
			from = mmaplog.From{
				Position: head.Position, LastPosition: head.LastPosition, LastCRC: head.LastCRC,
				Epoch: head.Epoch, LeaseMs: head.LeaseMs, WallMs: head.WallMs,
			}
			fallthrough
		case err == nil:
			s.kept = append(s.kept, keptSnapshot{position, head.LastPosition, s.store.Size(position)})
		case isNewer(err):
			return from, err
		case isUnusable(err):
			j.logger.Error("a snapshot cannot be used: trying the previous one", "position", position, "error", err)
			why = append(why, err.Error())
			s.unusable = append(s.unusable, position) // it is moved only after recovery has succeeded without it
		case j.o.Quorum != nil: // a node must not conclude from a failed read that its data is lost
			return from, err
		default: // the read error may be temporary, so the file stays
			j.logger.Error("a snapshot cannot be read: trying the previous one", "position", position, "error", err)
			why = append(why, err.Error())
		}
	}
	if from.Position == 0 && found.First > mmaplog.FirstPosition {
		return from, &UncoveredError{First: found.First, Snapshots: why}
	}
	if from.Durable = s.durable; j.o.Quorum != nil {
		from.Durable = max(s.durable, j.o.Quorum.Flushed())
	}
	// A cluster node publishes a snapshot only when an entry covers it. Unless the replay finds one, it ends here.
	j.lastEntry, j.openedAt, j.committed = from.LastPosition, found.First, from.Position
	if err := j.o.Found(found, from); err != nil {
		return from, err
	}
	s.newest.Store(from.Position)
	if len(s.kept) > 0 {
		s.newestBytes.Store(s.kept[0].bytes)
	}
	s.updateOldestBytes()
	return from, nil
}

// ErrLogGone means that the data directory has a snapshot but no segment file, usually because a volume is not mounted.
// Starting would create an empty log.
var ErrLogGone = errors.New("broker: the log has no segment files, but there is a snapshot: " +
	"restore or mount the log directory, or move the snapshots away to start empty and lose all messages")

// UncoveredError means that the beginning of the log was deleted and no usable snapshot covers it, so the state cannot
// be recovered.
type UncoveredError struct {
	First     uint64   // the position at which the log begins
	Snapshots []string // why each existing snapshot is unusable
}

func (e *UncoveredError) Error() string {
	what := "there is no snapshot"
	if len(e.Snapshots) > 0 {
		what = strings.Join(e.Snapshots, "; ")
	}
	return fmt.Sprintf("broker: the log begins at position %d and no usable snapshot covers the deleted part: %s. "+
		"Restore the snapshots directory from a backup.", e.First, what)
}

// unusableError means that a snapshot does not match the log, or that its rows are inconsistent.
type unusableError struct{ error }

func isUnusable(err error) bool {
	if _, unusable := errors.AsType[unusableError](err); unusable {
		return true
	}
	if _, row := errors.AsType[*snapshot.RowError](err); row {
		return true
	}
	_, damaged := errors.AsType[*snapshot.DamagedError](err)
	return damaged
}

func isNewer(err error) bool {
	_, newer := errors.AsType[*snapshot.VersionError](err)
	return newer
}

// trySnapshot checks that the snapshot at position is valid and belongs to this log. If load is true, it also replaces
// the state with that of the snapshot.
func (j *Journal) trySnapshot(found *mmaplog.Found, position uint64, load bool) (head snapshot.Head, err error) {
	store := j.snaps.store
	if head, err = store.Head(position); err != nil {
		return head, err
	}
	h, err := found.ReadHeader(head.LastPosition)
	switch {
	case errors.Is(err, mmaplog.ErrRemoved) && head.Position == found.First: // the record's segment was deleted
	case head.Position < found.First, errors.Is(err, mmaplog.ErrRemoved):
		return head, unusableError{fmt.Errorf("the snapshot at position %d is older than the log, which begins at %d", head.Position, found.First)}
	case err != nil:
		if _, bad := errors.AsType[*mmaplog.RecordError](err); !bad {
			return head, err
		}
		if err := store.Verify(position); err != nil {
			return head, err
		}
		// The log was durable up to this position when the snapshot was published. If it ends earlier, data is lost.
		j.snaps.durable = max(j.snaps.durable, head.Position)
		return head, unusableError{fmt.Errorf("the snapshot at position %d reaches beyond the log: %w", head.Position, err)}
	case h.CRC != head.LastCRC:
		return head, unusableError{fmt.Errorf("the snapshot at position %d belongs to another log: "+
			"the record at position %d does not match", head.Position, head.LastPosition)}
	}
	if !load {
		return head, store.Verify(position)
	}
	began := time.Now()
	f, err := j.loadState(position, head)
	if err != nil {
		return head, err
	}
	if j.tx.shadow != nil {
		shadow, err := j.loadState(position, head)
		if err != nil {
			return head, err
		}
		j.tx.shadow = shadow
	}
	j.tx.State = f
	j.logger.Info("snapshot loaded", "position", position, "unsettled", j.tx.State.Leases.Unsettled(), "took", time.Since(began))
	return head, nil
}

func (j *Journal) loadState(position uint64, head snapshot.Head) (*state.State, error) {
	f := j.newState()
	l := f.Load(head.Epoch, head.LeaseMs, head.WallMs)
	if _, err := j.snaps.store.Read(position, l.Row); err != nil {
		return nil, err
	}
	if err := l.Finish(); err != nil {
		return nil, unusableError{fmt.Errorf("the snapshot at position %d: %w", position, err)}
	}
	return f, nil
}
