package retention

import (
	"errors"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/journal"
	"github.com/leasemq/leasemq/state"
)

// What is still needed of old log is copied to its end, so that the rest can be deleted. That is worth it as long as
// the needed messages are at most half of the log: one round through the whole log then copies no more bytes than it
// frees, however many of them lie together. So the log is at most twice as long as what is needed, and some segments.
//
// How many bytes are unsettled is measured, which reads their index entries: only when a segment has more of them than
// copyShare allows, and not again before the log or their number has changed by an eighth.

// unsettled is what groups that hold data have not settled, as it was measured last.
type unsettled struct {
	bytes int64  // in the log
	at    uint64 // end of the log then
	count int    // of all unsettled messages then
}

// measureSlice is how many offsets of a group are listed in one hold of the lock.
const measureSlice = 4096

// worthCopying reports whether the needed messages are few enough to be copied out of old segments.
func (s *segment) worthCopying() (bool, error) {
	if err := s.measureAgain(); err != nil {
		return false, err
	}
	return s.r.needed() <= s.mostNeeded(), nil
}

// mostNeeded is how many bytes may be needed of the log for that.
func (s *segment) mostNeeded() int64 {
	r := s.r
	// The log has the segment that is written to and the next one beside what is needed. It must become shorter all the
	// same, or copying would never end.
	size := r.log.Recovery().SegmentBytes
	total := int64(r.log.Stats().Segments) * size
	most := min(total/2, total-total/CopyShare-3*size)
	if s.force { // more, if that brings the log below its limit
		hard := r.Policy.HardBytes
		most = max(most, hard-hard/CopyShare-2*size)
	}
	return most
}

// needed is how many bytes of the log are of messages that are unsettled, as it was measured last, or delayed.
func (r *Retention) needed() (bytes int64) {
	r.Hold(func(tx *journal.Tx) { bytes = r.unsettled.bytes + int64(tx.State.Delayed.Bytes()) })
	return bytes
}

// measureAgain measures what is unsettled, if that may have changed by much.
func (s *segment) measureAgain() error {
	r := s.r
	var count int
	r.Hold(func(tx *journal.Tx) {
		count = tx.State.Leases.Unsettled() + tx.State.Leases.Dead() + tx.State.Leases.Parked()
	})
	u := &r.unsettled
	grown := r.log.Appended() - u.at
	if changed := max(count-u.count, u.count-count); changed > u.count/8 || grown > uint64(r.log.Stats().Segments)*r.Journal.SegmentBytes()/8 {
		end := r.log.Appended()
		bytes, err := s.measure()
		if err != nil {
			return err
		}
		*u = unsettled{bytes, end, count}
	}
	return nil
}

// measure adds up the records of all messages that groups which hold data have unsettled.
func (s *segment) measure() (bytes int64, err error) {
	for _, q := range s.r.unsettledQueues() {
		for from, more := uint64(0), true; more; {
			var sum int64
			var offsets []uint64
			ok := s.change(func(tx *journal.Tx) bool {
				offsets, from, more = s.r.unsettledFrom(tx, q, from)
				sum, offsets = copiedBytes(tx, q, offsets)
				return true
			})
			if !ok {
				return bytes, errStopMoving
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

// unsettledQueues lists the queues of which some group has not settled a message that it was given.
func (r *Retention) unsettledQueues() (queues []state.QueueName) {
	var topics []uint32
	r.Hold(func(tx *journal.Tx) { topics = tx.State.Topics.Sorted() })
	for len(topics) > 0 {
		r.Hold(func(tx *journal.Tx) {
			for cursors := 0; len(topics) > 0 && cursors < measureSlice; topics = topics[1:] {
				if !tx.State.Topics.Used(topics[0]) {
					continue
				}
				topic := tx.State.Topics.At(topics[0])
				subs := tx.State.Leases.SubsOf(topic.ID)
				cursors += 1 + len(subs)*int(topic.Queues)
				for q := range topic.Queues {
					if slices.ContainsFunc(subs, func(slot uint32) bool {
						x := tx.State.Leases.Position(slot, q)
						return x.Leased+x.Waiting+x.Dead+x.Parked > 0
					}) {
						queues = append(queues, state.QueueName{Topic: topic.ID, Queue: q})
					}
				}
			}
		})
	}
	return queues
}

// unsettledFrom lists what groups that hold data have unsettled of a queue from an offset on, in order, up to next.
// more tells whether there is anything behind that.
func (r *Retention) unsettledFrom(tx *journal.Tx, q state.QueueName, from uint64) (offsets []uint64, next uint64, more bool) {
	next = ^uint64(0)
	for _, slot := range tx.State.Leases.SubsOf(q.Topic) {
		n := 0
		r.eachKept(tx, slot, q.Queue, from, next, func(offset uint64) bool {
			if n++; n > measureSlice {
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

// copiedBytes adds up the copies of messages, and leaves the offsets of those that have none.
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

// recordBytes adds up the records of messages by their index entries. offsets are in order.
func (r *Retention) recordBytes(q state.QueueName, offsets []uint64) (bytes int64, err error) {
	var some [consumequeue.BlockEntries]consumequeue.Entry
	for len(offsets) > 0 {
		first := offsets[0]
		n, err := r.Index.Read(q.Topic, q.Queue, first, some[:min(uint64(len(some)), offsets[len(offsets)-1]-first+1)])
		if _, gone := errors.AsType[*consumequeue.RemovedError](err); gone || n == 0 && err == nil {
			return bytes, nil // the queue was emptied or deleted meanwhile
		}
		if err != nil {
			return bytes, err
		}
		for ; len(offsets) > 0 && offsets[0] < first+uint64(n); offsets = offsets[1:] {
			bytes += int64(codec.Padded(int(some[offsets[0]-first].Size)))
		}
	}
	return bytes, nil
}
