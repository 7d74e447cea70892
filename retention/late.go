package retention

import (
	"errors"
	"fmt"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/journal"
	"github.com/leasemq/leasemq/state"
)

// Messages that became visible late: after the end of the segment that has their records. They lie in their queues
// among messages of newer segments, which stay.
//
// When the segment is deleted for its age, they are copied if the last of them has not been visible for that long.
// Otherwise all that lies before the last one is as old, so the queue begins behind it. A message is copied once for
// this, since the segment with its copy goes later than the retention ends.
//
// When the segment is deleted to make room, only they are removed, and leave gaps: their index entries point below
// the log's start, and a pop that meets one passes it as dropped. What a group needs of them is copied like any
// unsettled message, also what its cursor has not reached: it may have been visible for a millisecond.
//
// The copy is looked up when an entry points below the log's start (EntryOf in broker/internal/node).

// lateRun is offsets of a queue, from from up to end, of which some are of messages that became visible late from the
// segment.
type lateRun struct {
	state.QueueName
	from, end uint64
	young     bool // the segment goes for its age, and some of them have not been visible for that long
}

// mostLate is how many offsets of a queue are looked at for what a group needs of them.
const mostLate = 64 << 10

// findLates finds the queues that got messages late, and raises their beginnings over what is not needed. Begins must
// have been found.
func (s *segment) findLates(aged bool) error {
	at := map[state.QueueName]int{}
	for i, q := range s.begins {
		at[state.QueueName{Topic: q.Topic, Queue: q.Queue}] = i
	}
	var runs []lateRun
	var free []uint64                                                                 // of each run: up to where every group has come
	visibleMs := s.r.Journal.WallMs(s.r.Clock.Mono()) - s.r.Policy.Age.Milliseconds() // what is visible since then is young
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
				runs = append(runs, lateRun{name, from, end, s.sparse || aged && firedMs >= visibleMs})
				free = append(free, s.comeTo(tx, &runs[len(runs)-1]))
			}
		})
	})
	for i, r := range runs {
		begin := r.end
		switch {
		case r.young:
			begin = r.from
		case !aged:
			var err error
			if begin, err = s.firstKept(&r, free[i]); err != nil {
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
			s.lates = append(s.lates, r)
		}
	}
	return nil
}

// comeTo is the offset of a run up to which all groups that hold data have come.
func (s *segment) comeTo(tx *journal.Tx, r *lateRun) uint64 {
	next := r.end
	for _, slot := range tx.State.Leases.SubsOf(r.Topic) {
		if s.r.holds(tx, tx.State.Leases.At(slot).Group) {
			next = min(next, tx.State.Leases.Position(slot, r.Queue).Next)
		}
	}
	return max(next, r.from)
}

// firstKept is the first offset of a run, up to to, whose message does not lie in the segment or before it.
func (s *segment) firstKept(r *lateRun, to uint64) (uint64, error) {
	var some [consumequeue.BlockEntries]consumequeue.Entry
	for from := r.from; from < to; {
		n, err := s.r.Index.Read(r.Topic, r.Queue, from, some[:min(uint64(len(some)), to-from)])
		if _, emptied := errors.AsType[*consumequeue.RemovedError](err); emptied || n == 0 && err == nil {
			return from, nil
		}
		if err != nil {
			return from, err
		}
		for _, entry := range some[:n] {
			if !state.WasDelayed(entry, state.MessageName{Topic: r.Topic, Queue: r.Queue, Offset: from}) || entry.Position >= s.end {
				return from, nil
			}
			from++
		}
	}
	return to, nil
}

// checkLates gathers what groups need of the messages that became visible late. It is false when that is too much, or
// cannot be told now.
func (s *segment) checkLates() (bool, error) {
	for i := range s.lates {
		if s.sparse { // all of it stays
			if ok, err := s.gatherYoung(&s.lates[i], true); !ok {
				return false, err
			}
			continue
		}
		offsets, ok := s.neededOf(&s.lates[i])
		if !ok {
			return false, nil
		}
		if ok, err := s.gatherLate(s.lates[i].QueueName, offsets); !ok {
			return false, err
		}
		if s.lates[i].young {
			if ok, err := s.gatherYoung(&s.lates[i], false); !ok {
				return false, err
			}
		}
	}
	return true, nil
}

// neededOf lists the offsets of a run that groups have unsettled or have still to come to, in order.
func (s *segment) neededOf(r *lateRun) (offsets []uint64, ok bool) {
	next := r.end
	ok = s.change(func(tx *journal.Tx) bool {
		next = s.comeTo(tx, r)
		for _, slot := range tx.State.Leases.SubsOf(r.Topic) {
			sub := tx.State.Leases.At(slot)
			if s.r.holds(tx, sub.Group) {
				s.asked[sub.ID] = true
			}
			s.r.eachKept(tx, slot, r.Queue, r.from, r.end, func(offset uint64) bool {
				offsets = append(offsets, offset)
				return len(offsets) <= mostLate
			})
		}
		return true
	})
	if !ok {
		return nil, false
	}
	if len(offsets) > mostLate || r.end-next > mostLate {
		if !s.force {
			s.held = fmt.Sprintf("a group that has more than %d messages of a queue before it, delayed ones among them", mostLate)
			return nil, false
		}
		next = max(next, r.end-min(r.end, mostLate)) // the newest
	}
	for ; next < r.end; next++ {
		offsets = append(offsets, next)
	}
	slices.Sort(offsets)
	return slices.Compact(offsets), true
}

