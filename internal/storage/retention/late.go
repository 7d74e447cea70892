package retention

import (
	"errors"
	"fmt"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/journal"
)

// A late message is a delayed message that became visible after the end of the segment that contains its record. In its
// queue, it lies between messages of newer segments, so advancing the queue's begin cannot remove it alone.
//
// If the segment is deleted for its age, a queue's late messages are copied forward if the last of them has been
// visible for less than Policy.Age. Otherwise all earlier messages of the queue are old enough too, and the begin moves
// past the last late one. A message is copied at most once for this reason, because the copy's segment expires after
// the message.
//
// If the segment is deleted to free space, the late messages are removed and leave gaps. Their index entries point
// below the start of the log, and pops skip them as dropped. Those that a group needs are copied like other unfinished
// messages. That includes messages that its cursor has not reached, because they may have been visible only for a
// moment. The same holds for an expired segment if the disk is nearly full and a group has not reached the last late
// message, because the log may have no room to deliver the backlog before it.
//
// For an entry that points below the start of the log, readers look up the copy (EntryOf in broker/internal/node).

// queueRange is the offsets [from, end) of a queue, some of whose messages have their records in the segment.
type queueRange struct {
	state.QueueName
	from, end uint64
	keepAll   bool // keep those messages even if no group needs them
}

// maxLateOffsets limits the offsets per queue that are checked for late messages that a group needs. Only a nearly full
// disk justifies reading more of the index.
const maxLateOffsets = 64 << 10

// findLateRanges sets s.lateRanges to the ranges that contain late messages, and raises s.begins past the late messages
// that can simply be removed. aged means that the segment is deleted for its age. Call it after findBegins.
func (s *segment) findLateRanges(aged bool) error {
	at := map[state.QueueName]int{}
	for i, q := range s.begins {
		at[state.QueueName{Topic: q.Topic, Queue: q.Queue}] = i
	}
	var runs []queueRange
	// reached holds, for each range, the offset that every group has reached.
	var reached []uint64
	// awaited holds the topics whose late messages keepUnread judges together with the messages before them.
	awaited := map[uint32]bool{}
	// Messages that became visible at or after this time have not expired.
	visibleMs := s.r.Journal.WallMs(s.r.Clock.Mono()) - s.r.Policy.age().Milliseconds()
	s.r.Hold(func(tx *journal.Tx) {
		s.moves = tx.State.Leases.Moves()
		tx.State.Delayed.Late(s.first, func(topic uint32, queue uint16, end uint64, firedMs int64) {
			name := state.QueueName{Topic: topic, Queue: queue}
			s.lateEnds[name] = end
			slot, ok := tx.State.Topics.QueueSlot(topic, queue)
			if !ok {
				return
			}
			from := tx.State.Topics.Queue(slot).Begin
			if i, ok := at[name]; ok {
				from = max(from, s.begins[i].Begin)
			}
			if from < end {
				awaited[topic] = !s.sparse && !s.force && s.awaitsGroup(tx, topic)
				runs = append(runs, queueRange{name, from, end, s.sparse || aged && firedMs >= visibleMs})
				reached = append(reached, s.slowestCursor(tx, &runs[len(runs)-1]))
			}
		})
	})
	for i, r := range runs {
		begin := r.end
		switch {
		case awaited[r.Topic]:
		case r.keepAll:
			begin = r.from
		case !aged, s.diskLow && reached[i] < r.end:
			var err error
			if begin, err = s.firstKept(&r, reached[i]); err != nil {
				return err
			}
		}
		if begin > r.from {
			if i, ok := at[r.QueueName]; ok {
				s.begins[i].Begin = begin
			} else {
				s.begins = append(s.begins, codec.QueueBegin{Topic: r.Topic, Queue: r.Queue, Begin: begin})
			}
			r.from = begin
		}
		if r.from < r.end {
			s.lateRanges = append(s.lateRanges, r)
		}
	}
	return nil
}

// slowestCursor returns the lowest cursor of the groups that hold data in r's queue, clamped to r.
func (s *segment) slowestCursor(tx *journal.Tx, r *queueRange) uint64 {
	if s.awaitsGroup(tx, r.Topic) {
		return r.from
	}
	next := r.end
	for _, slot := range tx.State.Leases.SubsOf(r.Topic) {
		if s.r.holdsData(tx, slot) {
			next = min(next, tx.State.Leases.Position(slot, r.Queue).Next)
		}
	}
	return max(next, r.from)
}

