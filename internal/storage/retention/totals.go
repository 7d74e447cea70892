package retention

import (
	"math"
	"slices"
	"time"

	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/storage/retention/plan"
)

// This file estimates how much of the whole log has to be kept. A member of a block counts with its share. Its copy can
// be larger, but then has a share of its own, so a round of copying that was begun on too low an estimate is not
// repeated.

// InLog implements plan.Survey.
func (s *survey) InLog(parts plan.Parts) (total plan.Amount) {
	if parts.Has(plan.Visible) {
		return s.estimateOnce(plan.Visible)
	}
	for _, part := range [...]plan.Parts{plan.Unfinished, plan.AllUnread, plan.Delayed, plan.Steps, plan.Results} {
		if parts.Has(part) {
			total = total.Plus(s.estimateOnce(parts & part))
		}
	}
	return total
}

func (s *survey) estimateOnce(parts plan.Parts) plan.Amount {
	a, known := s.inLog[parts]
	if known || s.err != nil {
		return a
	}
	r := s.r
	var err error
	switch parts {
	case plan.Visible:
		a.CopyBytes, err = r.visibleBytes()
		r.Hold(func(tx *journal.Tx) { a.NewCopies = uncopiedMessages(tx) })
	case plan.Unfinished:
		a.CopyBytes, err = s.unfinishedBytes()
	case plan.Delayed:
		r.Hold(func(tx *journal.Tx) { a.CopyBytes = int64(tx.State.Delayed.Bytes()) })
	case plan.Steps:
		r.Hold(func(tx *journal.Tx) { a.CopyBytes = tx.State.Steps.LogBytes() })
	case plan.Results:
		a.CopyBytes = r.resultBytes(r.wholeLog())
	default:
		a.CopyBytes, err = r.unreadBytes(parts)
	}
	s.inLog[parts] = a
	s.noteError(err)
	return a
}

func (r *Retention) wholeLog() segment { return segment{r.log.First(), r.log.Appended()} }

// unfinishedSize is the last measurement of the messages that groups have received and not finished.
type unfinishedSize struct {
	bytes int64  // total size of the records that must be kept
	at    uint64 // end of the log at the measurement
	count int    // number of unfinished messages of all groups, including dead letters
	// staleMs is the lease clock from which a nearly full disk, on which the log does not grow, is measured again.
	staleMs int64
}

// unfinishedBytes returns the size of all unfinished messages. Measuring them means reading their index entries, so it
// is repeated only after their number or the log has changed by an eighth.
func (s *survey) unfinishedBytes() (int64, error) {
	r, c := s.r, &s.conditions
	var count int
	r.Hold(func(tx *journal.Tx) {
		leases := tx.State.Leases
		count = leases.Unsettled() + leases.Dead() + leases.Keys.Parked() + leases.Suspended()
	})
	u := &r.unfinished
	end, nowMs, began := r.log.Appended(), r.Journal.Lease.Now(), r.Clock.Mono()
	stale := (c.RefusesSends || c.NeedsRoom) && nowMs >= u.staleMs
	if changed := max(count-u.count, u.count-count); stale || changed > u.count/8 || int64(end-u.at) > c.LogBytes/8 {
		bytes, err := s.measureAllUnfinished()
		if err != nil {
			return 0, err
		}
		*u = unfinishedSize{bytes, end, count, nowMs + r.restAfterMs(began)}
	}
	return u.bytes, nil
}

