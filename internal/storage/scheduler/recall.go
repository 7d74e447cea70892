package scheduler

import (
	"context"
	"errors"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/state/dedup"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// maxSmallBytes is an upper bound for the size of a RECALL record, and for the growth of a rescheduled DELAYED record.
const maxSmallBytes = 4 << 10

// Recall cancels delayed messages of a topic that are not visible yet, and returns one result for each of refs. It may
// wait for the disk. If ctx ends first, the results are incomplete and must not be used.
func (s *Scheduler) Recall(ctx context.Context, topic uint32, refs []protocol.DelayRef) []protocol.DelayResult {
	return s.find(ctx, topic, refs, func(_ int, at *located, res *protocol.DelayResult) bool { return s.recallOne(ctx, at, res) })
}

// recallOne recalls the message at, and returns false if it is no longer pending. It also frees the message's unique
// key, so that the client can send the message again.
func (s *Scheduler) recallOne(ctx context.Context, at *located, res *protocol.DelayResult) (decided bool) {
	p := &at.place
	_, unique := codec.Keys(s.readHead(at))
	key := dedup.Hash(unique)
	return s.whilePending(ctx, at, maxSmallBytes, false, res, func(tx *journal.Tx) {
		rec := codec.Recall{Number: p.Number, Position: at.position, Size: at.size, Topic: p.Topic}
		if len(unique) > 0 {
			// The key may have expired and belong to another message by now.
			if verdict, stored := tx.State.Stored.CheckKey(p.Topic, key, tx.StampMs()); verdict == dedup.Duplicate && stored.ID == p.ID {
				rec.UniqueKey = key
			}
		}
		tx.Append(&rec)
		s.recalled.Add(1)
		res.Status = protocol.OK
	})
}

// Reschedule changes the due times of delayed messages of a topic, and returns one result for each of entries. It may
// wait for the disk. If ctx ends first, the results are incomplete and must not be used.
func (s *Scheduler) Reschedule(ctx context.Context, topic uint32, entries []protocol.RescheduleEntry) []protocol.DelayResult {
	refs := make([]protocol.DelayRef, len(entries))
	for i := range entries {
		refs[i] = protocol.DelayRef{Handle: entries[i].Handle, MessageID: entries[i].MessageID}
	}
	return s.find(ctx, topic, refs, func(i int, at *located, res *protocol.DelayResult) bool {
		return s.rescheduleOne(ctx, &entries[i], at, res)
	})
}

// rescheduleOne appends a copy of the message at with the due time in r. It returns false if the record is no longer
// pending.
func (s *Scheduler) rescheduleOne(ctx context.Context, r *protocol.RescheduleEntry, at *located, res *protocol.DelayResult) (decided bool) {
	raw := make([]byte, at.size)
	err := s.j.Log().ReadWhole(raw, at.position)
	var payload []byte
	if err == nil {
		_, _, payload, err = codec.ReadRecord(raw)
	}
	switch {
	case errors.Is(err, mmaplog.ErrRemoved):
		return false
	case err != nil:
		res.Status = protocol.Unreadable
		return true
	}
	kind, valid := s.Check(r.Calendar, r.DeliverAt)
	crc, order, maxBytes := codec.Checksum(0, payload), state.OrderHash(payload), len(raw)+maxSmallBytes
	return s.whilePending(ctx, at, maxBytes, true, res, func(tx *journal.Tx) {
		if !valid {
			res.Status = protocol.Invalid
			return
		}
		place := at.place
		place.Kind = kind
		place.DueMs, _ = s.Due(kind, int64(r.DeliverAt))
		place.DueMs = max(place.DueMs, s.nowMs(kind)) // a time in the past means now, and must not count as late
		s.AppendAgain(tx, &place, at.position, at.bornMs, payload, crc, order)
		s.rescheduled.Add(1)
		*res = protocol.DelayResult{Status: protocol.OK, Queue: place.Queue, AtMs: uint64(s.toWallMs(place.Kind, place.DueMs)), Handle: uint64(place.Handle())}
	})
}
