package retention

import (
	"errors"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/history"
	"github.com/leasemq/leasemq/journal"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/mmaplog"
)

// Before a segment is deleted, what is kept in it of the attempts at a message, and its checkpoint, are written anew:
// all that is kept of one message in one record at the end of the log.

// longestHistory is the longest HISTORY record.
const longestHistory = codec.HeaderBytes + 64 + codec.MaxCheckpointBytes + codec.MaxAttempts*(64+2*255)

// moveHistories writes the histories anew of which something lies in the segment. It is false when that cannot be done
// now.
func (s *segment) moveHistories() (bool, error) {
	r := s.r
	reader := history.Reader{Log: r.log}
	for from, more := uint32(0), true; more; {
		var list []lease.NotedMessage
		r.Hold(func(tx *journal.Tx) { list, from = tx.State.Leases.NotesBetween(s.first, s.end, from, measureSlice) })
		more = from != 0
		slices.SortFunc(list, func(a, b lease.NotedMessage) int { // neighbours have attempts in one record
			return int(int64(a.Newest) - int64(b.Newest))
		})
		for i := range list {
			for moved := false; !moved; {
				var ok bool
				var err error
				if moved, ok, err = s.moveHistory(&reader, &list[i]); !ok {
					return false, err
				}
			}
		}
	}
	return true, nil
}

// moveHistory writes the history of one message anew. moved is false when there is more to tell since it was read: then
// m has what is newest.
func (s *segment) moveHistory(reader *history.Reader, m *lease.NotedMessage) (moved, ok bool, err error) {
	r := s.r
	record, err := readHistory(reader, m)
	if errors.Is(err, mmaplog.ErrClosed) || errors.Is(err, mmaplog.ErrRestorePending) {
		return false, false, err
	}
	if err != nil {
		r.Logger.Error("cannot read the attempt history of a message",
			"queue", m.Queue, "offset", m.Offset, "error", err)
	}
	if len(record.Attempts) == 0 && len(record.Checkpoint) == 0 {
		return true, true, nil // its notes name what is gone
	}
	if r.log.DiskFull() && r.log.DiskFree() < longestHistory+worstSmall {
		s.held = "a disk that has no room to copy the attempt history of messages"
		return false, false, nil
	}
	ok = s.change(func(tx *journal.Tx) bool {
		slot, there := tx.State.Leases.SlotOf(m.Sub)
		if !there {
			moved = true
			return true
		}
		if now := tx.State.Leases.NoteAt(slot, m.Queue, m.Offset); now != m.Note {
			m.Note = now
			moved = now == lease.Note{} // it is settled
			return true
		}
		moved = s.write(tx, longestHistory, func(tx *journal.Tx) { tx.Append(record) })
		return moved
	})
	return moved, ok, nil
}

// readHistory reads what is kept of a message. The error is why some of it is missing.
func readHistory(reader *history.Reader, m *lease.NotedMessage) (*codec.History, error) {
	h := &codec.History{Sub: m.Sub, Queue: m.Queue, Offset: m.Offset, Newest: m.Newest, CheckpointAt: m.Checkpoint}
	var missing, noCheckpoint error
	h.Attempts, missing = reader.Newest(history.Message{Sub: m.Sub, Queue: m.Queue, Offset: m.Offset}, m.Newest, codec.MaxAttempts)
	h.Checkpoint, noCheckpoint = reader.Checkpoint(m.Checkpoint)
	return h, errors.Join(missing, noCheckpoint)
}
