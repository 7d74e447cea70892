package consumequeue

import (
	"fmt"
	"iter"
	"slices"

	"github.com/leasemq/leasemq/mmaplog"
)

// Recovery runs in one goroutine between Open and Start. The caller replays the log, from its start or from a snapshot,
// and passes every message to Recover, which writes its entry again. FinishRecovery then removes everything that
// the log does not contain.

// QueueEnd is the range of a queue's offsets according to the recovered state.
type QueueEnd struct {
	Topic uint32
	Queue uint16
	Begin uint64 // entries below Begin are not needed, even if they were replayed
	End   uint64
}

// IncompleteError reports that the files lack entries, or their checksums, from before the replayed part of the log. The
// caller must rebuild the index from the whole log.
type IncompleteError struct {
	Topic    uint32
	Queue    uint16
	Offset   uint64 // first offset that is known to be missing
	Replayed uint64 // first replayed offset, or the end of the queue if there was none
}

func (e *IncompleteError) Error() string {
	return fmt.Sprintf("consumequeue: topic %d queue %d has no entry with a checksum for offset %d, and the replay of the log started at offset %d", e.Topic, e.Queue, e.Offset, e.Replayed)
}

// Recover records the entry of a replayed message. A queue may start at any offset, but later offsets must not leave a
// gap. A repeated offset replaces the earlier entry, because the message was copied forward in the log.
func (x *Index) Recover(topic uint32, queue uint16, offset uint64, e Entry) error {
	q := x.lastRecovered
	if q == nil || q.topic != topic || q.queue != queue {
		q = x.Queue(topic, queue)
		x.lastRecovered = q
	}
	end := q.end.Load()
	switch {
	case !q.recovered:
		q.recovered, q.recoveredFrom = true, offset
		q.flushed = offset
		end = offset
		q.end.Store(offset)
	case offset > end:
		return fmt.Errorf("consumequeue: topic %d queue %d: offset %d follows %d in the log", topic, queue, offset, end)
	case offset < end:
		if b := x.table.get(q, blockStart(offset)); b != nil && b.contains(offset) {
			b.Entries[offset%BlockEntries] = e
		}
		if offset >= q.flushed || hasPendingWrite(x.table.get(q, blockStart(offset))) {
			return nil
		}
		return x.files.replace(q, piece{offset, []Entry{e}})
	}
	b := q.tail
	if b == nil {
		b = q.openTail(offset)
	}
	b.Entries[offset%BlockEntries] = e
	b.To = end + 1
	q.end.Store(end + 1)
	if b.To%BlockEntries == 0 {
		return x.restoreTail(q)
	}
	return nil
}

// restoreTail stores the entries that were recovered into q's tail, and closes the tail. It writes them even if the file
// seems to have them. After a failed flush, the kernel keeps pages that never reached the disk and no longer counts them
// as dirty, so only a write makes the next flush store them.
func (x *Index) restoreTail(q *Queue) error {
	b := q.tail
	if b == nil {
		return nil
	}
	if err := x.files.replace(q, piece{q.flushed, b.Entries[q.flushed-b.First : b.To-b.First]}); err != nil {
		if !mmaplog.IsShortage(err) || x.dirty.Load() >= int64(x.opt.DirtyBytes) {
			return err
		}
		// A lack of disk space or file descriptors must not prevent the broker from starting, because consumers may be
		// needed to free space. Keep the entries in memory for the writer, like newly appended ones.
		if x.dirty.Load() == 0 {
			x.log.Warn("index entries of the replay could not be stored; they stay in memory", "error", err)
		}
		q.closeTail(1)
		return nil
	}
	q.flushed = b.To
	q.tail = nil
	x.tails.remove(q)
	x.mu.Lock()
	defer x.mu.Unlock()
	x.ring.insert(b)
	if x.ring.length > x.cacheBlocks {
		x.freeBlock(x.ring.take())
	}
	return nil
}

// hasPendingWrite reports whether b has a handover that the writer has yet to store. b may be nil.
func hasPendingWrite(b *Block) bool { return b != nil && b.pendingWrites > 0 }

// FinishRecovery completes recovery, given the range of every existing queue. It removes everything else from the
// directory: entries at or past a queue's End, files below its Begin, and the files and directories of other queues.
//
// It returns an *IncompleteError if it finds that an entry in [Begin, End) was neither replayed nor stored. It does not
// read every entry. For each file, it checks the size, the holes that the file system reports, and the last block of
// entries that were not replayed. (Those are missing if a lost file was recreated for later entries.) The first and the
// last entry that were not replayed must also have checksums, which release 0.4 does not write. Other damage is detected
// only when the entries are read; see Options.OnHole.
//
// After an *IncompleteError, call Abort, open a new index, pass every message of the log to Recover, and call
// FinishRecovery again. If entries are still missing then, the log no longer contains their messages.
func (x *Index) FinishRecovery(ends iter.Seq[QueueEnd]) error {
	for e := range ends {
		if err := x.finishQueue(x.Queue(e.Topic, e.Queue), e); err != nil {
			return err
		}
	}
	for _, q := range x.queues {
		if !q.inState {
			x.forget(q)
		}
	}
	x.lastRecovered = nil
	x.files.closeReaders(func(fileKey) bool { return true }) // reconcile may delete files
	return x.reconcile()
}

// finishQueue stores the last recovered entries of q, checks them against the range e, and sets q to that range.
func (x *Index) finishQueue(q *Queue, e QueueEnd) error {
	if err := x.restoreTail(q); err != nil {
		return err
	}
	if !q.recovered {
		q.recoveredFrom = e.End
		q.end.Store(e.End)
		q.flushed = e.End
	}
	if end := q.end.Load(); end != e.End || e.Begin > end {
		return fmt.Errorf("consumequeue: topic %d queue %d: the log ends at offset %d, but the state has offsets %d to %d", q.topic, q.queue, end, e.Begin, e.End)
	}
	q.inState = true
	q.begin.Store(e.Begin)
	q.firstFile = e.Begin / FileEntries
	return nil
}

// forget removes a queue that appears in the replayed log but not in the state, because its topic was deleted.
func (x *Index) forget(q *Queue) {
	q.dropped.Store(true)
	x.mu.Lock()
	defer x.mu.Unlock()
	delete(x.queues, queueKey{q.topic, q.queue})
	x.all[q.slot] = nil
	x.freeSlots = append(x.freeSlots, q.slot)
	x.topics[q.topic] = slices.DeleteFunc(x.topics[q.topic], func(o *Queue) bool { return o == q })
	if b := q.tail; b != nil {
		q.tail = nil
		x.tails.remove(q)
		x.freeBlock(b)
	}
}