// firstKept returns the first offset in [r.from, to) that is not a late message of this segment or an earlier one. It
// returns to if there is none.
func (s *segment) firstKept(r *queueRange, to uint64) (uint64, error) {
	var entries [consumequeue.BlockEntries]consumequeue.Entry
	for from := r.from; from < to; {
		n, err := s.r.Index.Read(r.Topic, r.Queue, from, entries[:min(uint64(len(entries)), to-from)])
		if _, emptied := errors.AsType[*consumequeue.RemovedError](err); emptied || n == 0 && err == nil {
			return from, nil
		}
		if err != nil {
			return from, err
		}
		for _, entry := range entries[:n] {
			if !state.WasDelayed(entry, state.MessageName{Topic: r.Topic, Queue: r.Queue, Offset: from}) || entry.Position >= s.end {
				return from, nil
			}
			from++
		}
	}
	return to, nil
}

// gatherLateRanges adds the messages in s.lateRanges that must be copied to s.live. It returns false if the pass must
// end, for example because a group needs too many of them.
func (s *segment) gatherLateRanges() (bool, error) {
	for i := range s.lateRanges {
		if s.sparse { // every remaining message is kept
			if ok, err := s.gatherRange(&s.lateRanges[i], true); !ok {
				return false, err
			}
			continue
		}
		offsets, scan, ok := s.neededOffsets(&s.lateRanges[i])
		if !ok {
			return false, nil
		}
		if ok, err := s.gatherOffsets(s.lateRanges[i].QueueName, offsets); !ok {
			return false, err
		}
		if scan || s.lateRanges[i].keepAll {
			if ok, err := s.gatherRange(&s.lateRanges[i], false); !ok {
				return false, err
			}
		}
	}
	return true, nil
}

// neededOffsets returns the sorted offsets in r that a group has not finished or not reached. If there are more than
// maxLateOffsets, ok is false, with two exceptions. If the hard limit forces the deletion, it returns only a part of them.
// Otherwise, if the disk is nearly full, it sets scan, and the caller must search all of r.
func (s *segment) neededOffsets(r *queueRange) (offsets []uint64, scan, ok bool) {
	next := r.end
	ok = s.ifCurrent(func(tx *journal.Tx) bool {
		next = s.slowestCursor(tx, r)
		for _, slot := range tx.State.Leases.SubsOf(r.Topic) {
			sub := tx.State.Leases.At(slot)
			if s.r.holdsData(tx, slot) {
				s.checkedSubs[sub.ID] = true
			}
			s.r.eachKept(tx, slot, r.Queue, r.from, r.end, func(offset uint64) bool {
				offsets = append(offsets, offset)
				return len(offsets) <= maxLateOffsets
			})
		}
		return true
	})
	if !ok {
		return nil, false, false
	}
	if len(offsets) > maxLateOffsets || r.end-next > maxLateOffsets {
		if s.diskLow && !s.force {
			return nil, true, true
		}
		if !s.force {
			s.held = fmt.Sprintf("a group that is more than %d messages behind in a queue with delayed messages", maxLateOffsets)
			return nil, false, false
		}
		next = max(next, r.end-min(r.end, maxLateOffsets)) // keep only the newest
	}
	for ; next < r.end; next++ {
		offsets = append(offsets, next)
	}
	slices.Sort(offsets)
	return slices.Compact(offsets), false, true
}

// gatherOffsets adds those of the sorted offsets whose records are in the segment to s.live. It returns false if the
// pass must end, because the index is wrong or the queue was purged.
func (s *segment) gatherOffsets(q state.QueueName, offsets []uint64) (bool, error) {
	r := s.r
	var found []liveMessage
	var entries [consumequeue.BlockEntries]consumequeue.Entry
	for len(offsets) > 0 {
		first := offsets[0]
		n, err := r.Index.Read(q.Topic, q.Queue, first, entries[:min(uint64(len(entries)), offsets[len(offsets)-1]-first+1)])
		if _, emptied := errors.AsType[*consumequeue.RemovedError](err); emptied || n == 0 && err == nil {
			s.retrySoon = true
			return false, nil
		}
		if err != nil {
			return false, err
		}
		for ; len(offsets) > 0 && offsets[0] < first+uint64(n); offsets = offsets[1:] {
			m := liveMessage{MessageName: state.MessageName{Topic: q.Topic, Queue: q.Queue, Offset: offsets[0]}, entry: entries[offsets[0]-first]}
			switch {
			case !s.verifyEntry(m.MessageName, m.entry):
				return false, nil
			case m.entry.Position >= s.first && m.entry.Position < s.end:
				found = append(found, m)
			}
		}
	}
	return s.addToLive(found), nil
}

