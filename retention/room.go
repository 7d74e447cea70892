package retention

import (
	"errors"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/journal"
	"github.com/leasemq/leasemq/state"
)

// This file decides whether the disk has room for the copies that the deletion of a segment requires.

// hasRoom is like fits, but also sets s.held if there is no room.
func (s *segment) hasRoom(bytes int64) bool {
	ok := s.fits(bytes)
	if !ok {
		s.held = "a disk that has no room for copies of the messages and results that are still needed"
	}
	return ok
}

// fits reports whether the disk has room for bytes of copies without using the space reserved for acks. Up to
// 1/CopyShare of a segment always fits, unless the log cannot allocate another segment.
func (s *segment) fits(bytes int64) bool {
	segmentBytes := s.r.log.Recovery().SegmentBytes
	free, full := s.r.Journal.DiskRoom()
	if !full {
		if bytes <= segmentBytes/CopyShare {
			return true
		}
		free += s.r.DiskRoom() / segmentBytes * segmentBytes // the log grows only by whole segments
	}
	// The RETAIN records must fit too. Otherwise the log would fill up before any space was freed.
	return free >= bytes+int64(len(s.begins)/retainBatch+2)*maxSmallBytes
}

// hasRoomForPass is hasRoom for all that the pass has yet to copy, because copying only a part would use space without
// freeing any. Call it after the first gather, whose messages have a size of bytes.
func (s *segment) hasRoomForPass(bytes int64) (ok bool, err error) {
	if s.fits(s.r.log.Recovery().SegmentBytes) {
		return true, nil
	}
	if s.more {
		if bytes, ok, err = s.measureRounds(); !ok {
			return false, err
		}
	}
	bytes += s.otherBytes()
	if ok = s.hasRoom(bytes); ok { // the histories take longest to measure
		ok, err = s.hasRoomWithHistories(bytes)
	}
	s.retrySoon = s.retrySoon || !ok
	return ok, err
}

// otherBytes estimates the size of the delayed messages, steps and outcomes that the pass copies.
func (s *segment) otherBytes() int64 {
	r := s.r
	var pending uint64
	r.Hold(func(tx *journal.Tx) { _, pending = tx.State.Delayed.InSegment(s.first) })
	if s.force { // the steps may be dropped
		return int64(pending)
	}
	// s.outcomes includes the steps, but is not measured for an expired segment.
	return int64(pending) + max(int64(s.outcomes.bytes), r.stepBytes(s.first, s.end))
}

// measureRounds returns the total size of the messages that copyNeeded has yet to copy. It reads the index entries of
// the whole segment. ok is false if the pass must end.
func (s *segment) measureRounds() (bytes int64, ok bool, err error) {
	var removed []queueRange
	ok = s.inBatches(func(tx *journal.Tx, queues []codec.QueueBegin, last bool) bool {
		for _, q := range queues {
			if slot, ok := tx.State.Topics.QueueSlot(q.Topic, q.Queue); ok {
				name := state.QueueName{Topic: q.Topic, Queue: q.Queue}
				removed = append(removed, queueRange{name, tx.State.Topics.Queue(slot).Begin, q.Begin, false})
			}
		}
		if last {
			tx.State.Topics.CopiesBelow(s.end, func(m state.CopiedMessage) bool {
				if s.isCopyNeeded(tx, m) {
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
			bytes += s.uncopiedBytes(&run, entries[:n])
			run.from += uint64(n)
		}
		measured[run.QueueName] = run.from
	}
	return bytes, true, nil
}

// uncopiedBytes returns the total size of those of entries, which start at run.from, that are in the segment, must be
// kept, and have no copy.
func (s *segment) uncopiedBytes(run *queueRange, entries []consumequeue.Entry) (bytes int64) {
	s.r.Hold(func(tx *journal.Tx) {
		slot, ok := tx.State.Topics.QueueSlot(run.Topic, run.Queue)
		for i, entry := range entries {
			if !ok || entry.Position < s.first || entry.Position >= s.end {
				continue
			}
			name := state.MessageName{Topic: run.Topic, Queue: run.Queue, Offset: run.from + uint64(i)}
			_, copied := tx.State.Topics.CopyAt(slot, name.Offset)
			if !copied && s.mustKeep(tx, &liveMessage{MessageName: name, entry: entry, keepInQueue: run.keepAll}) {
				bytes += int64(codec.Padded(int(entry.Size)))
			}
		}
	})
	return bytes
}
