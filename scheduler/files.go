package scheduler

import (
	"context"
	"time"

	"github.com/leasemq/leasemq/background"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/journal"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/state"
)

const (
	// filesRetry is the pause after a file of the index could not be written, or was mended.
	filesRetry = time.Second
	filesIdle  = 250 * time.Millisecond
	// claimPause is how long is waited before it is tried again to get room that others have.
	claimPause = 2 * time.Millisecond
)

// filesStep writes the files of the index, mends what cannot be read of them, and ends what was forgotten.
func (s *Scheduler) filesStep(run background.Run) time.Duration {
	s.mend(run)
	ended := s.endForgotten(run)
	pause := s.storeStep(run)
	if pause == filesIdle && !ended {
		return filesRetry
	}
	return pause
}

// mend rebuilds the index from the log if a part of it cannot be read.
func (s *Scheduler) mend(run background.Run) {
	if why := s.Index.Missing(); why != nil && s.o.Clock.Mono() >= s.mendAt {
		s.o.Logger.Error("the index of delayed messages is damaged: repairing it from the log", "error", why)
		err := s.Index.Mend(func() error { return s.rebuild(run.Context(), s.MakeRoom) })
		if err != nil && run.Current() {
			s.o.Logger.Error("cannot repair the index of delayed messages from the log; trying again", "error", err)
		}
		s.mendAt = s.o.Clock.Mono() + filesRetry
	}
}

// storeStep writes and merges the files of the index.
func (s *Scheduler) storeStep(run background.Run) time.Duration {
	if !s.Index.WorkDue() {
		return filesIdle
	}
	if err := s.Index.Work(run.Context()); err != nil && run.Current() {
		s.o.Logger.Error("cannot store the index of delayed messages; trying again", "error", err)
		return filesRetry
	}
	return 0
}

// MakeRoom writes files until the index has room in memory. It waits for the disk, so no lock may be held.
func (s *Scheduler) MakeRoom(ctx context.Context) error {
	for !s.Index.Room() {
		if err := s.Index.MakeRoom(ctx); err != nil {
			return err
		}
		if s.Index.Room() {
			break
		}
		select { // somebody else is writing, which may take long
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(claimPause):
		}
	}
	return nil
}

// anchor is the end of the log.
func (s *Scheduler) anchor() (a delay.Anchor) {
	s.o.Hold(func(*journal.Tx) {
		l := s.j.Log()
		last, crc := l.Last()
		a = delay.Anchor{Position: l.Appended(), Last: last, CRC: crc}
	})
	return a
}

// pending tells the index which of its entries are still needed.
func (s *Scheduler) pending(numbers []uint64, keep []bool) {
	if !s.serving.Load() { // the log is being replayed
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

// rebuild adds every pending message of the log to the index. What the index has already comes twice, which does no
// harm.
func (s *Scheduler) rebuild(ctx context.Context, makeRoom func(context.Context) error) error {
	l := s.j.Log()
	scan := journal.Scan{Log: l, To: l.Appended()}
	if err := l.SyncTo(ctx, scan.To); err != nil { // so that it can be read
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
	return scan.Run(ctx)
}

// addPending adds a message of a scan, if it is pending.
func (s *Scheduler) addPending(p *codec.DelayedPlace, r *mmaplog.Record) {
	order := state.OrderHash(r.Payload)
	s.o.Hold(func(tx *journal.Tx) {
		if tx.State.Delayed.Pending(p.Number) {
			s.add(tx, p, &r.Header, order)
		}
	})
}
