package retention

import (
	"errors"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/journal"
	"github.com/leasemq/leasemq/reindex"
	"github.com/leasemq/leasemq/state"
)

// Segments of which limits, purges or deletions of topics have left little. They go before their time, so that the
// space comes free although other topics have messages between it. What is left is copied to the end of the log,
// whether a group needs it or not, and stays where it is in its queue: the queue does not begin later, and its index
// names records that are gone. Whoever reads such an entry finds the copy in the state, as with messages that became
// visible late.
//
// That is done where little is left of the segment, or where all that is left of the log is at most half of it: as
// with what groups need (needed.go), a round through the whole log then copies no more than it frees, and the log is
// at most twice as long as what is left, and some segments. Each copy takes memory, so there may not be too many.

// visibleSize is what was left of the log when it was estimated last.
type visibleSize struct {
	bytes  int64
	at     uint64 // end of the log then
	nextMs int64  // not before then it is estimated again
}

// isSparse reports whether little is left of the segment or of the log. Begins must have been found.
func (s *segment) isSparse() (bool, error) {
	r := s.r
	limited, copies, left := false, 0, uint64(0)
	vacatedAt := r.vacatedAt.Load()
	r.Hold(func(tx *journal.Tx) {
		limited, copies = len(tx.State.Topics.Limited()) > 0, tx.State.Topics.Copies()
		_, left = tx.State.Delayed.InSegment(s.first)
		if limited || s.end <= vacatedAt {
			tx.State.Topics.CopiesBelow(s.end, func(m state.CopiedMessage) bool {
				left += uint64(codec.Padded(int(m.Entry.Size)))
				return true
			})
		}
	})
	if !limited && s.end > vacatedAt || !r.Journal.Supports(journal.FormatRules) {
		return false, nil
	}
	visible, err := r.visibleBytes()
	if err != nil {
		return false, err
	}
	most := r.Journal.SegmentBytes() / CopyShare
	if visible <= s.mostNeeded() {
		most = r.Journal.SegmentBytes()
	} else if r.visible.at < vacatedAt { // the estimate is of before
		r.vacated.Store(true)
	}
	s.rest = s.rest[:0]
	for _, q := range s.begins {
		from, err := r.Index.Search(q.Topic, q.Queue, s.first)
		if _, hole := errors.AsType[*consumequeue.HoleError](err); hole {
			r.Mender.Wrong(q.Topic, q.Queue)
			return false, nil
		}
		if err != nil {
			return false, err
		}
		run := lateRun{state.QueueName{Topic: q.Topic, Queue: q.Queue}, from, q.Begin, true}
		for from < q.Begin {
			bytes, n, err := r.bytesOf(run.QueueName, from, min(q.Begin, from+consumequeue.BlockEntries))
			if err != nil || n == 0 {
				return false, err
			}
			left, copies, from = left+bytes, copies+int(n), from+n
			if left > most || copies > r.MostKept {
				return false, nil
			}
		}
		if run.from < run.end {
			s.rest = append(s.rest, run)
		}
	}
	return left <= most, nil
}

// visibleBytes is roughly how many bytes of the log are of messages that are there for a new group, are delayed, or
// were copied for a group that needs them.
func (r *Retention) visibleBytes() (int64, error) {
	x, nowMs, began := &r.visible, r.Journal.Lease.Now(), r.Clock.Mono()
	if nowMs < x.nextMs && r.log.Appended()-x.at < r.Journal.SegmentBytes() {
		return x.bytes, nil
	}
	var queues []topicQueue
	var topics []uint32
	var bytes int64
	r.Hold(func(tx *journal.Tx) { topics, bytes = tx.State.Topics.Sorted(), int64(tx.State.Delayed.Bytes()) })
	for slots := range slices.Chunk(topics, retainSlice) {
		r.Hold(func(tx *journal.Tx) {
			for _, slot := range slots {
				if !tx.State.Topics.Used(slot) {
					continue
				}
				for i, q := range tx.State.Topics.QueuesOf(slot) {
					if y := tx.State.Topics.Queue(q); y.Begin < y.Next {
						queues = append(queues, topicQueue{QueueName: state.QueueName{Topic: tx.State.Topics.At(slot).ID, Queue: uint16(i)}, begin: y.Begin, next: y.Next})
					}
				}
			}
		})
	}
	for i := range queues {
		q := &queues[i]
		span, looked, sum := q.next-q.begin, uint64(0), uint64(0)
		for k := range uint64(samples) {
			from, end := q.begin+span*k/samples, q.begin+span*(k+1)/samples
			if end = min(end, from+consumequeue.BlockEntries); from == end {
				continue
			}
			some, n, err := r.bytesOf(q.QueueName, from, end)
			if err != nil {
				return 0, err
			}
			sum, looked = sum+some, looked+n
		}
		bytes += int64(float64(sum) * float64(span) / float64(max(looked, 1)))
	}
	bytes += r.neededCopies()
	*x = visibleSize{bytes: bytes, at: r.log.Appended(), nextMs: nowMs + max(100*(r.Clock.Mono()-began).Milliseconds(), reviewSoonMs)}
	return bytes, nil
}

// neededCopies is how many bytes the copies take that groups need below the beginnings of their queues.
func (r *Retention) neededCopies() (bytes int64) {
	for from, more := uint64(0), true; more; {
		r.Hold(func(tx *journal.Tx) {
			list := tx.State.Topics.CopiesFrom(from, measureSlice)
			for _, m := range list {
				if !isVisible(tx, m.MessageName) && r.wanted(tx, m.MessageName, m.Entry.TagHash) {
					bytes += int64(codec.Padded(int(m.Entry.Size)))
				}
				from = m.Entry.Position + 1
			}
			more = len(list) == measureSlice
		})
	}
	return bytes
}

// isVisible reports whether a message lies at or behind the beginning of its queue.
func isVisible(tx *journal.Tx, m state.MessageName) bool {
	slot, ok := tx.State.Topics.QueueSlot(m.Topic, m.Queue)
	return ok && m.Offset >= tx.State.Topics.Queue(slot).Begin
}

// outlasts reports whether a copied message is still needed when the segment with its copy goes.
func (s *segment) outlasts(tx *journal.Tx, m state.CopiedMessage) bool {
	return s.staysInQueue(tx, m.MessageName) || s.r.wanted(tx, m.MessageName, m.Entry.TagHash)
}

// isRest reports whether an index entry is that of a message that lies in the segment. It is false, too, where the
// index is wrong: then known is false.
func (s *segment) isRest(m state.MessageName, entry consumequeue.Entry) (is, known bool) {
	if entry.Flags&reindex.Lost != 0 {
		return false, true
	}
	if !reindex.Sound(s.r.log, entry) {
		s.r.Mender.Wrong(m.Topic, m.Queue)
		s.held, s.busy = "a queue index that is being repaired", true
		return false, false
	}
	return entry.Position >= s.first && entry.Position < s.end, true
}

// hasCopy reports whether a message was copied.
func (r *Retention) hasCopy(m state.MessageName) (copied bool) {
	r.Hold(func(tx *journal.Tx) {
		if slot, ok := tx.State.Topics.QueueSlot(m.Topic, m.Queue); ok {
			_, copied = tx.State.Topics.CopyAt(slot, m.Offset)
		}
	})
	return copied
}
