// Package reindex restores the queue index (package consumequeue) from the log. [Build] rebuilds the whole index at
// startup if its files are missing or incomplete. [Mender] repairs the queues whose entries are found to be missing or
// wrong while the broker runs.
//
// # Invariants
//
//   - The log is the source of truth. A bad index entry alone never causes a message to be skipped.
//   - A message counts as lost only if a scan of the whole log did not find it, and found damage where it should be.
//   - A replacement entry keeps the log positions of its queue in order, which consumequeue.Index.Search relies on.
//     A rebuild and a repair choose it by the same rule (gaps.go).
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

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/mmaplog"
)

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
	var pending uint64                    // position of the last damage that may be restored
	progressOf := func(slot uint32, name state.QueueName) *queueProgress {
		q := queues[slot]
		if q == nil {
			q = &queueProgress{name: name, next: st.Topics.Queue(slot).Begin}
			queues[slot] = q
		}
		return q
	}
	gaps := gapFiller{journal: j}
	gaps.copyOf = func(m state.MessageName) (consumequeue.Entry, bool) {
		return st.Topics.CopyAt(st.Topics.SlotOfQueue(m.Topic, m.Queue), m.Offset)
	}
	gaps.oldEntry = func(m state.MessageName) (consumequeue.Entry, error) {
		copied, _ := gaps.copyOf(m)
		return salvage(j.Log(), index, m, copied)
	}
	fill := func(q *queueProgress, to uint64) error {
		if q.next >= to {
			return nil
		}
		err := gaps.fill(q, to, func(offset uint64, entry consumequeue.Entry, _ bool) error {
			if isLost := entry.Flags&Lost != 0; isLost && pending > q.last {
				entry = consumequeue.Entry{}
			} else if isLost {
				lost++
			}
			return index.Recover(q.name.Topic, q.name.Queue, offset, entry)
		})
		if errors.Is(err, errUnexplainedGap) {
			return nil // the index reports it
		}
		return err
	}
	scan := journal.Scan{Log: j.Log(), To: j.Log().Appended()}
	scan.Damaged = func(position uint64, why error) {
		gaps.damage = append(gaps.damage, position)
		if scan.Places <= journal.MostDamageLines {
			logger.Error("found damage in the log while rebuilding the queue index: "+
				"the affected messages cannot be delivered", "position", position, "why", why)
		}
	}
	scan.Pending = func(position uint64) {
		if pending == 0 {
			logger.Warn("a damaged record is left out of the queue index until another node restores it", "position", position)
		}
		gaps.damage, pending = append(gaps.damage, position), position
	}
	scan.Each = func(r mmaplog.Record) error {
		return forEachEntry(&r, j.SegmentBytes(), func(name state.QueueName, offset uint64, entry consumequeue.Entry) error {
			slot, ok := st.Topics.QueueSlot(name.Topic, name.Queue)
			if !ok || offset < st.Topics.Queue(slot).Begin {
				return nil
			}
			q := progressOf(slot, name)
			if err := fill(q, offset); err != nil {
				return err
			}
			q.noteFound(offset, entry, r.Header.Position, j.SegmentBytes())
			return index.Recover(name.Topic, name.Queue, offset, entry)
		})
	}
	if err := scan.Run(ctx); err != nil {
		return lost, err
	}
	for end := range st.Topics.Ends() {
		slot, _ := st.Topics.QueueSlot(end.Topic, end.Queue)
		if err := fill(progressOf(slot, state.QueueName{Topic: end.Topic, Queue: end.Queue}), end.End); err != nil {
			return lost, err
		}
	}
	return lost, nil
}

// forEachEntry calls do for each index entry that the record r creates: one for a MESSAGE record, and one for each
// member of a BLOCK record or message that a FIRE record delivers.
func forEachEntry(r *mmaplog.Record, segmentBytes uint64, do func(name state.QueueName, offset uint64, entry consumequeue.Entry) error) error {
	switch r.Header.Type {
	case codec.TypeMessage, codec.TypeBlock:
		return state.EachMessage(&r.Header, r.Assigned, r.Payload, func(p codec.MessagePlace, entry consumequeue.Entry) error {
			return do(state.QueueName{Topic: p.Topic, Queue: p.Queue}, p.Offset, entry)
		})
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
