package scheduler

import (
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/system/background"
	"github.com/leasemq/leasemq/mmaplog"
)

// A follower in a cluster keeps its own index, so that it can deliver delayed messages as soon as it leads.

// followPause is the time between a follower's checks for index entries that it no longer needs.
const followPause = time.Second

// StartFollowing starts the loops of a follower, which append nothing. Start replaces them.
func (s *Scheduler) StartFollowing() {
	s.filesLoop.Start(nil, func(run background.Run) time.Duration {
		s.repairIndex(run)
		return s.storeStep(run)
	})
	s.deliveryLoop.Start(nil, func(run background.Run) time.Duration {
		pause := followPause
		for kind := range delay.Kind(delay.Kinds) {
			if s.dropEnded(run, kind) == maxFireEntries {
				pause = 0
			}
		}
		return pause
	})
}

// Follow adds a DELAYED record that a follower has just applied to the index.
func (s *Scheduler) Follow(tx *journal.Tx, r *mmaplog.Record) {
	p := codec.ParseDelayedPlace(r.Assigned)
	x := EntryOf(&p, &r.Header, state.OrderHash(r.Payload))
	s.reportMove(tx, &p, &x)
	if _, needsWrite := s.Index.Add(delay.Kind(p.Kind), x); needsWrite {
		s.wakeFiles.request(tx)
	}
}

// Followed must be called under the journal lock before a follower calls Start. It schedules the dropping of the
// pending messages of deleted and purged topics, which the former leader may not have finished.
func (s *Scheduler) Followed(tx *journal.Tx) { s.forgotten.all = tx.State.Delayed.Forgotten() > 0 }

// dropEnded removes from a follower's index the due entries of the given kind whose messages are no longer pending, for
// example because the leader has fired or recalled them. It stops at the first pending message or after maxFireEntries
// entries, and returns how many it removed. It first waits until the records that ended them can no longer be lost.
func (s *Scheduler) dropEnded(run background.Run, kind delay.Kind) (n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !run.Current() {
		return 0
	}
	batch := s.Index.Take(kind, s.nowMs(codec.DelayKind(kind)), maxFireEntries, nil)
	if len(batch) == 0 {
		return 0
	}
	defer s.Index.GiveBack(kind)
	var end uint64
	s.o.Hold(func(tx *journal.Tx) {
		for n < len(batch) && !tx.State.Delayed.Pending(batch[n].Number) {
			n++
		}
		end = s.j.Log().Appended()
	})
	if n == 0 || s.j.Await(run.Context(), end) != nil {
		return 0
	}
	s.Index.Done(kind, n)
	return n
}