// gatherRange adds the messages of r whose records are in the segment to s.live. Unless all is set, it adds only
// messages that were delayed, and that a group needs or r.keepAll keeps. It returns false if the pass must end.
func (s *segment) gatherRange(r *queueRange, all bool) (bool, error) {
	var found []liveMessage
	var entries [consumequeue.BlockEntries]consumequeue.Entry
	for from := r.from; from < r.end; {
		n, err := s.r.Index.Read(r.Topic, r.Queue, from, entries[:min(uint64(len(entries)), r.end-from)])
		if _, emptied := errors.AsType[*consumequeue.RemovedError](err); emptied || n == 0 && err == nil {
			s.retrySoon = true
			return false, nil
		}
		if err != nil {
			return false, err
		}
		for _, entry := range entries[:n] {
			name := state.MessageName{Topic: r.Topic, Queue: r.Queue, Offset: from}
			keep := entry.Position >= s.first && entry.Position < s.end && state.WasDelayed(entry, name)
			if all || !entry.Written() {
				var known bool
				if keep, known = s.isInSegment(name, entry); !known {
					return false, nil
				}
			}
			if keep {
				found = append(found, liveMessage{MessageName: name, entry: entry, keepInQueue: all || r.keepAll})
			}
			from++
		}
	}
	return s.addToLive(found), nil
}

// addToLive adds to s.live those of found that must be kept and have no copy in a later segment. It returns false if
// the pass must end.
func (s *segment) addToLive(found []liveMessage) bool {
	for part := range slices.Chunk(found, retainBatch) {
		ok := s.ifCurrent(func(tx *journal.Tx) bool {
			for _, m := range part {
				queueSlot, known := tx.State.Topics.QueueSlot(m.Topic, m.Queue)
				at, copied := tx.State.Topics.CopyAt(queueSlot, m.Offset)
				if known && (!copied || at.Position < s.end) && s.mustKeep(tx, &m) {
					s.addLive(m)
				}
			}
			return true
		})
		if !ok {
			return false
		}
	}
	return true
}

// mustKeep reports whether m must outlive the segment, because a group needs it or it is to stay in its queue.
func (s *segment) mustKeep(tx *journal.Tx, m *liveMessage) bool {
	if m.keepInQueue {
		slot, ok := tx.State.Topics.QueueSlot(m.Topic, m.Queue)
		return ok && m.Offset >= tx.State.Topics.Queue(slot).Begin // false if the topic was purged or deleted
	}
	return s.r.isWanted(tx, m.MessageName, m.entry.TagHash)
}

// lateChanged reports whether the checks of late messages are out of date: more messages of the segment have become
// visible, or a group has appeared, holds data again, was reset, or has changed its filter.
func (s *segment) lateChanged(tx *journal.Tx) (changed bool) {
	changed = len(s.lateRanges) > 0 && tx.State.Leases.Moves() != s.moves
	tx.State.Delayed.Late(s.first, func(topic uint32, queue uint16, end uint64, _ int64) {
		changed = changed || end != s.lateEnds[state.QueueName{Topic: topic, Queue: queue}]
	})
	topic := uint32(0)
	for i := 0; i < len(s.lateRanges) && !changed && !s.sparse; i++ {
		if s.lateRanges[i].Topic == topic {
			continue
		}
		topic = s.lateRanges[i].Topic
		for _, slot := range tx.State.Leases.SubsOf(topic) {
			sub := tx.State.Leases.At(slot)
			changed = changed || !s.checkedSubs[sub.ID] && s.r.holdsData(tx, slot)
		}
	}
	return changed
}
