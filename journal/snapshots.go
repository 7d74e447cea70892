package journal

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/longlock"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/snapshot"
	"github.com/leasemq/leasemq/state"
)

// Snapshots. A snapshot at position P is the state that the records below P give. Requests go on while it is taken:
//
//  1. Inside the section the state is frozen. That copies page tables, no pages (package slab).
//  2. Outside, the frozen state is written as rows (codec/rows.go). A page that is changed meanwhile is copied first.
//  3. The snapshot gets its name when it is on the disk, and the log up to P and both indexes are, too.
//
// cleaner.go says how often. Rows have no slots, links or timers, so that a later version can read them: once old log
// is deleted, nothing else has what it said (docs/decisions/005 and 007).
//
// A start loads the newest snapshot and replays the log from P (Engine.begin). One that is damaged, or of another
// log, is set aside, and the one before is taken. One of a newer format stops the start, and so does a log whose
// beginning is gone when no snapshot covers it.
//
// The newest two are kept. The log begins at or before the last record below the older one, so that a start still has
// what it needs when the newest turns out to be damaged.
const keptSnapshots = 2

// leastSnapshotVersion is the format version of a snapshot while the log is older: the rows of its state are written in
// that way. What a later version of the log brought is not in the state then, and so not in the snapshot either.
const leastSnapshotVersion = 2

// keptSnapshot is a published snapshot that a start could begin with.
type keptSnapshot struct {
	position uint64
	last     uint64 // of the last record below position: it must stay readable
	bytes    int64
}

// snapshots is the engine's part in them. mu is held while one is taken; kept is changed under it.
type snapshots struct {
	store *snapshot.Store
	mu    longlock.Mutex
	kept  []keptSnapshot // newest first
	unfit []uint64       // found at the start and no good: set aside when the start has gone well
	// durable is the newest position up to which the log was durable once, as one of those says.
	durable uint64

	newest atomic.Uint64 // position of the newest one; 0: another one is wanted soon
	bytes  atomic.Int64  // its length
	oldest atomic.Int64  // length of the one that goes when there is another; 0: none does
}

// SnapshotReport is what one snapshot came to.
type SnapshotReport struct {
	Position uint64
	Bytes    int64
	Rows     uint64
	Took     time.Duration
	Frozen   time.Duration // how long the section was held for it
}

// Snapshot takes and publishes one, from any goroutine. One at a time: others wait. An error leaves the ones before as
// they were.
func (j *Journal) Snapshot(ctx context.Context) (SnapshotReport, error) {
	s := &j.snaps
	s.mu.Lock()
	defer s.mu.Unlock()
	r, err := j.snapshot(ctx)
	for mmaplog.IsFull(err) && j.log.GiveReserve(j.nextBytes()) > 0 {
		r, err = j.snapshot(ctx)
	}
	if err != nil {
		return r, fmt.Errorf("broker: snapshot: %w", err)
	}
	s.newest.Store(r.Position)
	s.bytes.Store(r.Bytes)
	j.logger.Info("snapshot taken", "position", r.Position, "bytes", r.Bytes, "rows", r.Rows, "took", r.Took, "frozen", r.Frozen)
	return r, nil
}

// SnapshotRoom is the disk space that it takes to have keptSnapshots of the state as it is, at most: before that no
// log can go. One more than that is there for a moment.
func (tx *Tx) SnapshotRoom() int64 {
	one := snapshot.MostBytes(tx.State.RowBytes())
	return one + max(one-tx.j.snaps.oldest.Load(), 0)
}

// nextBytes is the length of a snapshot of the state as it is, at most.
func (j *Journal) nextBytes() int64 {
	tx := j.Begin()
	defer tx.finish()
	return snapshot.MostBytes(tx.State.RowBytes())
}

// Newest is the position and the length in bytes of the newest snapshot; 0, 0: there is none.
func (j *Journal) Newest() (position uint64, bytes int64) {
	return j.snaps.newest.Load(), j.snaps.bytes.Load()
}

// SnapshotPath is the file of the snapshot at a position.
func (j *Journal) SnapshotPath(position uint64) string { return j.snaps.store.Path(position) }

// rowsOf is emit without the rows that a format version does not have and a start can do without.
func rowsOf(version uint32, emit state.Emit) state.Emit {
	if version >= 7 {
		return emit
	}
	return func(kind codec.RowKind, row []byte) error {
		if kind == codec.RowEndings || kind == codec.RowShortened && version < 5 {
			return nil
		}
		return emit(kind, row)
	}
}

