// Package scrub reads the files of a data directory in the background, so that damage is found while it can still be
// repaired: before the other nodes' copies decay too, and before the next start needs a snapshot.
package scrub

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/storage/quorum"
	"github.com/leasemq/leasemq/internal/storage/reindex"
	"github.com/leasemq/leasemq/internal/storage/slowread"
	"github.com/leasemq/leasemq/internal/storage/stored"
	"github.com/leasemq/leasemq/internal/system/background"
	"github.com/leasemq/leasemq/mmaplog"
)

const (
	// firstPause leaves the disk to the consumers that catch up after a start.
	firstPause = 10 * time.Minute
	passPause  = 24 * time.Hour
	// retryPause follows a pass that could not finish, or that has left a repair to a node that is down.
	retryPause = time.Hour
)

// Options are the parts of a node that a Scrubber uses. All must be set.
type Options struct {
	Dir     string     // the data directory
	FS      mmaplog.FS // of the log and the snapshots
	Journal *journal.Journal
	Index   *consumequeue.Index
	Mender  *reindex.Mender
	Logger  *slog.Logger
	// Queues returns the queues that have messages.
	Queues func() []state.QueueName
	// Locate is stored.Reader.Locate.
	Locate func(from, to uint64) ([]stored.Located, error)
	// Snapshot takes a snapshot.
	Snapshot func(context.Context) error
}

// Scrubber checks one data directory. Snapshots have a loop of their own, so that a node that finds one damaged during
// its copy does not wait for a pass over the whole log.
type Scrubber struct {
	Options
	// Passes counts the finished checks of the log and the index. Damage counts the damaged places that were found.
	Passes, Damage atomic.Uint64

	log, snapshots, watcher background.Loop
	missing                 []uint64 // the deleted segments that the watcher has reported and could not repair, in order
}

// Start starts the checks. They need no lock.
func (s *Scrubber) Start() {
	s.repeat(&s.log, s.checkIndexAndLog)
	s.repeat(&s.snapshots, func(ctx context.Context) error { return s.CheckSnapshots(ctx, slowread.New(ctx, s.FS)) })
	s.watcher.Start(nil, s.watch)
}

// Stop ends the checks and waits for them.
func (s *Scrubber) Stop() {
	s.log.Stop()
	s.snapshots.Stop()
	s.watcher.Stop()
	s.log.Wait()
	s.watcher.Wait()
	s.snapshots.Wait()
}

// CheckSnapshotsSoon has the snapshots checked without waiting for their turn. It does not block.
func (s *Scrubber) CheckSnapshotsSoon() { s.snapshots.Kick() }

func (s *Scrubber) repeat(loop *background.Loop, check func(context.Context) error) {
	waited := false
	loop.Start(nil, func(run background.Run) time.Duration {
		if !waited {
			waited = true
			return firstPause
		}
		if err := check(run.Context()); err != nil && run.Current() && !errors.Is(err, quorum.ErrClosing) {
			s.Logger.Warn("the background check of the data could not finish, and will be repeated", "error", err)
			return retryPause
		}
		return passPause
	})
}

// CheckSnapshots reads the snapshots through disk, and replaces the damaged ones. Any goroutine may call it.
func (s *Scrubber) CheckSnapshots(ctx context.Context, disk mmaplog.FS) error {
	damaged, err := s.Journal.CheckSnapshots(disk)
	if damaged > 0 {
		s.Damage.Add(uint64(damaged))
		err = errors.Join(err, s.Snapshot(ctx))
	}
	return err
}

// checkIndexAndLog checks the index first, so that one pass over the log also yields the entries that must be stored
// again.
func (s *Scrubber) checkIndexAndLog(ctx context.Context) error {
	var rewrite []state.QueueName
	var failed error // a queue that cannot be checked must not keep the log from being checked
	disk := slowread.New(ctx, mmaplog.OS)
	for _, q := range s.Queues() {
		damaged, unchecked, err := s.Index.Check(disk, q.Topic, q.Queue)
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if err != nil {
			failed = err
		}
		if damaged > 0 {
			s.report("a queue index is damaged, and is being repaired from the log: check this machine's disk",
				"topic", q.Topic, "queue", q.Queue, "entries", damaged)
			s.Mender.Wrong(q.Topic, q.Queue)
		}
		if damaged+unchecked > 0 {
			rewrite = append(rewrite, q)
		}
	}
	wrong, err := s.Mender.Rewrite(rewrite, func(each func(mmaplog.Record)) error { return s.checkLog(ctx, each) })
	if wrong > 0 {
		s.report("index entries differed from the log, and were repaired: check this machine's disk", "entries", wrong)
	}
	if err = errors.Join(failed, err); err == nil {
		s.Passes.Add(1)
	}
	return err
}

// checkLog checks the records that the log has now, and passes the valid ones to each.
func (s *Scrubber) checkLog(ctx context.Context, each func(mmaplog.Record)) (retry error) {
	log, disk := s.Journal.Log(), slowread.New(ctx, s.FS)
	end := log.Appended()
	if err := s.Journal.Await(ctx, end); err != nil {
		return err
	}
	var repaired uint64 // the position of the last repaired record
	for from := log.First(); from < end; from = max(from, log.First()) {
		err := log.CheckSegment(disk, from, end, each)
		if ctx.Err() != nil {
			return ctx.Err()
		}
		from = log.SegmentEnd(from) + mmaplog.FirstPosition
		if bad, damaged := errors.AsType[*mmaplog.RecordError](err); damaged {
			isRecord, failed := bad.Offset > 0, s.rewrite(bad, &repaired)
			switch err = nil; {
			case failed == nil && isRecord:
				from = bad.Position
			case failed != nil && !errors.Is(failed, mmaplog.ErrRemoved):
				if !errors.Is(failed, mmaplog.ErrNoGoodCopy) {
					retry = failed
				}
				to := bad.Position
				if s.watcher.Kick(); isRecord {
					from, err = log.NextRecord(disk, bad.Position, end)
					to = from
				}
				s.reportLasting(bad, to)
			}
		}
		if err != nil && !errors.Is(err, mmaplog.ErrRemoved) {
			retry = err
		}
	}
	return retry
}

func (s *Scrubber) report(what string, args ...any) {
	s.Damage.Add(1)
	s.Logger.Error(what, args...)
}
