package scheduler

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/storage/quorum"
	"github.com/leasemq/leasemq/internal/system/background"
	"github.com/leasemq/leasemq/mmaplog"
)

const (
	// filesRetry is the pause after a failed write of the index, and the minimum time between two repairs.
	filesRetry = time.Second
	filesIdle  = 250 * time.Millisecond
	// roomPause is the wait between attempts to get room in the log buffer or in the index's memory.
	roomPause = 2 * time.Millisecond
)

// filesStep is one step of the files loop. It repairs the index if necessary, drops the messages of deleted and purged
// topics, and writes the index's files. It returns the pause until the next step.
func (s *Scheduler) filesStep(run background.Run) time.Duration {
	s.repairIndex(run)
	dropped := s.dropForgotten(run)
	pause := s.storeStep(run)
	if pause == filesIdle && !dropped {
		return filesRetry
	}
	return pause
}

// repairIndex rebuilds the index from the log if a part of it is unreadable, at most once per filesRetry. If only
// skipped records are missing, it does not scan again until the restore of one of them has ended.
func (s *Scheduler) repairIndex(run background.Run) {
	why := s.Index.Missing()
	if why == nil || s.o.Clock.Mono() < time.Duration(s.nextRepair.Load()) {
		return
	}
	if skipped, ok := errors.AsType[*unrestoredError](why); !ok || slices.ContainsFunc(skipped.positions, s.finishRestore) {
		s.o.Logger.Error("the index of delayed messages is damaged: repairing it from the log", "error", why)
		err := s.Index.Mend(func() error { return s.rebuild(run.Context(), s.MakeRoom) })
		if err != nil && run.Current() {
			s.o.Logger.Error("cannot repair the index of delayed messages from the log; trying again", "error", err)
		}
	}
	s.nextRepair.Store(int64(s.o.Clock.Mono() + filesRetry))
}

// unrestoredError lists the damaged records that a rebuild has skipped, because an absent node may be able to restore them.
type unrestoredError struct{ positions []uint64 }

func (e *unrestoredError) Error() string { return e.Unwrap().Error() }
func (*unrestoredError) Unwrap() error   { return mmaplog.ErrRestorePending }

// finishRestore tries to restore a record, and reports whether it is now readable, lost or deleted.
func (s *Scheduler) finishRestore(position uint64) bool {
	err := s.j.Log().Restore(position)
	return !errors.Is(err, mmaplog.ErrRestorePending) || errors.Is(err, mmaplog.ErrRemoved)
}

// storeStep writes and merges the index's files if that is due, and returns the pause until the next step.
func (s *Scheduler) storeStep(run background.Run) time.Duration {
	if !s.Index.WorkDue() {
		return filesIdle
	}
	if err := s.Index.Work(run.Context()); err != nil && run.Current() {
		if !errors.Is(err, quorum.ErrClosing) {
			s.o.Logger.Error("cannot store the index of delayed messages; trying again", "error", err)
		}
		return filesRetry
	}
	return 0
}

// MakeRoom writes index entries to files until the index has room in memory. It waits for the disk, so the caller must
// hold no lock.
func (s *Scheduler) MakeRoom(ctx context.Context) error {
	for !s.Index.Room() {
		if err := s.Index.MakeRoom(ctx); err != nil {
			return err
		}
		if s.Index.Room() {
			break
		}
		select { // another goroutine is writing, which may take a long time
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(roomPause):
		}
	}
	return nil
}

// anchor returns the current end of the log, with the position and checksum of the last record.
func (s *Scheduler) anchor() (a delay.Anchor) {
	s.o.Hold(func(*journal.Tx) {
		l := s.j.Log()
		last, crc := l.Last()
		a = delay.Anchor{Position: l.Appended(), Last: last, CRC: crc}
	})
	return a
}

// markPending sets keep[i] to whether the message with numbers[i] is still pending. The index uses it to discard
// entries.
func (s *Scheduler) markPending(numbers []uint64, keep []bool) {
	if !s.serving.Load() { // the state is incomplete during the replay
		for i := range keep {
			keep[i] = true
		}
		return
	}
	s.o.Hold(func(tx *journal.Tx) {
		for i, number := range numbers {
			keep[i] = tx.State.Delayed.Pending(number)
		}
	})
}

// countPending returns the number of pending messages. known is false during the replay, when the state is incomplete.
func (s *Scheduler) countPending() (messages uint64, known bool) {
	if !s.serving.Load() {
		return 0, false
	}
	s.o.Hold(func(tx *journal.Tx) { messages = tx.State.Delayed.Len() })
	return messages, true
}

// rebuild scans the log and adds every pending message to the index. This may duplicate entries, which is harmless.
// It skips the records that only an absent node can restore, and lists them in an *unrestoredError.
func (s *Scheduler) rebuild(ctx context.Context, makeRoom func(context.Context) error) error {
	l := s.j.Log()
	var skipped []uint64
	scan := journal.Scan{Log: l, To: l.Appended(), Pending: func(position uint64) { skipped = append(skipped, position) }}
	if err := l.SyncTo(ctx, scan.To); err != nil { // the scan cannot read records that are still in the buffer
		return err
	}
	scan.Damaged = func(position uint64, why error) {
		if scan.Places <= journal.MostDamageLines {
			s.o.Logger.Error("found damage in the log while rebuilding the index of delayed messages: "+
				"the affected messages cannot be delivered",
				"position", position, "why", why)
		}
	}
	scan.Each = func(r mmaplog.Record) error {
		if r.Header.Type == codec.TypeDelayed {
			p := codec.ParseDelayedPlace(r.Assigned)
			s.addPending(&p, &r)
			return makeRoom(ctx)
		}
		return nil
	}
	err := scan.Run(ctx)
	if err == nil && len(skipped) > 0 {
		return &unrestoredError{skipped}
	}
	return err
}

// addPending adds the scanned record r to the index if its message is still pending.
func (s *Scheduler) addPending(p *codec.DelayedPlace, r *mmaplog.Record) {
	order := state.OrderHash(r.Payload)
	s.o.Hold(func(tx *journal.Tx) {
		if tx.State.Delayed.Pending(p.Number) {
			s.addToIndex(tx, p, &r.Header, order)
		}
	})
}