// measureAllUnfinished returns the total size of all unfinished messages that must be kept.
func (p pass) measureAllUnfinished() (bytes int64, err error) {
	p.r.eachCopyLeftBehind(func(_ uint32, _ uint64, size int64) { bytes += size })
	for _, q := range p.r.unfinishedQueues() {
		for from := uint64(0); from < math.MaxUint64; {
			var copied int64
			var offsets []uint64
			err := p.ifCurrent(func(tx *journal.Tx) error {
				offsets, from = p.r.unfinishedFrom(tx, q, from, math.MaxUint64)
				copied, offsets = copiedBytes(tx, q, offsets)
				return nil
			})
			if err != nil {
				return bytes, err
			}
			uncopied, err := p.r.copyBytesAt(q, offsets)
			if err != nil {
				return bytes, err
			}
			bytes += copied + uncopied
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
				subs := tx.State.Leases.Subs.OfTopic(topic.ID)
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
// chooses next, which is at most end, to limit the work.
func (r *Retention) unfinishedFrom(tx *journal.Tx, q state.QueueName, from, end uint64) (offsets []uint64, next uint64) {
	next = end
	for _, slot := range tx.State.Leases.Subs.OfTopic(q.Topic) {
		n := 0
		r.eachKept(tx, slot, q.Queue, from, next, func(offset uint64) bool {
			if n++; n > measureBatch {
				next = offset
				return false
			}
			offsets = append(offsets, offset)
			return true
		})
	}
	slices.Sort(offsets)
	offsets = slices.Compact(offsets)
	n, _ := slices.BinarySearch(offsets, next)
	return offsets[:n], next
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
			bytes += logBytes(entry)
		} else {
			rest = append(rest, offset)
		}
	}
	return bytes, rest
}

// copyBytesAt returns the total size of copies of the messages at the sorted offsets of a queue.
func (r *Retention) copyBytesAt(q state.QueueName, offsets []uint64) (bytes int64, err error) {
	err = r.eachEntry(q, offsets, func(_ uint64, entry consumequeue.Entry) { bytes += logBytes(entry) })
	return bytes, ignoreEmptied(err)
}

// unreadBytes estimates the size of some parts of the unread messages.
func (r *Retention) unreadBytes(parts plan.Parts) (bytes int64, err error) {
	for _, runs := range runsByQueue(r.allUnreadRuns(parts)) {
		sum, err := r.estimateRuns(runs)
		if err != nil {
			return 0, err
		}
		bytes += sum
	}
	return bytes, nil
}

// estimateRuns estimates the size of the messages that at least one of runs needs. The runs must belong to one queue.
func (r *Retention) estimateRuns(runs []unreadRun) (int64, error) {
	return r.estimateBytes(spanOf(runs), func(offset uint64, entry *consumequeue.Entry) bool {
		return partOfUnread(runs, offset, entry) != 0
	})
}

// samplesPerQueue is the number of places at which a queue is sampled to estimate its size.
const samplesPerQueue = 8

// estimateBytes estimates the size of copies of those messages in a range that count.
func (r *Retention) estimateBytes(q queueRange, counts func(offset uint64, entry *consumequeue.Entry) bool) (int64, error) {
	span, looked, sum := q.end-q.from, uint64(0), int64(0)
	for i := range uint64(samplesPerQueue) {
		at := q.from + span*i/samplesPerQueue
		to := min(at+consumequeue.BlockEntries, q.from+span*(i+1)/samplesPerQueue)
		err := r.eachBatch(queueRange{q.QueueName, at, to}, func(from uint64, entries []consumequeue.Entry) error {
			for i := range entries {
				if counts(from+uint64(i), &entries[i]) {
					sum += logBytes(entries[i])
				}
			}
			return nil
		})
		if err := ignoreEmptied(err); err != nil {
			return 0, err
		}
		looked += to - at
	}
	return int64(float64(sum) * float64(span) / float64(max(looked, 1))), nil
}

// visibleSize caches the result of visibleBytes.
type visibleSize struct {
	bytes  int64
	at     uint64 // end of the log at the estimate
	nextMs int64  // lease clock at which the estimate expires
}

// visibleBytes estimates the size of all that a round of compactions would copy: messages in queues, delayed ones,
// copies that a group needs, steps, and the outcomes of finished jobs. It samples each queue, and caches the result.
func (r *Retention) visibleBytes() (int64, error) {
	x, nowMs, began := &r.visible, r.Journal.Lease.Now(), r.Clock.Mono()
	if nowMs < x.nextMs && r.log.Appended()-x.at < r.Journal.SegmentBytes() {
		if x.at < r.vacatedAt.Load() { // the estimate predates the last removal, so examine the segment again later
			r.vacated.Store(true)
		}
		return x.bytes, nil
	}
	var queues []queueRange
	var bytes int64
	r.Hold(func(tx *journal.Tx) { bytes = int64(tx.State.Delayed.Bytes()) })
	r.eachQueue(func(_ *journal.Tx, q queueRange) { queues = append(queues, q) })
	for _, q := range queues {
		sum, err := r.estimateBytes(q, func(uint64, *consumequeue.Entry) bool { return true })
		if err != nil {
			return 0, err
		}
		bytes += sum
	}
	r.eachCopy(math.MaxUint64, func(tx *journal.Tx, m state.CopiedMessage) {
		if !isVisible(tx, m.MessageName) && r.isWanted(tx, m.MessageName, m.Entry.TagHash) {
			bytes += logBytes(m.Entry)
		}
	})
	all := r.wholeLog()
	bytes += r.stepBytes(all) + r.resultBytes(all) + r.pastHistoryBytes(all, nil)
	*x = visibleSize{bytes: bytes, at: r.log.Appended(), nextMs: nowMs + r.restAfterMs(began)}
	return bytes, nil
}

// restAfterMs returns how long to reuse a measurement that began at a monotonic time, so that such work takes at most
// a hundredth of the time.
func (r *Retention) restAfterMs(began time.Duration) int64 {
	return max(100*(r.Clock.Mono()-began).Milliseconds(), reviewSoonMs)
}