// until is emit, which fails when ctx has ended.
func until(ctx context.Context, emit state.Emit) state.Emit {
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
		err = view.Rows(rowsOf(head.Version, until(ctx, w.Row)))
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
	if err == nil && j.void.Load() {
		err = errors.New("the state is not that of the log")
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

// freeze takes a view of the state. It is nil when the engine has failed.
func (j *Journal) freeze(r *SnapshotReport) (head snapshot.Head, view *state.View) {
	tx := j.Begin()
	defer tx.finish()
	began := time.Now()
	tx.dropView()
	last, crc := j.log.Last()
	_, single := snapshot.Formats() // the segments of a cluster have a later version, which adds no rows
	head = snapshot.Head{
		Version:  max(min(j.log.Version(), uint32(single)), leastSnapshotVersion, tx.State.Format()),
		Position: j.log.Appended(), LastPosition: last, LastCRC: crc,
		Epoch: tx.State.Epoch, LeaseMs: tx.State.LeaseMs, WallMs: tx.State.WallMs,
	}
	tx.writing = true
	view = tx.State.Freeze()
	r.Frozen = time.Since(began)
	return head, view
}

func (j *Journal) thaw() {
	tx := j.Begin()
	defer tx.finish()
	tx.State.Thaw()
	tx.writing = false
}

// keep notes a published snapshot and removes those that are no longer needed.
func (j *Journal) keep(k keptSnapshot) {
	s := &j.snaps
	if len(s.kept) > 0 && s.kept[0].position == k.position {
		s.kept[0] = k // the same state again
	} else {
		s.kept = append([]keptSnapshot{k}, s.kept...)
	}
	if len(s.kept) > keptSnapshots {
		s.kept = s.kept[:keptSnapshots]
	}
	s.noteOldest()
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

func (s *snapshots) noteOldest() {
	var bytes int64
	if len(s.kept) == keptSnapshots {
		bytes = s.kept[keptSnapshots-1].bytes
	}
	s.oldest.Store(bytes)
}

// Pinned is the position from which on the log must stay for the kept snapshots: nothing may go while there are fewer
// than keptSnapshots. Each of them is read back before the answer, because what goes can be had from nowhere else.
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
				s.kept = append(s.kept[:i:i], s.kept[i+1:]...)
				s.noteOldest()
				j.setAside(k.position)
				s.newest.Store(0) // another one, soon
			}
			return 0, false
		}
	}
	return s.kept[len(s.kept)-1].last, true
}

// Covered tells whether the kept snapshots stand for the log below a position, without reading them.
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

// begin chooses the snapshot that recovery begins with: the newest that is good and belongs to this log. It fills the
// state from it. Without one the whole log is replayed, if all of it is there.
func (j *Journal) begin(found *mmaplog.Found) (mmaplog.From, error) {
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
		head, err := j.tryBegin(found, position, from.Position == 0)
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
		case isUnfit(err):
			j.logger.Error("a snapshot cannot be used: trying the previous one", "position", position, "error", err)
			why = append(why, err.Error())
			s.unfit = append(s.unfit, position) // it stays where it is until it is sure that nobody needs it
		case j.o.Quorum != nil: // a node must not conclude from a failed read that its data is lost
			return from, err
		default: // it cannot be read now; it may be read another time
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
	j.lastEntry = from.LastPosition
	if err := j.o.Found(found, from); err != nil {
		return from, err
	}
	s.newest.Store(from.Position)
	if len(s.kept) > 0 {
		s.bytes.Store(s.kept[0].bytes)
	}
	s.noteOldest()
	return from, nil
}

// ErrLogGone says that there is a snapshot, which is taken of a log, and not a single segment of one: a volume that was not mounted,
// mostly. A start would begin an empty log.
var ErrLogGone = errors.New("broker: the log has no segment files, but there is a snapshot: " +
	"restore or mount the log directory, or move the snapshots away to start empty and lose all messages")

// UncoveredError says that the beginning of the log is gone and that no snapshot stands for it: the state cannot be had.
type UncoveredError struct {
	First     uint64   // position at which the log begins
	Snapshots []string // why those that there are do not do
}

func (e *UncoveredError) Error() string {
	what := "there is no snapshot"
	if len(e.Snapshots) > 0 {
		what = strings.Join(e.Snapshots, "; ")
	}
	return fmt.Sprintf("broker: the log begins at position %d and no usable snapshot covers the deleted part: %s. "+
		"Restore the snapshots directory from a backup.", e.First, what)
}

// unfitError says that a snapshot does not belong to the log that is there.
type unfitError struct{ error }

func isUnfit(err error) bool {
	if _, unfit := errors.AsType[unfitError](err); unfit {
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

// tryBegin looks whether a snapshot is good and of this log. With load the state is made from it.
func (j *Journal) tryBegin(found *mmaplog.Found, position uint64, load bool) (head snapshot.Head, err error) {
	store := j.snaps.store
	if head, err = store.Head(position); err != nil {
		return head, err
	}
	h, err := found.ReadHeader(head.LastPosition)
	switch {
	case errors.Is(err, mmaplog.ErrRemoved) && head.Position == found.First: // the record went with its segment
	case head.Position < found.First, errors.Is(err, mmaplog.ErrRemoved):
		return head, unfitError{fmt.Errorf("the snapshot at position %d is older than the log, which begins at %d", head.Position, found.First)}
	case err != nil:
		if _, bad := errors.AsType[*mmaplog.RecordError](err); !bad {
			return head, err
		}
		if err := store.Verify(position); err != nil {
			return head, err
		}
		// It was published when the log was durable up to there. If the log ends before that, some of it is gone.
		j.snaps.durable = max(j.snaps.durable, head.Position)
		return head, unfitError{fmt.Errorf("the snapshot at position %d reaches beyond the log: %w", head.Position, err)}
	case h.CRC != head.LastCRC:
		return head, unfitError{fmt.Errorf("the snapshot at position %d belongs to another log: "+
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
		return nil, unfitError{fmt.Errorf("the snapshot at position %d: %w", position, err)}
	}
	return f, nil
}
