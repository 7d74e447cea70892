package retention

import (
	"errors"
	"time"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/budget"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/storage/reindex"
	"github.com/leasemq/leasemq/mmaplog"
)

// A segment is sparse if limits, purges or deletions of topics have removed most of its messages. It is deleted before
// it expires, to free the space between the remaining messages. Those are copied forward whether or not a group needs
// them, and they stay in their queues. The begins do not advance, so the index keeps entries that point at deleted
// records. A reader of such an entry finds the copy in the state, as for late messages (late.go).
//
// A segment counts as sparse if little of it remains, or if all remaining messages make up at most half of the log. As
// in needed.go, one round through the whole log then copies no more than it frees, and the log is at most twice the
// size of the remaining messages, plus a few segments. Each copy takes memory, so Options.MostKept limits their number.
// The outcomes of finished jobs count like remaining messages (outcomes.go).
//
// If the disk is nearly full, every segment is judged in this way, so a restart or a change of leader forgets no purge.

// visibleSize caches the result of visibleBytes.
type visibleSize struct {
	bytes  int64
	at     uint64 // end of the log at the estimate
	nextMs int64  // lease clock at which the estimate expires
}

// retireIfSparse follows a pass that could not delete the segment early, and returns the second pass. A sparse segment
// keeps its messages in their queues, so neither an unread topic nor a lagging group prevents its deletion.
func (s *segment) retireIfSparse() (second *segment, deleted bool, err error) {
	second = s.again(false)
	if s.kept != nil && !s.kept.awaitsGroup() { // a backlog frees its segments soonest if it stays in order
		second.terms.MaxNeeded = 0
	}
	if deleted, err = second.retire(); !second.unwanted {
		second.unwanted, second.early, second.held, second.kept = true, true, s.held, s.kept
		second.declined = second.declined || s.declined
	}
	return second, deleted, err
}

// awaitsStandby reports whether a segment that has not expired must stay, however little of it is left, because a
// standby cannot skip any part of the log.
func (s *segment) awaitsStandby() bool {
	return !s.diskLow && s.r.StandbyLacks != nil && s.r.StandbyLacks(s.end)
}

// isVacatedLogCovered reports whether snapshots cover the segments that the latest Vacate may have made sparse. They
// are taken during the wait for a standby, so that the space is free at once when sends need it. The limits of
// topics do not count, because they would ask for snapshots throughout the wait.
func (s *segment) isVacatedLogCovered() bool {
	at := s.r.purgedAt.Load()
	return at < s.end || s.r.Journal.Covered(at-at%uint64(s.r.Journal.SegmentBytes()))
}

// isSparse reports whether the segment is sparse. If so, s.remaining holds its remaining messages. Call it after
// findBegins.
func (s *segment) isSparse() (bool, error) {
	r := s.r
	copies, left := 0, uint64(0)
	vacatedAt := r.vacatedAt.Load()
	thinned, stateBytes := s.end <= vacatedAt, int64(0)
	r.Hold(func(tx *journal.Tx) {
		thinned, copies = thinned || len(tx.State.Topics.Limited()) > 0, tx.State.Topics.Copies()
		_, left = tx.State.Delayed.InSegment(s.first)
		if !thinned { // copies of small messages can take more space in the snapshots than they free
			stateBytes = uncopiedMessages(tx) * budget.CopyStateBytes
		}
		if thinned || s.diskLow {
			tx.State.Topics.CopiesBelow(s.end, func(m state.CopiedMessage) bool {
				left += uint64(codec.Padded(int(m.Entry.Size)))
				return true
			})
		}
	})
	if !thinned && !s.diskLow {
		return false, nil
	}
	visible, err := r.visibleBytes()
	if err != nil {
		return false, err
	}
	limit := r.Journal.SegmentBytes() / CopyShare
	if visible+stateBytes <= s.maxNeededBytes() || visible < s.terms.MaxNeeded {
		limit = r.Journal.SegmentBytes()
	} else if r.visible.at < vacatedAt { // the estimate predates the last Vacate, so try again later
		r.vacated.Store(true)
	}
	s.remaining = s.remaining[:0]
	for _, q := range s.begins {
		// Delayed messages that fell due in this segment are ordered by its start, which precedes its first record.
		from, err := r.Index.Search(q.Topic, q.Queue, s.first-mmaplog.FirstPosition)
		if _, hole := errors.AsType[*consumequeue.HoleError](err); hole {
			r.Mender.Wrong(q.Topic, q.Queue)
			return false, nil
		}
		if err != nil {
			return false, err
		}
		run := queueRange{state.QueueName{Topic: q.Topic, Queue: q.Queue}, from, q.Begin, true}
		for from < q.Begin {
			bytes, n, err := r.bytesOf(run.QueueName, from, min(q.Begin, from+consumequeue.BlockEntries))
			if err != nil || n == 0 {
				return false, err
			}
			left, copies, from = left+bytes, copies+int(n), from+n
			if left > limit || copies > r.MostKept {
				return false, nil
			}
		}
		if run.from < run.end {
			s.remaining = append(s.remaining, run)
		}
	}
	if left > limit {
		return false, nil
	}
	return s.mayMoveOutcomes(left, limit)
}

