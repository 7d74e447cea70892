package scheduler

import (
	"github.com/leasemq/leasemq/background"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/journal"
)

// outcome is how it went to make messages visible.
type outcome uint8

const (
	fired  outcome = iota
	noRoom         // they stay pending
	fenced         // the run is stale, or the broker has failed: nothing was done
)

const (
	// fireSlice is how many messages one FIRE has at most.
	fireSlice = 512
	worstFire = codec.HeaderBytes + 16 + fireSlice*(codec.FireEntryBytes+codec.FireRunBytes)
)

// scope is which messages of a batch a FIRE is for.
type scope bool

const (
	everything    scope = false // they are due
	onlyForgotten scope = true  // those whose topic was deleted or emptied, due or not
)

// fire makes messages visible, which are in the order of byQueue, and ends those whose topic was deleted or emptied.
// What is not pending any more is passed over. end is up to where the log must be durable before the index may forget
// them.
func (s *Scheduler) fire(run background.Run, kind codec.DelayKind, batch []delay.Entry, which scope) (result outcome, end uint64) {
	s.o.Hold(func(tx *journal.Tx) {
		if s.o.Failed() || !run.Current() {
			result = fenced
			return
		}
		result = noRoom
		_ = s.write(tx, worstFire, false, func(tx *journal.Tx) {
			rec := &s.record
			rec.Previous, rec.Runs, rec.Entries = tx.State.Delayed.LastFire(), rec.Runs[:0], rec.Entries[:0]
			nowMs := s.nowMs(kind)
			for i := range batch {
				if x := &batch[i]; which == everything || !tx.State.Delayed.Kept(x.Topic, x.Position) {
					plan(tx, rec, kind, x)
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

// plan adds a message to a FIRE, if it is pending.
func plan(tx *journal.Tx, rec *codec.Fire, kind codec.DelayKind, x *delay.Entry) {
	if !tx.State.Delayed.Pending(x.Number) { // over, or moved: then there is another entry
		return
	}
	if n := len(rec.Entries); n > 0 && rec.Entries[n-1].Number == x.Number { // the index has it twice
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

// nextOffset is the offset that the next message of a FIRE gets in its queue, of which the FIRE may have some
// already: two runs, if something between them was dropped.
func nextOffset(tx *journal.Tx, rec *codec.Fire, x *delay.Entry) uint64 {
	for i := len(rec.Runs) - 1; i >= 0 && rec.Runs[i].Topic == x.Topic && rec.Runs[i].Queue == x.Queue; i-- {
		if r := &rec.Runs[i]; !r.Dropped {
			return r.Offset + uint64(r.Count)
		}
	}
	slot, _ := tx.State.Topics.QueueSlot(x.Topic, x.Queue)
	return tx.State.Topics.Queue(slot).Next
}

// appendFire appends and applies a FIRE. The broker gives its messages their entries in the queue index
// (state.State.Delivered).
func (s *Scheduler) appendFire(tx *journal.Tx, rec *codec.Fire, nowMs int64) {
	tx.StampWall() // the record says that they were due
	tx.Append(rec)
	_ = rec.Each(func(run *codec.FireRun, entries []codec.FireEntry) bool { // it was applied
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
