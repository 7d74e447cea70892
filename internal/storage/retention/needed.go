package retention

import (
	"errors"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/journal"
)

// This file decides whether copying is worthwhile. It is, as long as the needed messages make up at most half of the
// log. One round through the whole log then copies no more bytes than it frees, however the needed messages are
// distributed. The log is therefore at most twice the size of the needed messages, plus a few segments. On a full
// disk, the budget allows more (room.go).
//
// Measuring the unfinished messages means reading their index entries. It is done only when a segment has more of them
// than CopyShare allows, and is repeated only after their number or the log has changed by an eighth.

// unfinishedSize is the last measurement of the messages that groups have received and not finished.
type unfinishedSize struct {
	bytes int64  // total size of the records that must be kept
	at    uint64 // end of the log at the measurement
	count int    // number of unfinished messages of all groups, including dead letters
	// staleMs is the lease clock from which a nearly full disk, on which the log does not grow, is measured again.
	staleMs int64
}

// measureBatch is the most offsets of one group that are listed in one hold of the journal lock.
const measureBatch = 4096

// worthCopying reports whether the needed messages are a small enough part of the log to be copied out of old segments.
func (s *segment) worthCopying() (bool, error) {
	if err := s.measureIfStale(); err != nil {
		return false, err
	}
	needed := s.r.neededBytes()
	worth := s.terms.Pays || needed <= s.maxNeededBytes()
	if !worth && needed < s.terms.MaxNeeded {
		unread, err := s.unreadBytes()
		if err != nil {
			return false, err
		}
		worth = needed+unread < s.terms.MaxNeeded
	}
	s.declined = s.declined || !worth
	return worth, nil
}

// maxNeededBytes returns the largest total size of needed messages for which copying is worthwhile.
func (s *segment) maxNeededBytes() int64 {
	r := s.r
	// Besides the needed messages, the log always has the active segment and the next one. Copying must shrink the log
	// even so, or it would never end.
	size := r.log.Recovery().SegmentBytes
	total := int64(r.log.Stats().Segments) * size
	limit := min(total/2, total-total/CopyShare-3*size)
	if s.force { // allow more, as long as the log ends up below the hard limit
		hard := r.Policy.HardBytes
		limit = max(limit, hard-hard/CopyShare-2*size)
	}
	return limit
}

// neededBytes returns the size of the unfinished messages, as last measured, plus that of the delayed messages and steps.
func (r *Retention) neededBytes() (bytes int64) {
	r.Hold(func(tx *journal.Tx) {
		bytes = r.unfinished.bytes + int64(tx.State.Delayed.Bytes()) + tx.State.Steps.LogBytes()
	})
	return bytes
}

// measureIfStale measures the unfinished messages again if their number or the log has changed by more than an eighth.
func (s *segment) measureIfStale() error {
	r := s.r
	var count int
	r.Hold(func(tx *journal.Tx) {
		count = tx.State.Leases.Unsettled() + tx.State.Leases.Dead() + tx.State.Leases.Parked() + tx.State.Leases.Suspended()
	})
	u := &r.unfinished
	grown := r.log.Appended() - u.at
	nowMs, began := r.Journal.Lease.Now(), r.Clock.Mono()
	stale := (s.diskLow || s.needsRoom) && nowMs >= u.staleMs
	if changed := max(count-u.count, u.count-count); stale || changed > u.count/8 || grown > uint64(r.log.Stats().Segments)*r.Journal.SegmentBytes()/8 {
		end := r.log.Appended()
		bytes, err := s.measure()
		if err != nil {
			return err
		}
		*u = unfinishedSize{bytes, end, count, nowMs + r.restAfterMs(began)}
	}
	return nil
}