// visibleBytes estimates the size of all that the log must keep: messages in queues, delayed ones, copies that a group
// needs, and the outcomes of finished jobs. It samples each queue, and caches the result.
func (r *Retention) visibleBytes() (int64, error) {
	x, nowMs, began := &r.visible, r.Journal.Lease.Now(), r.Clock.Mono()
	if nowMs < x.nextMs && r.log.Appended()-x.at < r.Journal.SegmentBytes() {
		return x.bytes, nil
	}
	var queues []queueRange
	var bytes int64
	r.Hold(func(tx *journal.Tx) { bytes = int64(tx.State.Delayed.Bytes()) })
	r.eachQueue(func(_ *journal.Tx, q queueRange) { queues = append(queues, q) })
	for _, q := range queues {
		sum, err := estimateBytes(q.from, q.end, func(from, end uint64) (int64, error) {
			bytes, _, err := r.bytesOf(q.QueueName, from, end)
			return int64(bytes), err
		})
		if err != nil {
			return 0, err
		}
		bytes += sum
	}
	all := r.measureOutcomes(r.log.First(), r.log.Appended(), nil)
	bytes += r.neededCopyBytes() + int64(all.bytes)
	*x = visibleSize{bytes: bytes, at: r.log.Appended(), nextMs: nowMs + r.restAfterMs(began)}
	return bytes, nil
}

// restAfterMs returns how long to reuse a measurement that began at a monotonic time, so that such work takes at most
// a hundredth of the time.
func (r *Retention) restAfterMs(began time.Duration) int64 {
	return max(100*(r.Clock.Mono()-began).Milliseconds(), reviewSoonMs)
}

// neededCopyBytes returns the total size of the copies that groups need below the begins of their queues.
func (r *Retention) neededCopyBytes() (bytes int64) {
	r.eachCopy(func(tx *journal.Tx, m state.CopiedMessage) {
		if !isVisible(tx, m.MessageName) && r.isWanted(tx, m.MessageName, m.Entry.TagHash) {
			bytes += int64(codec.Padded(int(m.Entry.Size)))
		}
	})
	return bytes
}

// eachCopy calls visit under the journal lock with every copied message, for a batch of them at a time.
func (r *Retention) eachCopy(visit func(*journal.Tx, state.CopiedMessage)) {
	for from, more := uint64(0), true; more; {
		r.Hold(func(tx *journal.Tx) {
			list := tx.State.Topics.CopiesFrom(from, measureBatch)
			for _, m := range list {
				visit(tx, m)
				from = m.Entry.Position + 1
			}
			more = len(list) == measureBatch
		})
	}
}

// isVisible reports whether m is at or after the begin of an existing queue.
func isVisible(tx *journal.Tx, m state.MessageName) bool {
	slot, ok := tx.State.Topics.QueueSlot(m.Topic, m.Queue)
	return ok && m.Offset >= tx.State.Topics.Queue(slot).Begin
}

// isCopyNeeded reports whether a copied message must outlive the segment that contains the copy.
func (s *segment) isCopyNeeded(tx *journal.Tx, m state.CopiedMessage) bool {
	return s.staysInQueue(tx, m.MessageName) || s.r.isWanted(tx, m.MessageName, m.Entry.TagHash)
}

// isInSegment reports whether the record of an index entry is in the segment. If the entry is implausible, it requests
// a repair of the index and returns false for known.
func (s *segment) isInSegment(m state.MessageName, entry consumequeue.Entry) (is, known bool) {
	if entry.Flags&reindex.Lost != 0 {
		return false, true
	}
	if !reindex.Sound(s.r.log, entry) {
		s.r.Mender.Wrong(m.Topic, m.Queue)
		s.held, s.retrySoon = "a queue index that is being repaired", true
		return false, false
	}
	return entry.Position >= s.first && entry.Position < s.end, true
}
