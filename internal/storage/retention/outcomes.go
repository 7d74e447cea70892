package retention

import (
	"math/rand/v2"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/history"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/lease"
)

// The outcome of a finished job is its result and its attempt history. Outcomes are deleted with their segment when that
// expires by the Policy. A segment that is deleted earlier, because the limits or the purge of some topic have emptied
// it, must not take the outcomes of other topics with it. They are copied forward, or the segment stays if they fill too
// much of it.
//
// A result is kept even if its message is gone. A history is not, because it is found through the message.

// outcomes describes the outcomes in a part of the log.
type outcomes struct {
	bytes       uint64    // an estimate, which includes the steps of unfinished jobs
	results     uint64    // the part of bytes that results take
	before      queueEnds // the messages that can have attempts in that part
	keepSegment bool      // they prevent the deletion of their segment
}

// queueEnds holds, for some queues, the first offset that was stored after a segment. nil stands for all messages.
type queueEnds map[state.QueueName]uint64

// mayMoveOutcomes reports whether the segment's outcomes can be copied forward, if at most limit bytes are worth copying
// and its messages take otherBytes of those. Call it after findBegins.
func (s *segment) mayMoveOutcomes(otherBytes, limit uint64) (bool, error) {
	r, before := s.r, queueEnds{}
	for _, q := range s.begins {
		before[state.QueueName{Topic: q.Topic, Queue: q.Queue}] = q.Begin
	}
	s.outcomes = r.measureOutcomes(s.first, s.end, before)
	fits := otherBytes+s.outcomes.bytes <= limit
	if !fits {
		visible, err := r.visibleBytes()
		if err != nil {
			return false, err
		}
		fits = visible <= s.maxNeededBytes() || visible < s.terms.MaxNeeded
	}
	s.outcomes.keepSegment = !fits
	return fits, nil
}

// measureOutcomes counts the outcomes in the log range [first, end), and estimates their size from samples.
func (r *Retention) measureOutcomes(first, end uint64, before queueEnds) outcomes {
	var results sample[uint64]
	var histories sample[lease.NotedMessage]
	r.eachResult(first, end, func(position uint64) bool { results.add(position); return true })
	r.eachPastHistory(first, end, before, func(m *lease.NotedMessage) bool { histories.add(*m); return true })
	reader := history.Reader{Log: r.log}
	resultBytes := results.total(func(position *uint64) int {
		h, _ := r.log.ReadHeader(*position) // an unreadable record is not copied
		return int(h.Length)
	})
	historyBytes := histories.total(func(m *lease.NotedMessage) int {
		record, _ := readHistory(&reader, m, codec.MaxAttempts)
		return codec.HeaderBytes + len(record.Append(nil))
	})
	return outcomes{bytes: resultBytes + historyBytes + uint64(r.stepBytes(first, end)), results: resultBytes, before: before}
}

// eachResult calls visit, without the lock, with the position of each result in the log range [first, end), until visit
// returns false.
func (r *Retention) eachResult(first, end uint64, visit func(position uint64) bool) (all bool) {
	for from, more := uint32(0), true; more; more = from != 0 {
		var positions []uint64
		r.Hold(func(tx *journal.Tx) {
			positions, from = tx.State.Leases.ResultsBetween(first, end, r.Journal.Lease.Now(), from, measureBatch)
		})
		if slices.ContainsFunc(positions, func(position uint64) bool { return !visit(position) }) {
			return false
		}
	}
	return true
}

// eachPastHistory is like eachResult, for the finished messages that are still in their queues, and whose histories may
// overlap the range.
func (r *Retention) eachPastHistory(first, end uint64, before queueEnds, visit func(*lease.NotedMessage) bool) (all bool) {
	for from, more := uint32(0), before == nil || len(before) > 0; more; more = from != 0 {
		var list []lease.NotedMessage
		r.Hold(func(tx *journal.Tx) {
			list, from = tx.State.Leases.PastAttemptsBetween(first, end, from, measureBatch)
			list = slices.DeleteFunc(list, func(m lease.NotedMessage) bool {
				slot, _ := tx.State.Leases.SlotOf(m.Sub)
				q := state.QueueName{Topic: tx.State.Leases.At(slot).Topic, Queue: m.Queue}
				return before != nil && m.Offset >= before[q] ||
					!isVisible(tx, state.MessageName{Topic: q.Topic, Queue: q.Queue, Offset: m.Offset})
			})
		})
		for i := range list {
			if !visit(&list[i]) {
				return false
			}
		}
	}
	return true
}

// moveOutcomes copies the segment's outcomes forward. It must follow moveHistories, so that it finds the jobs that have
// finished meanwhile. It returns false if the pass must end.
func (s *segment) moveOutcomes() (ok bool, err error) {
	r := s.r
	reader := history.Reader{Log: r.log}
	ok, err = s.moveResults()
	ok = ok && r.eachPastHistory(s.first, s.end, s.outcomes.before, func(m *lease.NotedMessage) bool {
		ok, err = s.moveHistory(&reader, m)
		return ok
	})
	s.outcomes.keepSegment = !ok
	return ok, err
}

// moveResults copies the segment's results forward. It returns false if the pass must end.
func (s *segment) moveResults() (ok bool, err error) {
	reader := history.Reader{Log: s.r.log}
	ok = s.r.eachResult(s.first, s.end, func(position uint64) bool {
		ok, err = s.moveResult(&reader, position)
		return ok
	})
	return ok, err
}

// moveResult copies the result at a log position forward. It returns false if the pass must end.
func (s *segment) moveResult(reader *history.Reader, position uint64) (bool, error) {
	record, err := reader.Result(position)
	if mayBeReadLater(err) {
		return false, err
	}
	if err != nil {
		s.r.Logger.Error("a result is damaged and cannot be kept", "position", position, "error", err)
		return true, nil
	}
	bytes := codec.Padded(codec.HeaderBytes + codec.MaxResultCopyFieldBytes + len(record.Data))
	return s.ifCurrent(func(tx *journal.Tx) bool {
		return s.r.mayDrop(tx, bytes+2*maxSmallBytes) && s.writeCopy(tx, bytes+maxSmallBytes, func(tx *journal.Tx) { tx.Append(&record) })
	}), nil
}

// sampleSize is the most items that a sample holds.
const sampleSize = 512

// sample keeps random items of a sequence of unknown length. Equal sequences give equal samples.
type sample[T any] struct {
	count  int // the length of the sequence
	random rand.PCG
	items  []T
}

func (s *sample[T]) add(x T) {
	if s.count++; s.count <= sampleSize {
		s.items = append(s.items, x)
	} else if i := s.random.Uint64() % uint64(s.count); i < sampleSize {
		s.items[i] = x
	}
}

// total estimates the sum of the sizes of the whole sequence.
func (s *sample[T]) total(size func(*T) int) uint64 {
	sum := 0
	for i := range s.items {
		sum += size(&s.items[i])
	}
	return uint64(sum) * uint64(s.count) / uint64(max(len(s.items), 1))
}
