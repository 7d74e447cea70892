package retention

import (
	"errors"
	"fmt"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/storage/scheduler"
	"github.com/leasemq/leasemq/mmaplog"
)

// This file moves the pending delayed messages out of a segment that is being deleted. They are appended again
// unchanged, even if they fill the segment, because no consumer can finish them and the log would otherwise keep
// growing.
//
// The segment stays only if the needed messages exceed half of the log, when moving them would cost more than it frees
// (needed.go). Delayed messages therefore grow the log to at most twice their own size. Above the hard limit, more are
// moved if that can bring the log below the limit. Pending messages are never dropped to free space.
//
// late.go handles the delayed messages that have already become visible.

// pendingCount returns the number of pending delayed messages in the segment.
func (s *segment) pendingCount() (n uint64) {
	s.r.Hold(func(tx *journal.Tx) { n, _ = tx.State.Delayed.InSegment(s.first) })
	return n
}

// movePending appends the segment's pending delayed messages again. It returns false if the segment must stay for now.
func (s *segment) movePending() (bool, error) {
	r := s.r
	if s.pendingCount() == 0 {
		return true, nil
	}
	if ok, err := s.mayMove(); !ok {
		return false, err
	}
	scan := journal.Scan{Log: r.log, To: s.end}
	scan.Damaged = func(position uint64, why error) {
		r.Logger.Error("found damage in the log while copying delayed messages out of an old segment",
			"position", position, "why", why)
	}
	scan.Each = func(rec mmaplog.Record) error {
		if rec.Header.Type != codec.TypeDelayed {
			return nil
		}
		return s.moveOne(&rec)
	}
	switch err := scan.Run(r.Context); {
	case errors.Is(err, errPassEnded):
		return false, nil
	case err != nil:
		return false, err
	case s.pendingCount() == 0:
		return true, nil
	}
	return s.dropDamagedPending()
}

// mayMove reports whether the segment's pending messages may be moved, because they are small or worth copying.
func (s *segment) mayMove() (bool, error) {
	r := s.r
	var n, bytes uint64
	r.Hold(func(tx *journal.Tx) { n, bytes = tx.State.Delayed.InSegment(s.first) })
	if bytes > r.Journal.SegmentBytes()/CopyShare {
		if worth, err := s.worthCopying(); !worth {
			s.held = fmt.Sprintf("%d delayed messages of %d bytes; all delayed and unfinished messages have %d bytes, which is too much to move",
				n, bytes, r.neededBytes())
			return false, err
		}
	}
	return true, nil
}

// errPassEnded ends a scan or measurement when the run is stale, the broker has failed, or a write was refused.
var errPassEnded = errors.New("broker: the retention pass was interrupted, and will be repeated")

// moveOne appends the DELAYED record rec again if its message is pending. If the message's topic was deleted or purged,
// it drops the message instead.
func (s *segment) moveOne(rec *mmaplog.Record) error {
	r := s.r
	place := codec.ParseDelayedPlace(rec.Assigned)
	crc, order := codec.Checksum(0, rec.Payload), state.OrderHash(rec.Payload)
	ok := s.ifCurrent(func(tx *journal.Tx) bool {
		if !tx.State.Delayed.Pending(place.Number) {
			return true
		}
		return s.writeCopy(tx, int(rec.Header.Length)+maxSmallBytes, func(tx *journal.Tx) {
			if !tx.State.Delayed.Kept(place.Topic, rec.Header.Position) {
				x := scheduler.EntryOf(&place, &rec.Header, order)
				r.Delayed.Drop(tx, delay.Kind(place.Kind), &x)
				return
			}
			r.Delayed.AppendAgain(tx, &place, rec.Header.Position, rec.Header.Born(), rec.Payload, crc, order)
			r.copied.Add(1)
		})
	})
	if !ok {
		return errPassEnded
	}
	return r.Delayed.MakeRoom(r.Context)
}

// dropDamagedPending drops the segment's pending messages that the scan did not find, because their records are
// damaged. It finds them in the delay index. It returns false if any pending message remains.
func (s *segment) dropDamagedPending() (bool, error) {
	r := s.r
	for kind := range delay.Kind(delay.Kinds) {
		var stopped bool
		err := r.Delayed.Index.Each(kind, -1<<62, 1<<62, func(x delay.Entry) bool {
			if x.Position < s.first || x.Position >= s.end {
				return true
			}
			stopped = !s.ifCurrent(func(tx *journal.Tx) bool {
				if !tx.State.Delayed.Pending(x.Number) {
					return true
				}
				if !s.write(tx, maxSmallBytes, func(tx *journal.Tx) { r.Delayed.Drop(tx, kind, &x) }) {
					return false
				}
				tx.Later(func() {
					r.Logger.Error("a delayed message is damaged and cannot be kept", "topic", x.Topic, "queue", x.Queue, "position", x.Position)
				})
				return true
			})
			return !stopped
		})
		if err != nil || stopped {
			s.retrySoon = true
			return false, err
		}
	}
	if n := s.pendingCount(); n > 0 {
		// Request only one rebuild of the index per segment, because a second one would find nothing more.
		if r.missedEnd < s.end {
			r.missedEnd = s.end
			r.Delayed.Index.Miss(fmt.Errorf("%d pending messages of the segment at position %d", n, s.first))
		}
		s.held, s.retrySoon = fmt.Sprintf("%d delayed messages that cannot be found", n), true
		return false, nil
	}
	return true, nil
}
