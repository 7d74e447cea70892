package broker

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/leasemq/background"
	"github.com/leasemq/leasemq/journal"
	"github.com/leasemq/leasemq/mmaplog"
)

const (
	defaultSnapshotBytes = 256 << 20
	// A snapshot waits until the log has grown by snapshotShare times the length of the one before, so that a large
	// state does not have the disk to itself; but not for more than mostSnapshotWaits times Options.SnapshotBytes,
	// since a restart replays it.
	snapshotShare     = 8
	mostSnapshotWaits = 4
	// cleanEveryMs is how often the disk and the oldest segment are looked at.
	cleanEveryMs = 1000
	// cleanPauseMostMs is the longest pause after something failed (a full disk, mostly).
	cleanPauseMostMs = 60_000
)

// cleaner is the background loop that keeps the log short: it takes snapshots, looks how full the disk is, and
// deletes old segments.
type cleaner struct {
	background.Loop
	seenMs atomic.Int64 // lease clock when a pass was asked for last

	pass    sync.Mutex // held by a pass
	pauseMs int64      // how long is waited after a failure; guarded by pass
	// coveredMs is when, on the lease clock, a snapshot may be taken again to let a segment go; guarded by pass.
	coveredMs int64
	retryMs   atomic.Int64 // until when on the lease clock that is; written under pass
}

func (s *cleaner) start(e *Engine) {
	s.Start(nil, func(run background.Run) time.Duration {
		e.cleanPass(run)
		return background.Never
	})
}

func (s *cleaner) stop() {
	s.Stop()
	s.Wait()
}

// poke has the loop look, if it is time to. The ticker calls it, outside the section.
func (s *cleaner) poke(e *Engine) {
	nowMs := e.lease.Now()
	due := nowMs >= s.retryMs.Load() && e.snapshotDue()
	if nowMs-s.seenMs.Load() < cleanEveryMs && !due {
		return
	}
	s.seenMs.Store(nowMs)
	s.Kick()
}

// snapshotDue tells whether enough log has gathered since the newest snapshot.
func (e *Engine) snapshotDue() bool { return e.log.Appended() >= e.nextSnapshot() }

// nextSnapshot is the position at which the log must have arrived for another snapshot.
func (e *Engine) nextSnapshot() uint64 {
	position, bytes := e.journal.Newest()
	return position + uint64(snapshotWait(e.snapshotBytes.Load(), bytes))
}

// snapshotWait is how much log lies between a snapshot of that many bytes and the next one.
func snapshotWait(every, bytes int64) int64 {
	if large := snapshotShare * bytes; large > every { // so every is small enough to be multiplied
		return min(large, mostSnapshotWaits*every)
	}
	return every
}

// Clean is a pass by hand, for tests.
func (e *Engine) Clean() { e.cleanPass(background.ByHand()) }

// cleanPass does what there is to do.
func (e *Engine) cleanPass(run background.Run) {
	s := &e.cleaner
	s.pass.Lock()
	defer s.pass.Unlock()
	e.endIdleBackups()
	if healed := e.lookAtDisk(); healed {
		s.retryMs.Store(0)
	}
	nowMs := e.lease.Now()
	if e.failed.Load() || !run.Current() || nowMs < s.retryMs.Load() {
		return
	}
	e.mender.MendDue()
	if err := e.keepShort(run); err != nil && e.ctx.Err() == nil {
		s.pauseMs = min(max(2*s.pauseMs, cleanEveryMs), cleanPauseMostMs)
		s.retryMs.Store(nowMs + s.pauseMs)
		e.logger.Error("the log could not be kept short", "error", err, "next try in", time.Duration(s.pauseMs)*time.Millisecond)
		return
	}
	s.pauseMs = 0
	s.retryMs.Store(0)
}

// keepShort takes a snapshot when one is due and deletes old segments.
func (e *Engine) keepShort(run background.Run) error {
	var failed error
	if e.snapshotDue() {
		_, failed = e.Snapshot()
	}
	// What older snapshots cover can go all the same, and may make the room that this one lacked.
	return errors.Join(failed, e.retain(run))
}

// lookAtDisk notes how full the disk is, and has looked at again who was refused when there is room. It is true when
// there was too little, and no longer is.
func (e *Engine) lookAtDisk() (healed bool) {
	short := e.reserveShort.Load()
	err := e.disk.look(e.log)
	if unknown := err != nil; unknown != e.diskUnknown.Swap(unknown) && unknown {
		e.logger.Warn("how full the disk is cannot be told: it is taken to be as it was", "error", err)
	}
	e.keepReserve()
	lack := func() int64 {
		sec := e.enter()
		defer sec.leave()
		return sec.reserveLack(sendReserve)
	}()
	e.reserveShort.Store(lack > 0)
	switch {
	case lack > 0 && !short:
		what := "the disk is nearly full: sends are refused until there is room"
		if advice := e.segmentAdvice(); advice != "" {
			what = "sends are refused: " + advice
		}
		e.logger.Error(what, "free", e.disk.free.Load(), "more needed", lack)
	case lack == 0 && short:
		e.logger.Info("the disk has room again: sends are served", "free", e.disk.free.Load())
		e.onLoad() // everybody who waits is looked at
		return true
	}
	return false
}

// SnapshotReport is what one snapshot came to.
type SnapshotReport = journal.SnapshotReport

// Snapshot takes and publishes one, from any goroutine. One at a time: others wait. An error leaves the ones before as
// they were.
func (e *Engine) Snapshot() (SnapshotReport, error) { return e.snapshotWithin(e.ctx) }

func (e *Engine) snapshotWithin(ctx context.Context) (SnapshotReport, error) {
	r, err := e.journal.Snapshot(ctx)
	if err != nil {
		e.stats.snapshotsFailed.Add(1)
		if mmaplog.IsShortage(err) {
			err = errors.Join(err, e.delays.Index.Yield())
		}
		return r, err
	}
	e.stats.snapshots.Add(1)
	e.stats.snapshotUs.Store(r.Took.Microseconds())
	e.stats.frozenUsMax.Store(max(e.stats.frozenUsMax.Load(), r.Frozen.Microseconds()))
	return r, nil
}
