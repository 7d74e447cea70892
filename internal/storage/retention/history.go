package retention

import (
	"errors"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/history"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/mmaplog"
)

// This file preserves the attempt histories and checkpoints of messages whose records lie in a segment that is being
// deleted. Each message gets one new HISTORY record at the end of the log, with all of that data.

// maxHistoryBytes is the maximum size of a HISTORY record. A TRACED_HISTORY record adds its traceback.
const maxHistoryBytes = codec.HeaderBytes + 64 + codec.MaxCheckpointBytes + codec.MaxAttempts*(64+2*255)

// eachHistory calls visit, without the lock, with each unfinished message whose history has a record in the log range
// [first, end), until visit returns false.
func (r *Retention) eachHistory(first, end uint64, visit func(*lease.NotedMessage) bool) (all bool) {
	for from, more := uint32(0), true; more; {
		var list []lease.NotedMessage
		r.Hold(func(tx *journal.Tx) { list, from = tx.State.Leases.NotesBetween(first, end, from, measureBatch) })
		more = from != 0
		slices.SortFunc(list, func(a, b lease.NotedMessage) int { // messages that share a record become adjacent
			return int(int64(a.Newest) - int64(b.Newest))
		})
		for i := range list {
			if !visit(&list[i]) {
				return false
			}
		}
	}
	return true
}

// historyBytes estimates the size of copies of those histories up to end, without the tracebacks that a full disk omits.
func (s *segment) historyBytes(end uint64) int64 {
	var histories sample[lease.NotedMessage]
	s.r.eachHistory(s.first, end, func(m *lease.NotedMessage) bool { histories.add(*m); return true })
	reader := history.Reader{Log: s.r.log}
	return int64(histories.total(func(m *lease.NotedMessage) int {
		record, _ := readHistory(&reader, m, s.maxAttempts) // an unreadable part is not copied
		return codec.Padded(codec.HeaderBytes + len(record.History.Append(nil)))
	}))
}

// mayBeReadLater reports whether a failed read must end the pass, because the record is not known to be lost.
func mayBeReadLater(err error) bool {
	return errors.Is(err, mmaplog.ErrClosed) || errors.Is(err, mmaplog.ErrRestorePending)
}

// moveHistories rewrites every history that has a record in the segment. It returns false if the pass must end.
func (s *segment) moveHistories() (ok bool, err error) {
	reader := history.Reader{Log: s.r.log}
	ok = s.r.eachHistory(s.first, s.end, func(m *lease.NotedMessage) bool {
		ok, err = s.moveHistory(&reader, m)
		return ok
	})
	return ok, err
}

// moveHistory rewrites the history of one message. It returns false if the pass must end.
func (s *segment) moveHistory(reader *history.Reader, m *lease.NotedMessage) (bool, error) {
	for {
		if moved, ok, err := s.tryMoveHistory(reader, m); moved || !ok {
			return ok, err
		}
	}
}

// tryMoveHistory is one try of moveHistory. If the history changed while it was being read, moved is false and m
// is updated, so that the caller can try again. ok is false if the pass must end.
func (s *segment) tryMoveHistory(reader *history.Reader, m *lease.NotedMessage) (moved, ok bool, err error) {
	r := s.r
	record, err := readHistory(reader, m, s.maxAttempts)
	if mayBeReadLater(err) {
		return false, false, err
	}
	if err != nil {
		r.Logger.Error("cannot read the attempt history of a message",
			"queue", m.Queue, "offset", m.Offset, "error", err)
	}
	if len(record.Attempts) == 0 && len(record.Checkpoint) == 0 {
		return true, true, nil // nothing readable is left to move
	}
	var copied codec.StateRecord = record // only a log that already has a traceback gets another
	if _, full := r.Journal.DiskRoom(); len(record.Traceback) == 0 || full {
		copied, record.Traceback = &record.History, nil
	}
	ok = s.ifCurrent(func(tx *journal.Tx) bool {
		slot, exists := tx.State.Leases.SlotOf(m.Sub)
		if !exists {
			moved = true
			return true
		}
		if now := tx.State.Leases.HistoryAt(slot, m.Queue, m.Offset); now != m.Note {
			m.Note = now
			moved = now == lease.Note{} // the table has forgotten the message
			return true
		}
		moved = s.writeCopy(tx, maxHistoryBytes+len(record.Traceback), func(tx *journal.Tx) { tx.Append(copied) })
		return moved
	})
	return moved, ok, nil
}

// readHistory reads the attempts, the traceback and the checkpoint of a message. With an error, it still returns the
// readable part.
func readHistory(reader *history.Reader, m *lease.NotedMessage, maxAttempts int) (*codec.TracedHistory, error) {
	h := &codec.TracedHistory{
		History: codec.History{Sub: m.Sub, Queue: m.Queue, Offset: m.Offset, Newest: m.Newest, CheckpointAt: m.Checkpoint},
	}
	var missing, noCheckpoint error
	message := history.Message{Sub: m.Sub, Queue: m.Queue, Offset: m.Offset}
	h.Attempts, h.Traceback, missing = reader.Traced(message, m.Newest, maxAttempts)
	h.Checkpoint, noCheckpoint = reader.Checkpoint(m.Checkpoint)
	return h, errors.Join(missing, noCheckpoint)
}
