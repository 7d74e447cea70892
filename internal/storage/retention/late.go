package retention

import (
	"fmt"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/storage/retention/plan"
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

// lateMessages says where the segment's late messages are, and under which conditions that was found.
type lateMessages struct {
	late     []lateRange
	lateEnds map[state.QueueName]uint64 // the end of each queue's late messages
	moves    uint64                     // lease.Table.Moves
}

// lateRange is a range of a queue that contains late messages among newer ones.
type lateRange struct {
	queueRange
	firedMs int64 // when the last of them became visible
	keepAll bool  // keep them even if no group needs them
}

// maxLateOffsets limits the offsets per queue that are checked for late messages that a group needs. Only a nearly full
// disk justifies reading more of the index.
const maxLateOffsets = 64 << 10

// findLate returns the ranges that contain the late messages of a segment. They start after begins.
func (r *Retention) findLate(s segment, begins []codec.QueueBegin) lateMessages {
	after, found := endsOf(begins), lateMessages{lateEnds: map[state.QueueName]uint64{}}
	r.Hold(func(tx *journal.Tx) {
		found.moves = tx.State.Leases.Moves()
		tx.State.Delayed.Late(s.first, func(topic uint32, queue uint16, end uint64, firedMs int64) {
			name := state.QueueName{Topic: topic, Queue: queue}
			found.lateEnds[name] = end
			if slot, ok := tx.State.Topics.QueueSlot(topic, queue); ok {
				if from := max(tx.State.Topics.Queue(slot).Begin, after[name]); from < end {
					found.late = append(found.late, lateRange{queueRange: queueRange{name, from, end}, firedMs: firedMs})
				}
			}
		})
	})
	return found
}

// passLateMessages raises the begins of a deletion past the late messages that can simply be removed, and leaves the
// others in c.late.
func (s *survey) passLateMessages(c *cut) error {
	at := map[state.QueueName]int{}
	for i, q := range c.begins {
		at[queueOf(q)] = i
	}
	var rest []lateRange
	for _, late := range c.late {
		begin, err := s.beginAmong(&late)
		if err != nil {
			return err
		}
		if i, ok := at[late.QueueName]; ok && begin > late.from {
			c.begins[i].Begin = begin
		} else if begin > late.from {
			c.begins = append(c.begins, codec.QueueBegin{Topic: late.Topic, Queue: late.Queue, Begin: begin})
		}
		if late.from = begin; late.from < late.end {
			rest = append(rest, late)
		}
	}
	c.late = rest
	return nil
}

// beginAmong returns how far the begin of a queue may advance into a late range, and sets late.keepAll.
func (s *survey) beginAmong(late *lateRange) (uint64, error) {
	r, c := s.r, &s.conditions
	var awaitsGroup bool
	var reached uint64
	r.Hold(func(tx *journal.Tx) {
		awaitsGroup = c.Expiry != plan.HardLimit && partWithoutGroup(tx, late.Topic).Has(s.unreadParts())
		reached = r.slowestCursor(tx, late.queueRange)
	})
	aged := c.Expiry == plan.DefaultAge || c.Expiry == plan.StatedAge
	late.keepAll = aged && late.firedMs >= r.Journal.WallMs(r.Clock.Mono())-r.Policy.age().Milliseconds()
	switch {
	case awaitsGroup: // its late messages count as unread, together with the messages before them
		return late.end, nil
	case late.keepAll:
		return late.from, nil
	case !aged, c.RefusesSends && reached < late.end:
		return s.firstKept(queueRange{late.QueueName, late.from, reached})
	}
	return late.end, nil
}

// slowestCursor returns the lowest cursor of the groups that hold data in a queue, clamped to the range q.
func (r *Retention) slowestCursor(tx *journal.Tx, q queueRange) uint64 {
	if tx.State.AwaitsGroup(q.Topic) {
		return q.from
	}
	next := q.end
	for _, slot := range tx.State.Leases.Subs.OfTopic(q.Topic) {
		if r.holdsData(tx, slot) {
			next = min(next, tx.State.Leases.Position(slot, q.Queue).Next)
		}
	}
	return max(next, q.from)
}

// firstKept returns the first offset in q that is not a late message of this segment or an earlier one. It returns q.end
// if there is none.
func (s *survey) firstKept(q queueRange) (uint64, error) {
	var buffer [consumequeue.BlockEntries]consumequeue.Entry
	for from := q.from; from < q.end; {
		entries, err := s.r.readEntries(q.QueueName, from, buffer[:min(uint64(len(buffer)), q.end-from)])
		if err != nil {
			return from, ignoreEmptied(err)
		}
		for _, entry := range entries {
			if !state.WasDelayed(entry, messageAt(q.QueueName, from)) || entry.Position >= s.end {
				return from, nil
			}
			from++
		}
	}
	return q.end, nil
}

// lateNeeds is what groups need of a late range.
type lateNeeds struct {
	offsets []uint64 // those that a group has not finished or not reached, in order
	scan    bool     // there are too many to list, so the whole range must be searched
	subs    []uint32 // the ids of the subscriptions that were asked
}

// lateNeeds finds what groups need of a late range. More than maxLateOffsets are an obstacle, with two exceptions. Above
// the hard limit, it lists only a part of them. Otherwise, if the disk is nearly full, it asks for a scan.
func (p pass) lateNeeds(late lateRange, c *plan.Conditions) (needs lateNeeds, err error) {
	next := late.end
	err = p.ifCurrent(func(tx *journal.Tx) error {
		next = p.r.slowestCursor(tx, late.queueRange)
		for _, slot := range tx.State.Leases.Subs.OfTopic(late.Topic) {
			if p.r.holdsData(tx, slot) {
				needs.subs = append(needs.subs, tx.State.Leases.At(slot).ID)
			}
			p.r.eachKept(tx, slot, late.Queue, late.from, late.end, func(offset uint64) bool {
				needs.offsets = append(needs.offsets, offset)
				return len(needs.offsets) <= maxLateOffsets
			})
		}
		return nil
	})
	switch {
	case err != nil:
		return needs, err
	case len(needs.offsets) <= maxLateOffsets && late.end-next <= maxLateOffsets:
	case c.Expiry == plan.HardLimit:
		next = max(next, late.end-min(late.end, maxLateOffsets)) // keep only the newest
	case c.RefusesSends:
		return lateNeeds{scan: true, subs: needs.subs}, nil
	default:
		return needs, &obstacle{
			held: fmt.Sprintf("a group that is more than %d messages behind in a queue with delayed messages", maxLateOffsets),
		}
	}
	for ; next < late.end; next++ {
		needs.offsets = append(needs.offsets, next)
	}
	slices.Sort(needs.offsets)
	needs.offsets = slices.Compact(needs.offsets)
	return needs, nil
}

// lateChanged reports whether the checks of late messages are out of date: more messages of the segment have become
// visible, or a group has appeared, holds data again, was reset, or has changed its filter.
func (d *deletion) lateChanged(tx *journal.Tx) (changed bool) {
	changed = len(d.late) > 0 && tx.State.Leases.Moves() != d.moves
	tx.State.Delayed.Late(d.first, func(topic uint32, queue uint16, end uint64, _ int64) {
		changed = changed || end != d.lateEnds[state.QueueName{Topic: topic, Queue: queue}]
	})
	topic := uint32(0)
	for i := 0; i < len(d.late) && !changed; i++ {
		if d.late[i].Topic == topic {
			continue
		}
		topic = d.late[i].Topic
		for _, slot := range tx.State.Leases.Subs.OfTopic(topic) {
			sub := tx.State.Leases.At(slot)
			changed = changed || !d.checkedSubs[sub.ID] && d.r.holdsData(tx, slot)
		}
	}
	return changed
}