// measure returns the total size of the records of all unfinished messages that must be kept.
func (s *segment) measure() (bytes int64, err error) {
	s.r.eachCopyLeftBehind(func(_ uint32, _ uint64, size int64) { bytes += size })
	for _, q := range s.r.unfinishedQueues() {
		for from, more := uint64(0), true; more; {
			var sum int64
			var offsets []uint64
			ok := s.ifCurrent(func(tx *journal.Tx) bool {
				offsets, from, more = s.r.unfinishedFrom(tx, q, from)
				sum, offsets = copiedBytes(tx, q, offsets)
				return true
			})
			if !ok {
				return bytes, errPassEnded
			}
			inLog, err := s.r.recordBytes(q, offsets)
			if err != nil {
				return bytes, err
			}
			bytes += sum + inLog
		}
	}
	return bytes, nil
}

// unfinishedQueues returns the queues in which any group has an unfinished message.
func (r *Retention) unfinishedQueues() (queues []state.QueueName) {
	var topics []uint32
	r.Hold(func(tx *journal.Tx) { topics = tx.State.Topics.Sorted() })
	for len(topics) > 0 {
		r.Hold(func(tx *journal.Tx) {
			for cursors := 0; len(topics) > 0 && cursors < measureBatch; topics = topics[1:] {
				if !tx.State.Topics.Used(topics[0]) {
					continue
				}
				topic := tx.State.Topics.At(topics[0])
				subs := tx.State.Leases.SubsOf(topic.ID)
				cursors += 1 + len(subs)*int(topic.Queues)
				for q := range topic.Queues {
					if slices.ContainsFunc(subs, func(slot uint32) bool {
						x := tx.State.Leases.Position(slot, q)
						return x.Leased+x.Waiting+x.Dead+x.Parked+x.Suspended > 0
					}) {
						queues = append(queues, state.QueueName{Topic: topic.ID, Queue: q})
					}
				}
			}
		})
	}
	return queues
}

// unfinishedFrom returns the sorted offsets in [from, next) of a queue's unfinished messages that must be kept. It
// chooses next to limit the work. If more is true, the caller continues from next.
func (r *Retention) unfinishedFrom(tx *journal.Tx, q state.QueueName, from uint64) (offsets []uint64, next uint64, more bool) {
	next = ^uint64(0)
	for _, slot := range tx.State.Leases.SubsOf(q.Topic) {
		n := 0
		r.eachKept(tx, slot, q.Queue, from, next, func(offset uint64) bool {
			if n++; n > measureBatch {
				next, more = offset, true
				return false
			}
			offsets = append(offsets, offset)
			return true
		})
	}
	slices.Sort(offsets)
	offsets = slices.Compact(offsets)
	end, _ := slices.BinarySearch(offsets, next)
	return offsets[:end], next, more
}

// copiedBytes returns the total size of the copies of the messages at offsets, and the offsets that have no copy. It
// reuses the memory of offsets.
func copiedBytes(tx *journal.Tx, q state.QueueName, offsets []uint64) (bytes int64, rest []uint64) {
	slot, ok := tx.State.Topics.QueueSlot(q.Topic, q.Queue)
	if !ok {
		return 0, nil
	}
	rest = offsets[:0]
	for _, offset := range offsets {
		if entry, copied := tx.State.Topics.CopyAt(slot, offset); copied {
			bytes += int64(codec.Padded(int(entry.Size)))
		} else {
			rest = append(rest, offset)
		}
	}
	return bytes, rest
}

// recordBytes returns the total size of the records at the sorted offsets of a queue, according to the index.
func (r *Retention) recordBytes(q state.QueueName, offsets []uint64) (bytes int64, err error) {
	var entries [consumequeue.BlockEntries]consumequeue.Entry
	for len(offsets) > 0 {
		first := offsets[0]
		n, err := r.Index.Read(q.Topic, q.Queue, first, entries[:min(uint64(len(entries)), offsets[len(offsets)-1]-first+1)])
		if _, gone := errors.AsType[*consumequeue.RemovedError](err); gone || n == 0 && err == nil {
			return bytes, nil // the topic was purged or deleted
		}
		if err != nil {
			return bytes, err
		}
		for ; len(offsets) > 0 && offsets[0] < first+uint64(n); offsets = offsets[1:] {
			bytes += int64(codec.Padded(int(entries[offsets[0]-first].Size)))
		}
	}
	return bytes, nil
}
