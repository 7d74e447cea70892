// Package reindex brings the queue index in line with the log: it builds an index anew whose files are missing, and
// mends one that was found wrong while the broker runs.
package reindex

import (
	"context"
	"errors"
	"fmt"
	"log/slog"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/journal"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/state"
)

// Lost is a flag of index entries: see lostEntry.
const Lost = 1 << 0

// lostEntry is an index entry of a message whose record is damaged, and whose true entry is lost as well. It names
// the place of the damage: in the order of the others, in the right segment. So a pop grants it, finds no record
// there, and passes it as unreadable.
func lostEntry(damage uint64) consumequeue.Entry {
	return consumequeue.Entry{Position: damage, Size: journal.LeastMessageBytes, Flags: Lost}
}

// reindexing is how far the index of a queue is, that is built anew.
type reindexing struct {
	next  uint64 // offset
	last  uint64 // position of the record before; 0: none yet
	place uint64 // of the newest entry (delay.PlaceOf)
}

// movedEntry is the index entry of a message of which the log has only a copy: it names a place where no record is
// any more, and that is not before that of the entry before.
func movedEntry(copied consumequeue.Entry, place uint64) consumequeue.Entry {
	copied.Position = max(place, mmaplog.FirstPosition)
	return copied
}

// Build gives the index every message of the log. Those whose records are damaged get an entry by which they are
// passed; what is missing without damage is left to FinishRecovery, which says so.
func Build(ctx context.Context, j *journal.Journal, st *state.State, index *consumequeue.Index, logger *slog.Logger) (lost int, err error) {
	queues := map[uint32]*reindexing{} // by slot
	damage := uint64(0)
	at := func(slot uint32) *reindexing {
		q := queues[slot]
		if q == nil {
			q = &reindexing{next: st.Topics.Queue(slot).Begin}
			queues[slot] = q
		}
		return q
	}
	fill := func(topic uint32, queue uint16, q *reindexing, to uint64) error {
		slot, _ := st.Topics.QueueSlot(topic, queue)
		for ; q.next < to; q.next++ {
			entry, copied := st.Topics.CopyAt(slot, q.next)
			switch {
			case copied:
				entry = movedEntry(entry, q.place)
			case damage <= q.last:
				return nil
			default:
				entry = lostEntry(damage)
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
		damage = position
		if scan.Places <= journal.MostDamageLines {
			logger.Error("found damage in the log while rebuilding the queue index: "+
				"the affected messages cannot be delivered", "position", position, "why", why)
		}
	}
	scan.Each = func(r mmaplog.Record) error {
		return eachPlaced(&r, j.SegmentBytes(), func(name state.QueueName, offset uint64, entry consumequeue.Entry) error {
			slot, ok := st.Topics.QueueSlot(name.Topic, name.Queue)
			if !ok || offset < st.Topics.Queue(slot).Begin {
				return nil
			}
			q := at(slot)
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
		if err := fill(end.Topic, end.Queue, at(slot), end.End); err != nil {
			return lost, err
		}
	}
	return lost, nil
}

// eachPlaced gives the index entries that a record stands for: that of a MESSAGE, those of the messages that a FIRE
// has given offsets.
func eachPlaced(r *mmaplog.Record, segmentBytes uint64, do func(name state.QueueName, offset uint64, entry consumequeue.Entry) error) error {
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