// gatherLate has those of the offsets copied whose messages lie in the segment. It is false when the index is wrong,
// or the queue was emptied.
func (s *segment) gatherLate(q state.QueueName, offsets []uint64) (bool, error) {
	r := s.r
	var found []liveMessage
	var some [consumequeue.BlockEntries]consumequeue.Entry
	for len(offsets) > 0 {
		first := offsets[0]
		n, err := r.Index.Read(q.Topic, q.Queue, first, some[:min(uint64(len(some)), offsets[len(offsets)-1]-first+1)])
		if _, emptied := errors.AsType[*consumequeue.RemovedError](err); emptied || n == 0 && err == nil {
			s.busy = true
			return false, nil
		}
		if err != nil {
			return false, err
		}
		for ; len(offsets) > 0 && offsets[0] < first+uint64(n); offsets = offsets[1:] {
			m := liveMessage{MessageName: state.MessageName{Topic: q.Topic, Queue: q.Queue, Offset: offsets[0]}, entry: some[offsets[0]-first]}
			switch {
			case !s.trusted(m.MessageName, m.entry):
				return false, nil
			case m.entry.Position >= s.first && m.entry.Position < s.end:
				found = append(found, m)
			}
		}
	}
	return s.addLate(found), nil
}

// gatherYoung has the messages of a run copied that lie in the segment: all of them, or only those that were delayed.
func (s *segment) gatherYoung(r *lateRun, all bool) (bool, error) {
	var found []liveMessage
	var some [consumequeue.BlockEntries]consumequeue.Entry
	for from := r.from; from < r.end; {
		n, err := s.r.Index.Read(r.Topic, r.Queue, from, some[:min(uint64(len(some)), r.end-from)])
		if _, emptied := errors.AsType[*consumequeue.RemovedError](err); emptied || n == 0 && err == nil {
			s.busy = true
			return false, nil
		}
		if err != nil {
			return false, err
		}
		for _, entry := range some[:n] {
			name := state.MessageName{Topic: r.Topic, Queue: r.Queue, Offset: from}
			is := entry.Position >= s.first && entry.Position < s.end && state.WasDelayed(entry, name)
			if all {
				var known bool
				if is, known = s.isRest(name, entry); !known {
					return false, nil
				}
			}
			if is {
				found = append(found, liveMessage{MessageName: name, entry: entry, young: true})
			}
			from++
		}
	}
	return s.addLate(found), nil
}

// addLate notes those messages that must be copied and have no copy that stays. It is false when the pass has to end.
func (s *segment) addLate(found []liveMessage) bool {
	for part := range slices.Chunk(found, retainSlice) {
		ok := s.change(func(tx *journal.Tx) bool {
			for _, m := range part {
				queueSlot, known := tx.State.Topics.QueueSlot(m.Topic, m.Queue)
				at, copied := tx.State.Topics.CopyAt(queueSlot, m.Offset)
				if known && (!copied || at.Position < s.end) && s.keeps(tx, &m) {
					s.mustCopy(m)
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

// keeps reports whether a message outlasts the segment: a group needs it, or it is young.
func (s *segment) keeps(tx *journal.Tx, m *liveMessage) bool {
	if m.young {
		slot, ok := tx.State.Topics.QueueSlot(m.Topic, m.Queue)
		return ok && m.Offset >= tx.State.Topics.Queue(slot).Begin // else it was emptied or deleted meanwhile
	}
	return s.r.wanted(tx, m.MessageName, m.entry.TagHash)
}

// lateNews tells whether more has become visible from the segment, or a group has come, or come back, or was moved, since
// it was looked what is needed.
func (s *segment) lateNews(tx *journal.Tx) (news bool) {
	news = len(s.lates) > 0 && tx.State.Leases.Moves() != s.moves
	tx.State.Delayed.Late(s.first, func(topic uint32, queue uint16, end uint64, _ int64) {
		news = news || end != s.lateEnds[state.QueueName{Topic: topic, Queue: queue}]
	})
	topic := uint32(0)
	for i := 0; i < len(s.lates) && !news && !s.sparse; i++ {
		if s.lates[i].Topic == topic {
			continue
		}
		topic = s.lates[i].Topic
		for _, slot := range tx.State.Leases.SubsOf(topic) {
			sub := tx.State.Leases.At(slot)
			news = news || !s.asked[sub.ID] && s.r.holds(tx, sub.Group)
		}
	}
	return news
}
