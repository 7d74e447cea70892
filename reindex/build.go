// Package reindex restores the queue index (package consumequeue) from the log. [Build] rebuilds the whole index at
// startup if its files are missing or incomplete. [Mender] repairs the queues whose entries are found to be missing or
// wrong while the broker runs.
//
// # Invariants
//
//   - The log is the source of truth. A bad index entry alone never causes a message to be skipped.
//   - A message counts as lost only if a scan of the whole log did not find it, and found damage where it should be.
//   - A replacement entry keeps the log positions of its queue in order, which consumequeue.Index.Search relies on.
//
// # Locks
//
// The journal lock is locked before Mender.mu. Scans run without either lock.
package reindex

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/journal"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/state"
)

// Lost is the flag of an index entry that stands in for a message whose record is damaged.
const Lost = 1 << 0

// lostEntry returns the index entry for a message whose record is damaged and whose original entry is lost. It points
// at the earliest damage that can have held the record, so that retention overlooks no entry after it. A pop then grants
// the message, finds no record there, and skips it as unreadable.
func lostEntry(damage uint64) consumequeue.Entry {
	return consumequeue.Entry{Position: damage, Size: journal.LeastMessageBytes, Flags: Lost}
}

// positionsAfter returns those of the sorted positions that are greater than last.
func positionsAfter(sorted []uint64, last uint64) []uint64 {
	i, _ := slices.BinarySearch(sorted, last+1)
	return sorted[i:]
}

// queueProgress tracks the rebuilding of one queue's index.
type queueProgress struct {
	next  uint64 // next offset to add
	last  uint64 // position of the record that assigned the last replayed offset, or 0
	place uint64 // a position in the segment into which the last entry sorts
}

// movedEntry returns the index entry for a message that retention has copied forward, and whose original record is
// deleted. Readers use the copy. To stay in order, the entry points into the segment of place, which is that of the preceding
// entry. To be Sound at any size, it points at the first record of a segment, and never past the copy.
func movedEntry(copied consumequeue.Entry, place, segmentBytes uint64) consumequeue.Entry {
	copied.Position = min(place, copied.Position)/segmentBytes*segmentBytes + mmaplog.FirstPosition
	return copied
}

// removedEntry returns the index entry for a delayed message that retention has removed from the middle of its queue. The
// FIRE record that gave it its offset can be deleted too, while later messages are copied forward. Pops skip the entry.
func removedEntry(name state.QueueName, offset uint64) consumequeue.Entry {
	run := codec.FireRun{Topic: name.Topic, Queue: name.Queue, Offset: offset}
	record := codec.FireEntry{Position: mmaplog.FirstPosition, Size: journal.LeastMessageBytes}
	return delay.QueueEntry(&run, 0, &record, record.Position, 1)
}

