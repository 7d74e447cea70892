package standby

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/broker"
	"github.com/leasemq/leasemq/client"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/quorum"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

const (
	// minPause is the least time between two requests, which lets a near source send larger pieces.
	minPause = 10 * time.Millisecond
	// watchInterval is how often the standby checks its disk and updates its lag.
	watchInterval = 100 * time.Millisecond
	// saveInterval is how often the mark gets the time as of which the copy is complete.
	saveInterval = 2 * time.Second
	// flushTime bounds the last flush, which a full disk may never finish.
	flushTime = 5 * time.Second
)

// follower appends the source's records to an open engine. One goroutine asks and applies in turn, while the log flushes
// in the background.
type follower struct {
	*Standby
	engine *broker.Engine
	log    *mmaplog.Log
	store  quorum.Store

	last         codec.Header // of the newest record in the log
	partial      []byte       // the beginning of the next record, if that needs several answers
	final        uint64       // Mark.Final as it is on the disk
	storedBefore uint64       // Mark.Stored when the engine was opened
	asked        uint32       // number of the last request

	sourceAheadMs atomic.Int64 // for Mark.SourceAheadMs
	answered      atomic.Bool  // the source has answered at Options.Source
	markMu        sync.Mutex   // guards Standby.mark and its file
}

// follow opens the engine, and feeds it until ctx ends or the standby cannot go on.
func (s *Standby) follow(ctx context.Context) error {
	running, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	q := &alone{Standby: s, ctx: running}
	engine, err := s.open(ctx, q)
	if err != nil {
		return err
	}
	q.log.Store(engine.Log())
	if s.mark, err = readMark(s.dir); err != nil { // the directory was unlocked for a moment
		return errors.Join(err, engine.Close())
	}
	f := &follower{Standby: s, engine: engine, log: engine.Log(), store: q.store, final: s.mark.Final}
	s.progress.begin(s.mark.CompleteAt, true)
	f.storedBefore = s.mark.Stored
	s.damage.setLostTail(f.log.Appended() < f.storedBefore)
	var watching sync.WaitGroup
	watching.Go(func() { stop(f.watch(running)) })
	watching.Go(func() { f.repairWhileOpen(running) })
	stop(f.run(running))
	watching.Wait()
	closeErr := f.close()
	if ctx.Err() != nil || closeErr != nil && errors.Is(context.Cause(running), errNewVersion) {
		return closeErr
	}
	return context.Cause(running)
}

// errNewVersion means that the engine must be opened again, to give its next segments the version of the source's.
var errNewVersion = errors.New("the source has begun a new data format")

// watch keeps the lag and the mark current. It returns an error when the engine can store no more, and nil when ctx
// ends.
func (f *follower) watch(ctx context.Context) error {
	for savedAt := time.Now(); sleep(ctx, watchInterval) == nil; {
		f.progress.noteStored(f.log.Synced())
		if err := f.engine.Err(); err != nil {
			return err
		}
		if f.store.DiskIsShort() { // a promoted broker needs the rest to deliver its backlog
			return fmt.Errorf("the disk of %s is full. The copy is intact: add space, and start the standby again", f.dir)
		}
		if time.Since(savedAt) >= saveInterval {
			if err := f.saveProgress(); err != nil {
				return err
			}
			savedAt = time.Now()
		}
	}
	return nil
}

func (f *follower) run(ctx context.Context) (err error) {
	position, _ := f.log.Last()
	if f.last, err = f.log.ReadHeader(position); err != nil {
		return err
	}
	if f.log.Appended() < f.final {
		if err := f.saveFinal(0, false); err != nil {
			return err
		}
	}
	if err := f.save(f.takeOwnID); err != nil {
		return err
	}
	c, err := f.connect(ctx)
	if err != nil {
		return err
	}
	f.logger.Info("following the source", "source", f.Source, "data", f.dir, "position", f.log.Appended())
	for err == nil {
		next := time.Now().Add(minPause)
		if err = f.retry(ctx, func() error { return f.step(ctx, c) }); err == nil {
			err = sleep(ctx, time.Until(next))
		}
	}
	return err
}

// takeOwnID keeps a copy of a standby's directory from speaking for the original.
func (f *follower) takeOwnID(m *Mark) {
	inode := inodeOf(lockPath(f.dir))
	if m.Inode != 0 && m.Inode != inode {
		m.ID = rand.Uint64()
		f.logger.Info("the directory is a copy of another standby's, and follows as a further standby")
	}
	m.Inode = inode
}

