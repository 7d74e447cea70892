package retention

import (
	"errors"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/budget"
	"github.com/leasemq/leasemq/internal/storage/journal"
)

// This file connects a pass with the budget of a full disk, whose rules are in internal/storage/budget.

// consultBudget sets s.terms, and decides whether the segment is to be deleted early.
func (s *segment) consultBudget() error {
	r := s.r
	var disk budget.Disk
	if r.Budget == nil {
		s.needsRoom = s.diskLow && r.Policy.DeletesEarly()
		return nil
	}
	log := budget.Log{First: s.first, VacatedAt: r.vacatedAt.Load(), Short: s.diskLow, MaxCopies: int64(r.MostKept)}
	r.Hold(func(tx *journal.Tx) {
		disk, log.Uncopied, log.Written = r.Budget.Disk(), uncopiedMessages(tx), r.log.Appended()-r.appendedBytes
	})
	s.lackBytes, s.needsRoom = r.headroom.Lack(&disk, r.Budget.PeersSpare(), r.Clock.Mono())
	s.needsRoom = s.needsRoom && r.Policy.DeletesEarly()
	log.NeedsRoom = s.needsRoom
	log.OldestBytes = r.oldest(s.run).estimateCopies
	log.HistoryBytes = func() int64 { return s.historyBytes(r.log.Appended()) }
	s.terms = r.passes.Begin(disk, log, r.Clock.Mono())
	return s.decideOnRoom(&disk)
}

// keepFloor makes clients leave bytes of room for the remaining copies.
func (s *segment) keepFloor(bytes int64) {
	if s.terms.Floor = max(bytes, 0); s.r.Budget != nil {
		s.r.Budget.KeepFloor(s.terms.Floor)
	}
}

// uncopiedMessages estimates how many new copies a round through the whole log would make.
func uncopiedMessages(tx *journal.Tx) int64 {
	return max(int64(tx.State.Topics.Messages())-int64(tx.State.Topics.Copies()), 0)
}

// estimateCopies returns the space that the segment's unfinished data would take if it were copied now, or the size of a
// segment if that is unknown. The pass itself reports errors.
func (s *segment) estimateCopies() int64 {
	s.end, s.early = s.r.log.SegmentEnd(s.first), true
	if s.end > s.r.log.Appended() {
		return 0 // the active segment cannot be deleted
	}
	if ok, _ := s.findBegins(); ok && s.findLateRanges(false) == nil {
		if bytes, ok, _ := s.measureMessages(budget.CopyStateBytes); ok {
			return bytes + s.otherBytes()
		}
	}
	return int64(s.r.Journal.SegmentBytes())
}

// hasRoom reports whether free bytes suffice for copies and the RETAIN records that follow them. If not, it sets s.held.
func (s *segment) hasRoom(free, bytes int64) bool {
	ok := free >= bytes+s.retainBytes()
	if !ok {
		s.held = "a disk that has no room for copies of the messages and results that are still needed"
		s.retrySoon, s.declined = true, true
	}
	return ok
}

// retainBytes returns an upper bound for the size of the pass's RETAIN records.
func (s *segment) retainBytes() int64 { return int64(len(s.begins)/retainBatch+2) * maxSmallBytes }

// writeCopy is write for a copy, which uses the floor. Histories can outgrow any estimate, so it checks the room again.
func (s *segment) writeCopy(tx *journal.Tx, bytes int, do func(*journal.Tx)) bool {
	r, before := s.r, s.r.log.Appended()
	if free, full := r.Journal.DiskRoom(); full && !s.hasRoom(free, int64(bytes-maxSmallBytes)) || !s.write(tx, bytes, do) {
		return false
	}
	if s.terms.Floor > 0 {
		s.keepFloor(s.terms.Floor - int64(r.log.Appended()-before))
	}
	return true
}

