package scheduler

import (
	"context"
	"errors"
	"fmt"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/journal"
	"github.com/leasemq/leasemq/protocol"
)

// Whereabouts is the result of Search: the state and location of a message that was sent with a delay.
type Whereabouts struct {
	// Status is OK if the message is pending, ALREADY_DELIVERED if it is in its queue, NOT_PENDING if it was recalled
	// or its topic was deleted or purged, and HANDLE_NOT_FOUND if the message is unknown.
	Status   protocol.Status
	Place    codec.DelayedPlace // from the newest record; with NOT_PENDING, possibly from an older one
	Position uint64             // log position of that record
	Offset   uint64             // queue offset, with ALREADY_DELIVERED
	BornMs   int64
	DueMs    int64 // due time on the wall clock, with OK
}

// ErrSearchLimit reports that Search gave up after MostFires records. The message may have been delivered earlier.
var ErrSearchLimit = errors.New("not found")

func searchLimit(fires int) error {
	return fmt.Errorf("%w: it is not delayed any more, and not among the last %d deliveries of delayed messages; a message that was delayed is found by the name that send or reschedule gave it",
		ErrSearchLimit, fires)
}

// Search finds a delayed message by id, even if retention or a RESCHEDULE has moved it. handle may be 0 if it is
// unknown. Search tries the message's original record first, and then the second in which the message is due according
// to handle or that record. As a last resort, it searches all pending messages and the deliveries since the message was
// sent. It may wait for the disk.
func (s *Scheduler) Search(ctx context.Context, id codec.MessageID, handle codec.DelayHandle) (Whereabouts, error) {
	original, _ := s.originalRecord(id)
	if original.ok && s.isPending(original.place.Number) {
		if known, _ := s.confirmInIndex(&original); known {
			if w, pending := s.ifPending(&original); pending {
				return w, nil
			}
		}
	}
	q := search{s: s, ctx: ctx, id: id}
	hints := []codec.DelayHandle{handle}
	if original.ok {
		hints = append(hints, original.place.Handle())
	}
	for _, hint := range hints {
		if hint != 0 {
			if w, err := q.inSecond(delay.Kind(hint.Kind()), hint.Second()); err == nil && w.Status != protocol.HandleNotFound {
				return w, nil
			}
		}
	}
	w, err := q.everywhere()
	if err == nil && w.Status == protocol.HandleNotFound && original.ok {
		w = Whereabouts{Status: protocol.NotPending, Place: original.place, Position: original.position, BornMs: original.bornMs}
	}
	return w, err
}

// ifPending returns the whereabouts of the message whose record is at. pending is false if the message has ended or has
// moved to another record.
func (s *Scheduler) ifPending(at *located) (w Whereabouts, pending bool) {
	w = Whereabouts{Status: protocol.NotPending, Place: at.place, Position: at.position, BornMs: at.bornMs}
	s.o.Hold(func(tx *journal.Tx) {
		pending = tx.State.Delayed.Pending(at.place.Number)
		if pending && tx.State.Delayed.Kept(at.place.Topic, at.position) {
			w.Status, w.DueMs = protocol.OK, s.toWallMs(at.place.Kind, at.place.DueMs)
		}
	})
	return w, pending
}

// search holds the arguments of one Search.
type search struct {
	s   *Scheduler
	ctx context.Context
	id  codec.MessageID
}

// inSecond searches the pending and delivered messages with a due time in the given second.
func (q *search) inSecond(kind delay.Kind, second int64) (Whereabouts, error) {
	return q.findWithRetry(func(do func(delay.Entry) bool) error {
		return q.s.Index.Each(kind, second*1000, second*1000+1000, do)
	}, func() (w Whereabouts, err error) {
		oldest, newest, _ := q.s.firesOf(kind, second)
		return q.amongFired(oldest, newest, maxFiresPerSecond)
	})
}

// everywhere searches all pending messages, and those that were delivered since the message was sent.
func (q *search) everywhere() (Whereabouts, error) {
	return q.findWithRetry(func(do func(delay.Entry) bool) (missing error) {
		for kind := range delay.Kind(delay.Kinds) {
			missing = errors.Join(missing, q.s.Index.Scan(kind, do))
		}
		return errors.Join(missing, q.s.Index.Missing())
	}, func() (w Whereabouts, err error) {
		_, born := q.id.Birth()
		newest := uint64(0)
		q.s.o.Hold(func(tx *journal.Tx) { newest = tx.State.Delayed.LastFire() })
		return q.amongFired(born, newest, q.s.MostFires)
	})
}

// findWithRetry searches the index entries that entries yields, and then calls fired to search the deliveries. If it
// finds only an entry that is no longer pending, the message may just have moved, so it repeats the search.
func (q *search) findWithRetry(entries func(do func(delay.Entry) bool) error, fired func() (Whereabouts, error)) (w Whereabouts, err error) {
	for range locateRounds {
		found, moved := false, false
		missing := entries(func(x delay.Entry) bool {
			if x.Mark != q.id.Mark() {
				return q.ctx.Err() == nil
			}
			if at, _ := q.s.recordAt(x.Position); at.ok && at.place.ID == q.id {
				w, found = q.s.ifPending(&at)
				moved = moved || !found
			}
			return !found && q.ctx.Err() == nil
		})
		if found {
			return w, nil
		}
		if w, err = fired(); err != nil || w.Status != protocol.HandleNotFound {
			return w, err
		}
		if err = errors.Join(missing, q.ctx.Err()); err != nil || !moved {
			return w, err
		}
	}
	return w, nil
}

// amongFired searches the FIRE records from the position newest back to oldest. It fails with ErrSearchLimit if there
// are more than limit.
func (q *search) amongFired(oldest, newest uint64, limit int) (w Whereabouts, err error) {
	w.Status = protocol.HandleNotFound
	var r fireReader
	log := q.s.j.Log()
	for n := 0; newest != 0 && newest >= max(oldest, log.First()); n++ {
		switch {
		case q.ctx.Err() != nil:
			return w, q.ctx.Err()
		case n == limit:
			return w, searchLimit(limit)
		case !r.read(log, newest):
			if newest < log.First() { // retention has just deleted the segment
				return w, nil
			}
			return w, fmt.Errorf("the delivery of delayed messages at position %d cannot be read", newest)
		}
		_ = r.fire.Each(func(run *codec.FireRun, entries []codec.FireEntry) bool {
			for i := range entries {
				if entries[i].Mark != q.id.Mark() {
					continue
				}
				at, _ := q.s.recordAt(entries[i].Position)
				if !at.ok || at.place.ID != q.id {
					continue
				}
				w = Whereabouts{Status: protocol.AlreadyDelivered, Place: at.place, Position: at.position, Offset: run.Offset + uint64(i), BornMs: at.bornMs}
				if run.Dropped {
					w.Status = protocol.NotPending
				}
				return false
			}
			return true
		})
		if w.Status != protocol.HandleNotFound {
			return w, nil
		}
		newest = r.fire.Previous
	}
	return w, nil
}
