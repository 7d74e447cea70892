package scheduler

import (
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/system/background"
)

// fireResult is the result of an attempt to append a FIRE record.
type fireResult uint8

const (
	fired  fireResult = iota
	noRoom            // the log has no room, so the messages stay pending
	fenced            // nothing was done, because the loop's run is stale or the broker has failed
)

const (
	// maxFireEntries is the most messages in one FIRE record.
	maxFireEntries = 512
	maxFireBytes   = emptyFireBytes + maxFireEntries*(codec.FireEntryBytes+codec.FireRunBytes)

	emptyFireBytes = codec.HeaderBytes + 16
	// SingleFireBytes is the log space of the FIRE record that AppendDue appends.
	SingleFireBytes = emptyFireBytes + codec.FireEntryBytes + codec.FireRunBytes + codec.Align
)

// fireScope selects the messages of a batch that a FIRE record includes.
type fireScope bool

const (
	allPending    fireScope = false // all pending messages; the batch is due
	onlyForgotten fireScope = true  // only messages of deleted or purged topics, whether due or not
)

// fire appends one FIRE record for batch, which must be sorted with byQueue. The record makes the messages visible, or
// drops them if their topic was deleted or purged. Messages that are no longer pending are skipped. The index must keep
// the batch until the log is durable up to end.
func (s *Scheduler) fire(run background.Run, kind codec.DelayKind, batch []delay.Entry, scope fireScope) (result fireResult, end uint64) {
	s.o.Hold(func(tx *journal.Tx) {
		if s.o.Failed() || !run.Current() {
			result = fenced
			return
		}
		result = noRoom
		_ = s.write(tx, maxFireBytes, false, func(tx *journal.Tx) {
			rec, nowMs := s.newFire(tx), s.nowMs(kind)
			for i := range batch {
				if x := &batch[i]; scope == allPending || !tx.State.Delayed.Kept(x.Topic, x.Position) {
					addToFire(tx, rec, kind, x)
				}
			}
			if len(rec.Entries) > 0 {
				s.appendFire(tx, rec, nowMs)
			}
			result, end = fired, s.j.Log().Appended()
		})
	})
	return result, end
}

// newFire returns an empty FIRE record, which is valid until the next call.
func (s *Scheduler) newFire(tx *journal.Tx) *codec.Fire {
	rec := &s.record
	rec.Previous, rec.Runs, rec.Entries = tx.State.Delayed.LastFire(), rec.Runs[:0], rec.Entries[:0]
	return rec
}

// addToFire adds the message x to rec, if it is pending.
func addToFire(tx *journal.Tx, rec *codec.Fire, kind codec.DelayKind, x *delay.Entry) {
	if !tx.State.Delayed.Pending(x.Number) { // ended, or moved and indexed again
		return
	}
	if n := len(rec.Entries); n > 0 && rec.Entries[n-1].Number == x.Number { // duplicate index entry
		return
	}
	dropped := !tx.State.Delayed.Kept(x.Topic, x.Position)
	n := len(rec.Runs)
	if n == 0 || rec.Runs[n-1].Topic != x.Topic || rec.Runs[n-1].Queue != x.Queue || rec.Runs[n-1].Dropped != dropped {
		run := codec.FireRun{Topic: x.Topic, Queue: x.Queue, Kind: kind, Dropped: dropped}
		if !dropped {
			run.Offset = nextOffset(tx, rec, x)
		}
		rec.Runs = append(rec.Runs, run)
		n++
	}
	rec.Runs[n-1].Count++
	rec.Entries = append(rec.Entries, fireEntry(x))
}

// nextOffset returns the queue offset for x, the next message in rec. rec may already deliver messages to that queue in
// an earlier run, followed by a run of dropped ones.
func nextOffset(tx *journal.Tx, rec *codec.Fire, x *delay.Entry) uint64 {
	for i := len(rec.Runs) - 1; i >= 0 && rec.Runs[i].Topic == x.Topic && rec.Runs[i].Queue == x.Queue; i-- {
		if r := &rec.Runs[i]; !r.Dropped {
			return r.Offset + uint64(r.Count)
		}
	}
	slot, _ := tx.State.Topics.QueueSlot(x.Topic, x.Queue)
	return tx.State.Topics.Queue(slot).Next
}

// appendFire appends and applies a FIRE record, and updates the metrics. The broker adds the messages to the queue
// index through state.State.Delivered.
func (s *Scheduler) appendFire(tx *journal.Tx, rec *codec.Fire, nowMs int64) {
	tx.StampWall() // the record's time must not be before the due times
	tx.Append(rec)
	// Each cannot fail, because the record was just applied.
	_ = rec.Each(func(run *codec.FireRun, entries []codec.FireEntry) bool {
		if run.Dropped {
			s.dropped.Add(uint64(run.Count))
			return true
		}
		for i := range entries {
			s.late.add(nowMs - entries[i].DueMs)
		}
		s.delivered.Add(uint64(run.Count))
		return true
	})
}