// hasRoomForPass reports whether all copies of the pass fit, because copying only a part would use room without freeing
// any. Call it after the first gather, whose messages have a size of bytes.
func (s *segment) hasRoomForPass(bytes int64) (ok bool, err error) {
	size := int64(s.r.Journal.SegmentBytes())
	free, full := s.r.Journal.DiskRoom()
	if !full {
		free += s.r.DiskRoom() / size * size // the log grows only by whole segments
	}
	if !s.diskLow && free > 2*size {
		return true, nil
	}
	if s.more {
		if bytes, ok, err = s.measureMessages(0); !ok {
			return false, err
		}
	}
	if s.diskLow && s.historyBytes(s.end) > min(free-bytes, size)/2 { // they include attempts from later segments
		s.maxAttempts = 1
	}
	if s.keepsResults && free < bytes+s.otherBytes()+s.retainBytes() {
		s.keepsResults, s.outcomes = false, outcomes{}
	}
	return s.hasRoom(free, bytes+s.otherBytes()), nil
}

// otherBytes estimates the size of the delayed messages, histories, steps and outcomes that the pass copies.
func (s *segment) otherBytes() int64 {
	r := s.r
	var pending uint64
	r.Hold(func(tx *journal.Tx) { _, pending = tx.State.Delayed.InSegment(s.first) })
	bytes := int64(pending) + s.historyBytes(s.end)
	if s.force { // the steps may be dropped
		return bytes
	}
	// s.outcomes includes the steps, but is measured only if results are copied.
	return bytes + max(int64(s.outcomes.bytes), r.stepBytes(s.first, s.end))
}

// measureMessages returns the total size of the messages that have yet to be copied, plus extraBytes for each that has
// never been copied. It reads the index entries of the whole segment. ok is false if the pass must end.
func (s *segment) measureMessages(extraBytes int64) (bytes int64, ok bool, err error) {
	var removed []queueRange
	ok = s.inBatches(func(tx *journal.Tx, queues []codec.QueueBegin, last bool) bool {
		for _, q := range queues {
			if slot, ok := tx.State.Topics.QueueSlot(q.Topic, q.Queue); ok {
				name := state.QueueName{Topic: q.Topic, Queue: q.Queue}
				removed = append(removed, queueRange{name, tx.State.Topics.Queue(slot).Begin, q.Begin, s.awaitsGroup(tx, q.Topic)})
			}
		}
		if last {
			tx.State.Topics.CopiesBelow(s.end, func(m state.CopiedMessage) bool {
				if s.isCopyNeeded(tx, m) || isVisible(tx, m.MessageName) && s.awaitsGroup(tx, m.Topic) {
					bytes += int64(codec.Padded(int(m.Entry.Size)))
				}
				return true
			})
		}
		return true
	})
	if !ok {
		return 0, false, nil
	}
	measured := map[state.QueueName]uint64{} // the ranges of a queue ascend, but they may overlap
	var entries [consumequeue.BlockEntries]consumequeue.Entry
	for _, run := range slices.Concat(removed, s.inPlace.runs, s.lateRanges) {
		for run.from = max(run.from, measured[run.QueueName]); run.from < run.end; {
			n, err := s.r.readWithoutHoles(run.QueueName, run.from, entries[:min(uint64(len(entries)), run.end-run.from)])
			if _, emptied := errors.AsType[*consumequeue.RemovedError](err); emptied || n == 0 && err == nil {
				s.retrySoon = true
				return 0, false, nil
			}
			if err != nil {
				return 0, false, err
			}
			bytes += s.uncopiedBytes(&run, entries[:n], extraBytes)
			run.from += uint64(n)
		}
		measured[run.QueueName] = run.from
	}
	return bytes, true, nil
}

// uncopiedBytes returns the total size of those of entries, which start at run.from, that are in the segment, must be
// kept, and have no copy. It adds extraBytes for each.
func (s *segment) uncopiedBytes(run *queueRange, entries []consumequeue.Entry, extraBytes int64) (bytes int64) {
	s.r.Hold(func(tx *journal.Tx) {
		slot, ok := tx.State.Topics.QueueSlot(run.Topic, run.Queue)
		for i, entry := range entries {
			if !ok || entry.Position < s.first || entry.Position >= s.end {
				continue
			}
			name := state.MessageName{Topic: run.Topic, Queue: run.Queue, Offset: run.from + uint64(i)}
			_, copied := tx.State.Topics.CopyAt(slot, name.Offset)
			if !copied && s.mustKeep(tx, &liveMessage{MessageName: name, entry: entry, keepInQueue: run.keepAll}) {
				bytes += int64(codec.Padded(int(entry.Size))) + extraBytes
			}
		}
	})
	return bytes
}
