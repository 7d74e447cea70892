package retention

import (
	"errors"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/storage/history"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/storage/retention/plan"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/mmaplog"
)

// This file preserves the attempt histories and checkpoints of messages whose records lie in a segment that is being
// deleted. Each message gets one new HISTORY record at the end of the log, with all of that data.

// maxHistoryBytes is the maximum size of a HISTORY record. A TRACED_HISTORY record adds its traceback.
const maxHistoryBytes = codec.HeaderBytes + 64 + codec.MaxCheckpointBytes + codec.MaxAttempts*(64+2*255)

// eachHistory calls visit, without the lock, with each unfinished message whose history has a record in s, until visit
// fails.
func (r *Retention) eachHistory(s segment, visit func(*lease.NotedMessage) error) error {
	for from, more := uint32(0), true; more; more = from != 0 {
		var list []lease.NotedMessage
		r.Hold(func(tx *journal.Tx) { list, from = tx.State.Leases.NotesBetween(s.first, s.end, from, measureBatch) })
		slices.SortFunc(list, func(a, b lease.NotedMessage) int { // messages that share a record become adjacent
			return int(int64(a.Newest) - int64(b.Newest))
		})
		for i := range list {
			if err := visit(&list[i]); err != nil {
				return err
			}
		}
	}
	return nil
}

// historyBytes estimates the size of copies of those histories, without the tracebacks that a full disk omits.
func (r *Retention) historyBytes(s segment, maxAttempts int) int64 {
	var histories sample[lease.NotedMessage]
	_ = r.eachHistory(s, func(m *lease.NotedMessage) error { histories.add(*m); return nil })
	reader := history.Reader{Log: r.log}
	return histories.total(func(m *lease.NotedMessage) int {
		record, _ := readHistory(&reader, m, maxAttempts) // an unreadable part is not copied
		return codec.Padded(codec.HeaderBytes + len(record.History.Append(nil)))
	})
}

// mayBeReadLater reports whether a failed read must end the pass, because the record is not known to be lost.
func mayBeReadLater(err error) bool {
	return errors.Is(err, mmaplog.ErrClosed) || errors.Is(err, mmaplog.ErrRestorePending)
}

// moveHistories rewrites every history that has a record in the segment.
func (d *deletion) moveHistories() error {
	reader := history.Reader{Log: d.r.log}
	return d.r.eachHistory(d.segment, func(m *lease.NotedMessage) error { return d.moveHistory(&reader, m) })
}

// moveHistory rewrites the history of one message.
func (d *deletion) moveHistory(reader *history.Reader, m *lease.NotedMessage) error {
	for {
		if moved, err := d.tryMoveHistory(reader, m); moved || err != nil {
			return err
		}
	}
}

// tryMoveHistory is one try of moveHistory. If the history changed while it was being read, moved is false and m
// is updated, so that the caller can try again.
func (d *deletion) tryMoveHistory(reader *history.Reader, m *lease.NotedMessage) (moved bool, err error) {
	r, maxAttempts := d.r, codec.MaxAttempts
	if d.plan.Keeps.Has(plan.LastAttempts) {
		maxAttempts = 1
	}
	record, err := readHistory(reader, m, maxAttempts)
	if mayBeReadLater(err) {
		return false, err
	}
	if err != nil {
		r.Logger.Error("cannot read the attempt history of a message",
			"queue", m.Queue, "offset", m.Offset, "error", err)
	}
	if len(record.Attempts) == 0 && len(record.Checkpoint) == 0 {
		return true, nil // nothing readable is left to move
	}
	var copied codec.StateRecord = record // only a log that already has a traceback gets another
	if _, full := r.Journal.DiskRoom(); len(record.Traceback) == 0 || full {
		copied, record.Traceback = &record.History, nil
	}
	err = d.ifCurrent(func(tx *journal.Tx) error {
		slot, exists := tx.State.Leases.Subs.SlotOf(m.Sub)
		if !exists {
			moved = true
			return nil
		}
		if now := tx.State.Leases.HistoryAt(slot, m.Queue, m.Offset); now != m.Note {
			m.Note = now
			moved = now == lease.Note{} // the table has forgotten the message
			return nil
		}
		moved = true
		return d.writeCopy(tx, maxHistoryBytes+len(record.Traceback), func(tx *journal.Tx) { tx.Append(copied) })
	})
	return moved, err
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
