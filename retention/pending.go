package retention

import (
	"errors"
	"fmt"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/journal"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/scheduler"
	"github.com/leasemq/leasemq/state"
)

// Delayed messages and a segment that is to go.
//
//   - What is pending in it is appended again, as it is, however much of the segment that is: nobody will settle it, so the log would
//     grow behind it. Only when pending messages are more than half of the log does it stay: then moving them would cost more than
//     it frees. So the log is at most twice as long as what is pending, or as long as it is without. Above the hard limit more is moved, as
//     long as that can bring the log below it; what is pending is never dropped to make room.
//   - What became visible after the segment's end is copied, if it has not been visible for the retention: see late.go.

// pendingIn is how many delayed messages are pending in the segment.
func (s *segment) pendingIn() (n uint64) {
	s.r.Hold(func(tx *journal.Tx) { n, _ = tx.State.Delayed.InSegment(s.first) })
	return n
}

// movePending appends what is pending in the segment again. It is false when that cannot be done, or not now.
func (s *segment) movePending() (bool, error) {
	r := s.r
	if s.pendingIn() == 0 {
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
	case errors.Is(err, errStopMoving):
		return false, nil
	case err != nil:
		return false, err
	case s.pendingIn() == 0:
		return true, nil
	}
	return s.giveUpPending()
}

// mayMove reports whether what is pending in the segment can be appended again: there is room for it, and it is
// little or worth it.
func (s *segment) mayMove() (bool, error) {
	r := s.r
	var n, bytes uint64
	r.Hold(func(tx *journal.Tx) { n, bytes = tx.State.Delayed.InSegment(s.first) })
	if bytes > r.Journal.SegmentBytes()/CopyShare {
		if worth, err := s.worthCopying(); !worth {
			s.held = fmt.Sprintf("%d delayed messages of %d bytes; with all that is delayed or unsettled they are %d bytes, too much of the log to be moved",
				n, bytes, r.needed())
			return false, err
		}
	}
	if r.log.DiskFull() && r.log.DiskFree() < int64(bytes)+worstSmall {
		s.held = "a disk that has no room for delayed messages that are to be moved"
		return false, nil
	}
	return true, nil
}

// errStopMoving ends a scan when the pass is stale, or there is no room in the ring.
var errStopMoving = errors.New("broker: delayed messages are moved another time")

// moveOne appends a message again, if it is pending; one whose topic was deleted or emptied is over by now.
func (s *segment) moveOne(rec *mmaplog.Record) error {
	r := s.r
	place := codec.ParseDelayedPlace(rec.Assigned)
	crc, order := codec.Checksum(0, rec.Payload), state.OrderHash(rec.Payload)
	ok := s.change(func(tx *journal.Tx) bool {
		if !tx.State.Delayed.Pending(place.Number) {
			return true
		}
		return s.write(tx, int(rec.Header.Length)+worstSmall, func(tx *journal.Tx) {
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
		return errStopMoving
	}
	return r.Delayed.MakeRoom(r.Context)
}

// giveUpPending drops what is pending in the segment and was not found there: its records are damaged. Only the index
// knows of it.
func (s *segment) giveUpPending() (bool, error) {
	r := s.r
	for kind := range delay.Kind(delay.Kinds) {
		var stopped bool
		err := r.Delayed.Index.Each(kind, -1<<62, 1<<62, func(x delay.Entry) bool {
			if x.Position < s.first || x.Position >= s.end {
				return true
			}
			stopped = !s.change(func(tx *journal.Tx) bool {
				if !tx.State.Delayed.Pending(x.Number) {
					return true
				}
				if !s.write(tx, worstSmall, func(tx *journal.Tx) { r.Delayed.Drop(tx, kind, &x) }) {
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
			s.busy = true
			return false, err
		}
	}
	if n := s.pendingIn(); n > 0 {
		if r.missedEnd < s.end { // once: what the log does not give then it never will
			r.missedEnd = s.end
			r.Delayed.Index.Miss(fmt.Errorf("%d pending messages of the segment at position %d", n, s.first))
		}
		s.held, s.busy = fmt.Sprintf("%d delayed messages that cannot be found", n), true
		return false, nil
	}
	return true, nil
}
