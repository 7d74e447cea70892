package scheduler

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/mmaplog"
)

// checkAnchor returns an error unless a stored index that is complete up to the anchor a can be used with this log. The
// replay must start at or before the anchor, so that it adds all later messages. The anchor's last record must also be
// in this log, which proves that the log has the records that ended the messages that the index has discarded.
func checkAnchor(found *mmaplog.Found, from mmaplog.From, a delay.Anchor) error {
	crc := from.LastCRC // the record's segment may have been deleted
	switch {
	case a.Position < from.Position:
		return fmt.Errorf("the index is complete up to position %d, but the replay of the log starts at position %d", a.Position, from.Position)
	case a.Position > from.Position:
		h, err := found.ReadHeader(a.Last)
		if err != nil {
			return fmt.Errorf("the index is complete up to position %d, which the log does not contain: %w", a.Position, err)
		}
		crc = h.CRC
	}
	if a.CRC != crc {
		return fmt.Errorf("the index belongs to another log: the record at position %d differs", a.Last)
	}
	return nil
}

// Replay adds a DELAYED record to the index during recovery. If a later record ends the message, the entry is skipped
// when it is due.
func (s *Scheduler) Replay(ctx context.Context, r *mmaplog.Record) error {
	p := codec.ParseDelayedPlace(r.Assigned)
	s.Index.Add(delay.Kind(p.Kind), EntryOf(&p, &r.Header, state.OrderHash(r.Payload)))
	return s.makeRoomAtStart(ctx)
}

// makeRoomAtStart is MakeRoom for recovery, except that it ignores a full disk. The broker must start anyway, because
// only acks can free space.
func (s *Scheduler) makeRoomAtStart(ctx context.Context) error {
	if s.noRoomAtStart {
		return nil
	}
	err := s.MakeRoom(ctx)
	if s.noRoomAtStart = mmaplog.IsShortage(err); s.noRoomAtStart {
		return nil
	}
	return err
}

// FinishReplay ends recovery, after the log was replayed from the position from. If the index lacks messages from
// before that position, FinishReplay reads the whole log to rebuild it.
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
	err := s.Index.Mend(func() error {
		if from == 0 || pending == 0 {
			return nil
		}
		if errors.Is(why, delay.ErrNotSaved) { // as after a restore, or after a copy from another node
			s.o.Logger.Info("building the index of delayed messages from the log")
		} else {
			s.o.Logger.Warn("the index of delayed messages is missing or damaged: rebuilding it from the log", "found", why)
		}
		began := time.Now()
		err := s.rebuild(ctx, s.makeRoomAtStart)
		s.o.Logger.Info("the index of delayed messages was rebuilt", "pending", pending, "took", time.Since(began))
		return err
	})
	if _, skipped := errors.AsType[*unrestoredError](err); skipped {
		return nil // the other node may be waiting for this one to open, so repairIndex adds those records later
	}
	return err
}