// Build passes every message in the log to index.Recover, and returns the number of messages whose records are damaged.
// Those get an entry with the flag Lost, so that pops skip them. If messages are missing where the log shows no damage,
// Build leaves a gap, which index.Recover or index.FinishRecovery reports as an error.
//
// Build does not wait for a node that may have a good copy of a record, because that node may be waiting for this one to
// open. It leaves the entries empty, for the Mender to repair.
//
// In both cases, a delayed message keeps its entry from the index files if only its FIRE record is damaged.
func Build(ctx context.Context, j *journal.Journal, st *state.State, index *consumequeue.Index, logger *slog.Logger) (lost int, err error) {
	queues := map[uint32]*queueProgress{} // by queue slot
	var damage []uint64                   // positions, in ascending order
	var pending uint64                    // position of the last damage that may be restored
	progressOf := func(slot uint32) *queueProgress {
		q := queues[slot]
		if q == nil {
			q = &queueProgress{next: st.Topics.Queue(slot).Begin}
			queues[slot] = q
		}
		return q
	}
	// fill adds entries for the offsets of q below to that the scan did not find: copied, removed and damaged ones.
	fill := func(topic uint32, queue uint16, q *queueProgress, to uint64) error {
		slot, _ := st.Topics.QueueSlot(topic, queue)
		inGap := positionsAfter(damage, q.last)
		for ; q.next < to; q.next++ {
			entry, copied := st.Topics.CopyAt(slot, q.next)
			old, err := salvage(j, index, state.MessageName{Topic: topic, Queue: queue, Offset: q.next}, entry, inGap)
			switch {
			case err != nil:
				return err
			case old.Written():
				inGap = damageFrom(j, inGap, old)
				entry, q.place = old, inGap[0]
			case copied:
				entry = movedEntry(entry, q.place, j.SegmentBytes())
			case len(damage) == 0 && q.last == 0 && j.Log().First() > mmaplog.FirstPosition:
				entry = removedEntry(state.QueueName{Topic: topic, Queue: queue}, q.next)
			case len(inGap) == 0:
				return nil
			case pending <= q.last:
				entry, q.place = lostEntry(inGap[0]), inGap[0]
				lost++
			}
			if err := index.Recover(topic, queue, q.next, entry); err != nil {
				return err
			}
		}
		return nil
	}
	scan := journal.Scan{Log: j.Log(), To: j.Log().Appended()}
	scan.Damaged = func(position uint64, why error) {
		damage = append(damage, position)
		if scan.Places <= journal.MostDamageLines {
			logger.Error("found damage in the log while rebuilding the queue index: "+
				"the affected messages cannot be delivered", "position", position, "why", why)
		}
	}
	scan.Pending = func(position uint64) {
		if pending == 0 {
			logger.Warn("a damaged record is left out of the queue index until another node restores it", "position", position)
		}
		damage, pending = append(damage, position), position
	}
	scan.Each = func(r mmaplog.Record) error {
		return forEachEntry(&r, j.SegmentBytes(), func(name state.QueueName, offset uint64, entry consumequeue.Entry) error {
			slot, ok := st.Topics.QueueSlot(name.Topic, name.Queue)
			if !ok || offset < st.Topics.Queue(slot).Begin {
				return nil
			}
			q := progressOf(slot)
			if err := fill(name.Topic, name.Queue, q, offset); err != nil {
				return err
			}
			q.next, q.last, q.place = max(q.next, offset+1), r.Header.Position, delay.PlaceOf(entry, j.SegmentBytes())
			return index.Recover(name.Topic, name.Queue, offset, entry)
		})
	}
	if err := scan.Run(ctx); err != nil {
		return lost, err
	}
	for end := range st.Topics.Ends() {
		slot, _ := st.Topics.QueueSlot(end.Topic, end.Queue)
		if err := fill(end.Topic, end.Queue, progressOf(slot), end.End); err != nil {
			return lost, err
		}
	}
	return lost, nil
}

// forEachEntry calls do for each index entry that the record r creates: one for a MESSAGE record, and one for each
// message that a FIRE record delivers.
func forEachEntry(r *mmaplog.Record, segmentBytes uint64, do func(name state.QueueName, offset uint64, entry consumequeue.Entry) error) error {
	switch r.Header.Type {
	case codec.TypeMessage:
		p := codec.ParseMessagePlace(r.Assigned)
		return do(state.QueueName{Topic: p.Topic, Queue: p.Queue}, p.Offset, state.IndexEntry(&r.Header, &p, r.Payload))
	case codec.TypeFire:
		var f codec.Fire
		if err := f.Decode(r.Payload); err != nil {
			return fmt.Errorf("record of type %d at %d: %w", r.Header.Type, r.Header.Position, err)
		}
		var failed error
		err := f.Each(func(run *codec.FireRun, entries []codec.FireEntry) bool {
			for i := 0; i < len(entries) && !run.Dropped && failed == nil; i++ {
				failed = do(state.QueueName{Topic: run.Topic, Queue: run.Queue}, run.Offset+uint64(i), delay.QueueEntry(run, i, &entries[i], r.Header.Position, segmentBytes))
			}
			return failed == nil
		})
		return errors.Join(err, failed)
	}
	return nil
}
