package scheduler

import (
	"cmp"
	"slices"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/internal/system/background"
)

// This file contains the delivery loop, which makes due messages visible. Entries that the loop takes from the index
// stay there, marked as taken, until their FIRE record is durable. Every new run of the loop takes them again, so no
// message is lost if a run hangs or stops in between. Entries that are no longer pending are skipped.

const (
	// minPause is the minimum pause between steps, so that messages due within that time share one record.
	minPause = time.Millisecond
	// noRoomPause is the pause after a FIRE record found no room in the log.
	noRoomPause = 20 * time.Millisecond
	// wallPause is the longest pause while a message waits for the wall clock, which may be changed at any time.
	wallPause = 50 * time.Millisecond
	// durablePause is the longest pause while a FIRE record is not durable yet.
	durablePause = 250 * time.Millisecond
)

// firedBatch stands for n entries that were taken from the index. They can be removed once the log is durable up to
// end.
type firedBatch struct {
	n   int
	end uint64
}

// beginRun returns the entries that earlier runs have taken to the index, so that this run takes them again.
func (s *Scheduler) beginRun(run background.Run) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if run.Current() {
		for kind := range delay.Kind(delay.Kinds) {
			s.untake(kind)
		}
	}
}

// untake returns all taken entries of one kind to the index. The caller must hold mu.
func (s *Scheduler) untake(kind delay.Kind) {
	s.Index.GiveBack(kind)
	s.fired[kind] = s.fired[kind][:0]
}

// takeDue takes up to maxFireEntries due entries from the index, sorted with byQueue. ok is false if the run is stale.
func (s *Scheduler) takeDue(run background.Run, kind delay.Kind, nowMs int64, dst []delay.Entry) (batch []delay.Entry, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !run.Current() {
		return dst[:0], false
	}
	batch = s.Index.Take(kind, nowMs, maxFireEntries, dst[:0])
	slices.SortFunc(batch, byQueue)
	return batch, true
}

// byQueue orders entries by topic and queue, and then by due time and number.
func byQueue(a, b delay.Entry) int {
	return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Queue, b.Queue), cmp.Compare(a.Due, b.Due), cmp.Compare(a.Number, b.Number))
}

// recordResult records the result of firing n taken entries. After a failure, it returns all taken entries of that kind
// to the index.
func (s *Scheduler) recordResult(run background.Run, kind delay.Kind, n int, result fireResult, end uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case !run.Current():
	case result == fired:
		s.fired[kind] = append(s.fired[kind], firedBatch{n, end})
	default:
		s.untake(kind)
	}
}

// removeDurable removes the entries whose FIRE records end at or below durable from the index. It reports whether other
// fired entries remain.
func (s *Scheduler) removeDurable(run background.Run, durable uint64) (left bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !run.Current() {
		return false
	}
	for kind := range delay.Kind(delay.Kinds) {
		list, n := s.fired[kind], 0
		for len(list) > 0 && list[0].end <= durable {
			n += list[0].n
			list = list[1:]
		}
		if n > 0 {
			s.Index.Done(kind, n)
			s.fired[kind] = append(s.fired[kind][:0], list...)
		}
		left = left || len(list) > 0
	}
	return left
}

// step makes due messages visible, and returns the pause until the next step. batch is a buffer that the run reuses.
func (s *Scheduler) step(run background.Run, batch *[]delay.Entry) time.Duration {
	pause, more := background.Never, false
	sooner := func(p time.Duration) {
		if p = max(p, minPause); pause == background.Never || p < pause {
			pause = p
		}
	}
	for kind := range delay.Kind(delay.Kinds) {
		due, ok := s.takeDue(run, kind, s.nowMs(codec.DelayKind(kind)), *batch)
		if !ok {
			return background.Never
		}
		*batch = due[:0]
		if len(due) > 0 {
			if s.BeforeFire != nil {
				s.BeforeFire()
			}
			result, end := s.fire(run, codec.DelayKind(kind), due, allPending)
			s.recordResult(run, kind, len(due), result, end)
			if result == noRoom {
				s.refused.Add(1)
				sooner(noRoomPause)
				continue
			}
			more = more || len(due) == maxFireEntries
		}
		if dueMs, ok := s.Index.NextDue(kind); ok {
			sooner(s.untilDue(codec.DelayKind(kind), dueMs))
		}
	}
	if s.removeDurable(run, s.j.Durable()) {
		sooner(durablePause)
	}
	if more {
		return 0
	}
	return pause
}

// untilDue returns how long the loop may sleep before a message is due. For a calendar time it returns at most
// wallPause, because the wall clock may be changed.
func (s *Scheduler) untilDue(kind codec.DelayKind, dueMs int64) time.Duration {
	if kind == codec.DelayCalendar {
		return min(time.UnixMilli(dueMs).Sub(s.o.Clock.Wall()), wallPause)
	}
	return time.Duration(dueMs)*time.Millisecond - s.j.Delay.At(s.o.Clock.Mono())
}

// FireDue makes all due messages visible on the calling goroutine. It is for tests.
func (s *Scheduler) FireDue() {
	var batch []delay.Entry
	for s.step(background.ByHand(), &batch) == 0 {
	}
}
