package scheduler

import (
	"context"
	"fmt"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/journal"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/state"
)

// fits tells whether an index that is right for a place in the log will do: what was added behind it is replayed, and
// the record that ends there is in this log. So are those below it, then, that ended what the index has no more.
func fits(found *mmaplog.Found, from mmaplog.From, a delay.Anchor) error {
	crc := from.LastCRC // that record may be gone with its segment
	switch {
	case a.Position < from.Position:
		return fmt.Errorf("it is right for position %d, and the log is replayed from position %d on", a.Position, from.Position)
	case a.Position > from.Position:
		h, err := found.ReadHeader(a.Last)
		if err != nil {
			return fmt.Errorf("it is right for position %d, which the log does not have: %w", a.Position, err)
		}
		crc = h.CRC
	}
	if a.CRC != crc {
		return fmt.Errorf("it is of another log: the record at position %d is another one", a.Last)
	}
	return nil
}

// Replay takes a DELAYED record of the replay. What fires later in it is passed over when it is due.
func (s *Scheduler) Replay(ctx context.Context, r *mmaplog.Record) error {
	p := codec.ParseDelayedPlace(r.Assigned)
	s.Index.Add(delay.Kind(p.Kind), EntryOf(&p, &r.Header, state.OrderHash(r.Payload)))
	return s.makeRoomAtStart(ctx)
}

// makeRoomAtStart is MakeRoom before anything is served. A full disk keeps no broker from starting: acks are what
// makes room.
func (s *Scheduler) makeRoomAtStart(ctx context.Context) error {
	if s.crowded {
		return nil
	}
	err := s.MakeRoom(ctx)
	if s.crowded = mmaplog.IsShortage(err); s.crowded {
		return nil
	}
	return err
}

// FinishReplay is called when the log was replayed from from on. What was replayed is in the index; if it lacks what
// lies before, the whole log is read for that.
func (s *Scheduler) FinishReplay(ctx context.Context, from uint64) error {
	s.serving.Store(true)
	var pending uint64
	s.o.Hold(func(tx *journal.Tx) {
		pending = tx.State.Delayed.Len()
		s.forgotten.all = tx.State.Delayed.Forgotten() > 0
	})
	why := s.Index.Missing()
	if why == nil {
		return nil
	}
	return s.Index.Mend(func() error {
		if from == 0 || pending == 0 {
			return nil
		}
		s.o.Logger.Warn("the index of delayed messages is missing or damaged: rebuilding it from the log", "found", why)
		began := time.Now()
		err := s.rebuild(ctx, s.makeRoomAtStart)
		s.o.Logger.Info("the index of delayed messages was rebuilt", "pending", pending, "took", time.Since(began))
		return err
	})
}