// step asks for the next records and applies them.
func (f *follower) step(ctx context.Context, c *client.Client) error {
	f.asked++
	askedAt, stored := time.Now(), f.log.Synced()
	lag := askedAt.Sub(f.progress.noteStored(stored))
	if since := f.damage.since(); !since.IsZero() { // the source must not move to a damaged standby
		lag = max(lag, askedAt.Sub(since)+quorum.MaxReadyLag)
	}
	a, err := f.ask(ctx, c, &protocol.FollowLogRequest{
		Standby: f.mark.ID, Last: f.last.Position, Skip: uint32(len(f.partial)), Stored: stored, Final: f.final,
		Number: f.asked, LagMs: uint64(max(lag.Milliseconds(), 0)),
	})
	if f.final != 0 && (errors.Is(err, errRefused) || err == nil && a.Final != f.final) {
		f.logger.Warn("the planned move is off, and the copy no longer counts as complete")
		if err := f.saveFinal(0, false); err != nil {
			return err
		}
	}
	if err != nil {
		return err
	}
	if err := f.checkContinues(a); err != nil {
		return err
	}
	if a.SegmentVersion > max(f.log.Version(), f.sourceVersion) {
		f.logger.Info("the source has begun a new data format, and the standby follows it", "format", a.SegmentVersion)
		f.sourceVersion = a.SegmentVersion
		return errNewVersion
	}
	f.sourceAheadMs.Store(max(int64(a.AtMs)-time.Now().UnixMilli(), 0))
	f.answered.Store(true)
	if err := f.apply(ctx, a.Data); err != nil {
		return err
	}
	f.damage.setLostTail(f.log.Appended() < f.storedBefore)
	f.anchor.Store(&Anchor{f.last.Position, f.last.Epoch})
	f.progress.noteSource(a.Durable, askedAt.Add(time.Duration(a.WaitedMs)*time.Millisecond))
	if a.Final != f.final && a.Final <= f.log.Appended() && f.damage.since().IsZero() {
		return f.finish(ctx, a.Final, a.Moved)
	}
	return nil
}

// checkContinues returns an error unless the source's log continues the standby's.
func (f *follower) checkContinues(a *protocol.FollowLogAnswer) error {
	var theirs codec.Header
	if len(a.LastHeader) == codec.HeaderBytes {
		theirs = codec.ParseHeader(a.LastHeader)
	}
	if theirs.Synced != f.last.Synced { // each node writes its own promise, and thus its own checksum
		theirs.Synced, theirs.CRC = f.last.Synced, f.last.CRC
	}
	switch {
	case theirs != f.last && f.last.Position < a.First:
		return fmt.Errorf("the source has deleted records that the standby lacks: its log begins at position %d, and the "+
			"standby's ends at %d. The standby was away for too long, or the source was short of space. %s",
			a.First, f.log.Appended(), startAgain)
	case theirs != f.last:
		return fmt.Errorf("the source lacks the standby's last record, at position %d: it was restored or repaired, or is "+
			"a promoted standby. This standby may have newer data. %s", f.last.Position, startAgain)
	}
	return nil
}

// apply verifies the records of an answer and appends them. It keeps a part of a large record for the next call.
func (f *follower) apply(ctx context.Context, data []byte) error {
	if len(f.partial) > 0 {
		data, f.partial = append(f.partial, data...), nil
	}
	if len(data) >= codec.HeaderBytes {
		if size := codec.Padded(int(codec.ParseHeader(data).Length)); len(data) < size && size <= mmaplog.MaxRecordBytes {
			f.partial = data
			return nil
		}
	}
	last := f.last
	for rest := data; len(rest) > 0; {
		h, _, _, err := codec.ReadRecord(rest)
		size := codec.Padded(int(h.Length))
		if err != nil || size > len(rest) {
			return errGarbled
		}
		last, rest = h, rest[size:]
	}
	if len(data) == 0 {
		return nil
	}
	if err := f.store.AwaitRoom(ctx, len(data)); err != nil {
		return err
	}
	if err := f.store.Follow(ctx, data); err != nil {
		return fmt.Errorf("the records after position %d cannot be applied: %w", f.last.Position, err)
	}
	f.last = last
	f.log.WantSync(f.log.Appended())
	return nil
}

// finish notes on the disk that the copy has everything of a source that has handed over.
func (f *follower) finish(ctx context.Context, final uint64, moved bool) error {
	if err := f.log.SyncTo(ctx, f.log.Appended()); err != nil {
		return err
	}
	if err := f.saveFinal(final, moved); err != nil {
		return err
	}
	f.logger.Info("the source has moved, and the copy is complete", "lasting", moved)
	return nil
}

func (f *follower) saveFinal(final uint64, moved bool) error {
	f.final = final
	return f.save(func(m *Mark) { m.Final, m.Moved = final, moved })
}

func (f *follower) saveProgress() error { return f.save(func(*Mark) {}) }

// save applies a change to the mark, and stores it together with the standby's progress.
func (f *follower) save(change func(*Mark)) error {
	f.markMu.Lock()
	defer f.markMu.Unlock()
	m := &f.mark
	change(m)
	stored := f.log.Synced()
	m.CompleteAt, m.Stored = f.progress.noteStored(stored), max(m.Stored, stored)
	m.Last, m.Damaged = *f.anchor.Load(), f.damage.positions()
	if f.answered.Load() {
		m.Source, m.SourceAheadMs = f.Source, f.sourceAheadMs.Load()
	}
	if err := m.write(f.dir); err != nil {
		return fmt.Errorf("the standby cannot write to its disk. The copy is intact: free or repair the disk, and start the "+
			"standby again: %w", err)
	}
	return nil
}

// close stores what has arrived, and closes the engine.
func (f *follower) close() error {
	ctx, cancel := context.WithTimeout(context.Background(), flushTime)
	defer cancel()
	flushErr := f.log.SyncTo(ctx, f.log.Appended())
	saveErr := f.saveProgress()
	return cmp.Or(f.engine.Close(), flushErr, saveErr)
}
