package reindex

import (
	"errors"
	"fmt"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/mmaplog"
)

// Lost is the flag of an index entry that stands in for a message whose record is damaged.
const Lost = 1 << 0

// errUnexplainedGap means that neither retention nor damage explains why the log lacks an offset.
var errUnexplainedGap = errors.New("no damage where they should be")

// queueProgress is how far a scan of the log has come in one queue.
type queueProgress struct {
	name  state.QueueName
	next  uint64 // next offset that needs an entry
	last  uint64 // position of the record that assigned the last offset that the scan found, or 0
	place uint64 // a position in the latest segment into which an entry sorts
}

// noteFound notes that the record at a position has assigned an offset.
func (q *queueProgress) noteFound(offset uint64, entry consumequeue.Entry, position, segmentBytes uint64) {
	q.next, q.last, q.place = max(q.next, offset+1), position, delay.PlaceOf(entry, segmentBytes)
}

// gapFiller chooses the entries for the offsets that a scan of the log does not find.
type gapFiller struct {
	journal *journal.Journal
	damage  []uint64 // positions of the damage that the scan has found so far, in ascending order
	// copyOf returns the entry of a message's copy, if retention has copied the message forward.
	copyOf func(m state.MessageName) (consumequeue.Entry, bool)
	// oldEntry returns the entry that the index has for a message, or the zero entry if its bytes cannot be trusted.
	oldEntry func(m state.MessageName) (consumequeue.Entry, error)
}

// fill calls add for each offset from q.next up to to. The scan has not found the records that assigned these offsets,
// so they are deleted or damaged. Each offset gets its entry from the first case that applies:
//
//  1. The gap has damage, and the index has a plausible entry that is in order. That entry stays, because nothing else
//     leads to an intact delayed message whose FIRE record is damaged.
//  2. Retention has copied the message forward. It gets a placeholder, and readers use the copy.
//  3. The gap has damage. The message is lost.
//  4. The gap precedes all the queue's records, and retention has deleted segments. The message was removed with them.
//
// Otherwise fill returns errUnexplainedGap. The argument damaged of add says that the gap has damage and the message has
// no copy.
//
// An entry sorts into the segment in which its offset was assigned. Retention finds the entries of a segment by binary
// search, so one entry out of order can make it remove intact messages. An entry is in order if it sorts no earlier than
// those before it, and into a segment that is deleted or has damage of this gap, because the next record that the scan
// finds comes after those.
func (g *gapFiller) fill(q *queueProgress, to uint64, add func(offset uint64, entry consumequeue.Entry, damaged bool) error) error {
	log, segmentBytes := g.journal.Log(), g.journal.SegmentBytes()
	damage := positionsFrom(g.damage, q.last+1) // where the next offset can have been assigned
	inOrder := func(entry consumequeue.Entry) bool {
		segment := delay.PlaceOf(entry, segmentBytes) / segmentBytes
		return segment >= q.place/segmentBytes && (segment < log.First()/segmentBytes || len(g.damageFrom(damage, entry)) > 0)
	}
	for ; q.next < to; q.next++ {
		m := state.MessageName{Topic: q.name.Topic, Queue: q.name.Queue, Offset: q.next}
		ofCopy, copied := g.copyOf(m)
		var old, entry consumequeue.Entry
		if len(damage) > 0 {
			var err error
			if old, err = g.oldEntry(m); err != nil {
				return err
			}
		}
		plausible := Sound(log, old) && old.Flags&Lost == 0 && (!copied || state.WasDelayed(old, m))
		switch {
		case plausible && inOrder(old):
			entry = old
		case copied:
			entry = movedEntry(ofCopy, q.place, segmentBytes)
		case len(damage) > 0:
			entry = lostEntry(damage[0])
		case q.last == 0 && log.First() > mmaplog.FirstPosition:
			entry = removedEntry(q.name, q.next)
		default:
			return fmt.Errorf("broker: topic %d queue %d: the log has no messages at offsets %d to %d, and %w",
				m.Topic, m.Queue, q.next, to-1, errUnexplainedGap)
		}
		q.place = max(q.place, delay.PlaceOf(entry, segmentBytes))
		if rest := g.damageFrom(damage, entry); len(rest) > 0 {
			damage = rest
		}
		if err := add(q.next, entry, len(damage) > 0 && !copied); err != nil {
			return err
		}
	}
	return nil
}

// damageFrom returns the sorted positions of damage from the first one that can have held the record that assigned the
// offset of an entry. It returns nil if none can have held it.
func (g *gapFiller) damageFrom(damage []uint64, entry consumequeue.Entry) []uint64 {
	place := delay.PlaceOf(entry, g.journal.SegmentBytes())
	if entry.Flags&delay.QueueEntryFlag == 0 { // the damage may begin before the message's own record
		place -= place % g.journal.SegmentBytes()
	}
	if rest := positionsFrom(damage, place); len(rest) > 0 && g.journal.Log().SameSegment(rest[0], place) {
		return rest
	}
	return nil
}

// positionsFrom returns those of the sorted positions that are at least first.
func positionsFrom(sorted []uint64, first uint64) []uint64 {
	i, _ := slices.BinarySearch(sorted, first)
	return sorted[i:]
}

// lostEntry returns the index entry for a message whose record is damaged and whose original entry is lost. It points
// at the earliest damage that can have held the record, so that retention overlooks no entry after it. A pop then grants
// the message, finds no record there, and skips it as unreadable.
func lostEntry(damage uint64) consumequeue.Entry {
	return consumequeue.Entry{Position: damage, Size: journal.LeastMessageBytes, Flags: Lost}
}

// movedEntry returns the index entry for a message that retention has copied forward. To stay in order, it points into
// the segment of place. To be Sound at any size, it points at the first record of a segment, and never past the copy.
// Only a lost entry can have put place past the copy, and it does no harm if retention removes that one early.
func movedEntry(copied consumequeue.Entry, place, segmentBytes uint64) consumequeue.Entry {
	record, _ := state.RecordOf(copied)
	copied.Position += min(place, record)/segmentBytes*segmentBytes + mmaplog.FirstPosition - record
	return copied
}

// removedEntry returns the index entry for a delayed message that retention has removed from the middle of its queue. The
// FIRE record that gave it its offset can be deleted too, while later messages are copied forward. Pops skip the entry.
func removedEntry(name state.QueueName, offset uint64) consumequeue.Entry {
	run := codec.FireRun{Topic: name.Topic, Queue: name.Queue, Offset: offset}
	record := codec.FireEntry{Position: mmaplog.FirstPosition, Size: journal.LeastMessageBytes}
	return delay.QueueEntry(&run, 0, &record, record.Position, 1)
}
