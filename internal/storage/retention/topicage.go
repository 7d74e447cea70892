package retention

import (
	"errors"
	"sort"

	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/reindex"
	"github.com/leasemq/leasemq/internal/storage/stored"
)

// visibleMessage is the offset of a message and the time at which it became visible, on the delay clock.
type visibleMessage struct {
	offset uint64
	ms     int64
}

// cutByAge marks the messages that exceed the topic's age limit, by setting cut or copiesCut in each queue. Messages
// without a delay became visible in offset order, so everything before an expired one has expired too. A delayed
// message's age counts from its due time, which is out of order if the broker was down then, so it is checked by
// itself.
func (r *Retention) cutByAge(t *limitedTopic) error {
	mono := r.Clock.Mono()
	if t.rules.MaxAgeMs == 0 || !r.Journal.Delay.Calm(mono) {
		return nil
	}
	oldMs := r.Journal.WallMs(mono) - int64(t.rules.MaxAgeMs)
	for i := range t.queues {
		q := &t.queues[i]
		if first, ok := r.topics.oldest[q.QueueName]; !ok || first.offset != q.begin || first.ms < oldMs {
			cut, first, err := r.findExpired(q, oldMs)
			if err != nil {
				return err
			}
			q.cut, r.topics.oldest[q.QueueName] = cut, first
		}
		if q.cut == q.begin {
			r.cutOldCopies(q, oldMs)
		}
	}
	return nil
}

// findExpired returns the offset after the queue's leading messages that became visible before oldMs. It also returns
// the first message that has not expired, if there is one.
func (r *Retention) findExpired(q *topicQueue, oldMs int64) (cut uint64, first visibleMessage, err error) {
	var entries [consumequeue.BlockEntries]consumequeue.Entry
	cut = q.begin
	for cut < q.next && r.Context.Err() == nil {
		n, err := r.Index.Read(q.Topic, q.Queue, cut, entries[:min(uint64(len(entries)), q.next-cut)])
		if _, gone := errors.AsType[*consumequeue.RemovedError](err); gone || n == 0 && err == nil {
			return q.begin, first, nil // the topic was purged or deleted
		}
		if err != nil {
			return q.begin, first, err
		}
		old, young := r.countExpired(q.QueueName, cut, entries[:n], oldMs)
		if cut += uint64(old); old < n {
			return cut, young, nil
		}
	}
	return cut, visibleMessage{}, nil
}

// countExpired returns how many of the leading entries, which start at the offset from, became visible before oldMs. It
// also returns the first message that has not expired.
func (r *Retention) countExpired(q state.QueueName, from uint64, entries []consumequeue.Entry, oldMs int64) (old int, young visibleMessage) {
	var inOrder []int
	for i := range entries {
		if entries[i].Flags&(delay.QueueEntryFlag|reindex.Lost) == 0 && entries[i].Position >= r.log.First() {
			inOrder = append(inOrder, i)
		}
	}
	// A message that is gone or lost has no time. It may be deleted, but says nothing about the messages before it.
	isOld := func(i int, withoutTime bool) bool {
		ms, err := r.visibleMs(state.MessageName{Topic: q.Topic, Queue: q.Queue, Offset: from + uint64(i)}, entries[i], oldMs)
		if err == nil && ms < oldMs || err != nil && withoutTime && !errors.Is(err, stored.ErrLater) {
			return true
		}
		if young = (visibleMessage{from + uint64(i), ms}); err != nil {
			young.ms = oldMs - 1 // the time is unknown, so make the next pass check again
		}
		return false
	}
	n := len(inOrder)
	if n > 0 && !isOld(inOrder[n-1], false) {
		n = sort.Search(n-1, func(k int) bool { return !isOld(inOrder[k], false) })
	}
	if n > 0 {
		old = inOrder[n-1] + 1
	}
	for old < len(entries) && isOld(old, true) {
		old++
	}
	return old, young
}

// visibleMs returns the time at which a message became visible, on the delay clock, or an error of package stored. A time
// before oldMs deletes messages, so it is verified with the checksum of the whole record.
func (r *Retention) visibleMs(name state.MessageName, entry consumequeue.Entry, oldMs int64) (int64, error) {
	aheadMs := r.Journal.Delay.AheadMs()
	m, err := r.messages.Head(name, entry, state.VisibleBytes)
	if err == nil && m.VisibleMs(aheadMs) < oldMs {
		m, err = r.messages.Record(name, m.Entry)
	}
	if err != nil {
		return 0, err
	}
	return m.VisibleMs(aheadMs), nil
}

// cutOldCopies sets q.copiesCut past the leading copies below the queue's begin that became visible before oldMs.
func (r *Retention) cutOldCopies(q *topicQueue, oldMs int64) {
	r.eachBelowBegin(q.QueueName, q.begin, func(list []liveMessage) bool {
		for i := range list {
			if !list[i].copied {
				return false
			}
			if ms, err := r.visibleMs(list[i].MessageName, list[i].entry, oldMs); errors.Is(err, stored.ErrLater) || ms >= oldMs {
				return false
			}
			q.copiesCut = list[i].Offset + 1
		}
		return true
	})
}
