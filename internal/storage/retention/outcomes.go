package retention

import (
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/state/outcomes"
	"github.com/leasemq/leasemq/internal/storage/history"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/storage/retention/plan"
	"github.com/leasemq/leasemq/lease"
)

// The outcome of a finished job is its result and its attempt history. A result stays for its time, even if its message
// is deleted, unless the operator's own limits on the log override that. A history is found through the message, so only
// a compaction copies it.

// queueEnds holds, for some queues, the first offset that was stored after a segment. nil stands for all messages.
type queueEnds map[state.QueueName]uint64

func endsOf(begins []codec.QueueBegin) queueEnds {
	ends := queueEnds{}
	for _, q := range begins {
		ends[queueOf(q)] = q.Begin
	}
	return ends
}

// eachResult calls visit, without the lock, with each result in s that has not expired, until visit fails.
func (r *Retention) eachResult(s segment, visit func(outcomes.PlacedResult) error) error {
	var list []outcomes.PlacedResult
	for from, more := uint32(0), true; more; more = from != 0 {
		list = list[:0]
		r.Hold(func(tx *journal.Tx) {
			from = tx.State.Leases.Results.EachBetween(s.first, s.end, r.Journal.Lease.Now(), from, measureBatch,
				func(x outcomes.PlacedResult) { list = append(list, x) })
		})
		for _, x := range list {
			if err := visit(x); err != nil {
				return err
			}
		}
	}
	return nil
}

// resultBytes estimates the size of copies of those results.
func (r *Retention) resultBytes(s segment) int64 {
	var results sample[uint64]
	_ = r.eachResult(s, func(x outcomes.PlacedResult) error { results.add(x.Position); return nil })
	return results.total(r.resultSize)
}

// resultSize returns the size of the result at a log position, or 0 if it is unreadable and will not be copied.
func (r *Retention) resultSize(position *uint64) int {
	h, _ := r.log.ReadHeader(*position)
	return int(h.Length)
}

// eachPastHistory is like eachResult, for the finished messages that are still in their queues, and whose histories may
// overlap s.
func (r *Retention) eachPastHistory(s segment, before queueEnds, visit func(*lease.NotedMessage) error) error {
	for from, more := uint32(0), before == nil || len(before) > 0; more; more = from != 0 {
		var list []lease.NotedMessage
		r.Hold(func(tx *journal.Tx) {
			list, from = tx.State.Leases.PastAttemptsBetween(s.first, s.end, from, measureBatch)
			list = slices.DeleteFunc(list, func(m lease.NotedMessage) bool {
				slot, _ := tx.State.Leases.Subs.SlotOf(m.Sub)
				q := state.QueueName{Topic: tx.State.Leases.At(slot).Topic, Queue: m.Queue}
				return before != nil && m.Offset >= before[q] || !isVisible(tx, messageAt(q, m.Offset))
			})
		})
		for i := range list {
			if err := visit(&list[i]); err != nil {
				return err
			}
		}
	}
	return nil
}

// pastHistoryBytes estimates the size of copies of those histories.
func (r *Retention) pastHistoryBytes(s segment, before queueEnds) int64 {
	var histories sample[lease.NotedMessage]
	_ = r.eachPastHistory(s, before, func(m *lease.NotedMessage) error { histories.add(*m); return nil })
	reader := history.Reader{Log: r.log}
	return histories.total(func(m *lease.NotedMessage) int {
		record, _ := readHistory(&reader, m, codec.MaxAttempts)
		return codec.HeaderBytes + len(record.Append(nil))
	})
}

// movePastHistories copies the histories of the segment's finished jobs forward, if the plan keeps them.
func (d *deletion) movePastHistories() error {
	if !d.plan.Keeps.Has(plan.PastHistories) {
		return nil
	}
	reader := history.Reader{Log: d.r.log}
	return d.r.eachPastHistory(d.segment, d.outcomesBefore, func(m *lease.NotedMessage) error { return d.moveHistory(&reader, m) })
}

// moveResults copies the segment's results forward, if the plan keeps them.
func (d *deletion) moveResults() error {
	if !d.plan.Keeps.Has(plan.Results) {
		return nil
	}
	reader := history.Reader{Log: d.r.log}
	return d.r.eachResult(d.segment, func(x outcomes.PlacedResult) error { return d.moveResult(&reader, x.Position) })
}

// moveResult copies the result at a log position forward.
func (c *copier) moveResult(reader *history.Reader, position uint64) error {
	record, err := reader.Result(position)
	if mayBeReadLater(err) {
		return err
	}
	if err != nil {
		c.r.Logger.Error("a result is damaged and cannot be kept", "position", position, "error", err)
		return nil
	}
	bytes := codec.Padded(codec.HeaderBytes + codec.MaxResultCopyFieldBytes + len(record.Data))
	return c.ifCurrent(func(tx *journal.Tx) error {
		if !c.r.mayDrop(tx, bytes+2*maxSmallBytes) {
			return errNoRoom
		}
		return c.writeCopy(tx, bytes+maxSmallBytes, func(tx *journal.Tx) { tx.Append(&record) })
	})
}
