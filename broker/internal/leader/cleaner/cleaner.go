// Package cleaner takes snapshots, checks the free disk space and deletes old segments.
package cleaner

import (
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/broker/internal/leader/backups"
	"github.com/leasemq/leasemq/broker/internal/node"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/storage/quorum"
	"github.com/leasemq/leasemq/internal/storage/retention"
	"github.com/leasemq/leasemq/internal/system/background"
)

const (
	// cleanEveryMs is how often the cleaner checks the disk and the oldest segment.
	cleanEveryMs = 1000
	// maxCleanPauseMs is the longest backoff after a failed pass. The usual cause is a full disk.
	maxCleanPauseMs = 60_000
	// maxKeptMessages limits the undelivered messages that retention copies forward. They take about 200 MB of memory.
	maxKeptMessages = 1 << 20
)

// Cleaner is the background loop that does this work. Its methods run without the journal lock.
type Cleaner struct {
	*node.Node
	Retention *retention.Retention
	backups   *backups.Backups
	Loop      background.Loop
	seenMs    atomic.Int64 // nowMs when Poke last woke the loop

	pass    sync.Mutex // held during a pass; guards the writes of the fields below
	pauseMs int64      // current backoff after a failure
	// coveredMs is the earliest lease clock time for another snapshot whose only purpose is to free a segment, unless
	// that snapshot is cheap.
	coveredMs int64
	retryMs   atomic.Int64 // nowMs when the backoff ends
}

// New returns a cleaner whose loop is not started. retained is retention.Options.Retained.
func New(nd *node.Node, b *backups.Backups, standbys *backups.Standbys,
	retained func(queues []codec.QueueBegin, lost uint64),
) *Cleaner {
	return &Cleaner{Node: nd, backups: b, Retention: retention.New(retention.Options{
		Policy: *nd.Policy.Load(), MostKept: min(maxKeptMessages, nd.Limits.Unsettled/8, nd.MaxCopies()), Context: nd.Ctx,
		Journal: nd.Journal, Clock: nd.Clock, Index: nd.Index, Mender: nd.Mender, Delayed: nd.Delays, Messages: nd.Messages,
		Logger: nd.Logger, Hold: nd.Hold, Failed: nd.HasFailed.Load, Retained: retained, DiskRoom: nd.CopyRoom,
		Budget: nd, StandbyLacks: standbys.Lack, ConnectedStandbyLacks: standbys.ConnectedLack,
	})}
}

// Start starts the loop.
func (cl *Cleaner) Start() {
	cl.Loop.Start(nil, func(run background.Run) time.Duration {
		cl.Pass(run)
		return background.Never
	})
}

// nowMs returns the monotonic time. The lease clock cannot pace the loop, because it stops when a full disk blocks the log.
func (cl *Cleaner) nowMs() int64 { return cl.Clock.Mono().Milliseconds() }

// Poke wakes the loop if a pass or a snapshot is due.
func (cl *Cleaner) Poke() {
	nowMs := cl.nowMs()
	due := nowMs >= cl.retryMs.Load() && cl.SnapshotDue()
	if nowMs-cl.seenMs.Load() < cleanEveryMs && !due {
		return
	}
	cl.seenMs.Store(nowMs)
	cl.Loop.Kick()
}

// OnFlush wakes the loop if the log has grown enough for a review. The log calls it after each flush.
func (cl *Cleaner) OnFlush() {
	if cl.Retention.Grown() && cl.nowMs() >= cl.retryMs.Load() {
		cl.Loop.Kick()
	}
}

// Pass does all work that is due.
func (cl *Cleaner) Pass(run background.Run) {
	cl.pass.Lock()
	defer cl.pass.Unlock()
	cl.backups.EndIdle()
	if recovered := cl.CheckDisk(); recovered {
		cl.retryMs.Store(0)
	}
	nowMs := cl.nowMs()
	if cl.HasFailed.Load() || !run.Current() || nowMs < cl.retryMs.Load() {
		return
	}
	cl.Mender.MendDue()
	if err := cl.snapshotAndRetain(run); err != nil && cl.Ctx.Err() == nil && !errors.Is(err, quorum.ErrClosing) {
		cl.pauseMs = min(max(2*cl.pauseMs, cleanEveryMs), maxCleanPauseMs)
		cl.retryMs.Store(nowMs + cl.pauseMs)
		cl.Logger.Error("cannot take a snapshot or delete old segments", "error", err,
			"next try in", time.Duration(cl.pauseMs)*time.Millisecond)
		return
	}
	cl.pauseMs = 0
	cl.retryMs.Store(0)
}

// snapshotAndRetain takes a snapshot when one is due and deletes old segments.
func (cl *Cleaner) snapshotAndRetain(run background.Run) error {
	var failed error
	if cl.SnapshotDue() {
		_, failed = cl.Snapshot(cl.Ctx)
	}
	// Deleting the segments that older snapshots cover may free the space that a failed snapshot lacked.
	return errors.Join(failed, cl.retain(run))
}

// retain enforces the limits of topics and deletes old segments. A failure of one step does not prevent the other.
func (cl *Cleaner) retain(run background.Run) error {
	cl.Retention.SetPolicy(*cl.Policy.Load())
	return errors.Join(cl.Retention.LimitTopics(run), cl.removeOld(run))
}

// removeOld deletes segments for as long as the retention policy allows it.
func (cl *Cleaner) removeOld(run background.Run) (err error) {
	defer func() {
		if err != nil { // retention cannot use the floor, and finished jobs may make the next snapshot fit
			cl.KeepFloor(0)
		}
	}()
	for run.Current() && cl.Ctx.Err() == nil {
		outcome, err := cl.Retention.Review(run, cl.AnyDiskIsShort())
		if err != nil {
			return err
		}
		switch outcome {
		case retention.Removed:
			cl.CheckDisk() // unblock writers that wait for space
			continue
		case retention.Uncovered:
			if nowMs := cl.Lease.Now(); nowMs >= cl.coveredMs || cl.SnapshotIsCheap() || cl.Retention.NeedsRoom() {
				if cl.coveredMs = nowMs; !cl.AnyDiskIsShort() { // on a full disk, senders are waiting
					cl.coveredMs += retention.ReviewEveryMs
				}
				cl.appendIfIdle()
				_, err = cl.Snapshot(cl.Ctx) // a segment is deleted only when two snapshots cover it
			}
		}
		return err
	}
	return nil
}

// appendIfIdle appends a record if none follows the newest snapshot, so that the next snapshot has a new position.
func (cl *Cleaner) appendIfIdle() {
	_, _ = cl.Write(journal.Need{Bytes: node.SmallRecordBytes}, func(tx *journal.Tx) error { // the next pass retries
		if position, _ := cl.Journal.Newest(); cl.Log.Appended() == position {
			tx.AppendClock()
		}
		return nil
	})
}
