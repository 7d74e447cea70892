package retention

import (
	"errors"
	"sort"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/journal"
	"github.com/leasemq/leasemq/reindex"
	"github.com/leasemq/leasemq/state"
)

// visibleMessage is when a message became visible, by the delay clock.
type visibleMessage struct {
	offset uint64
	ms     int64
}

// cutByAge finds the messages that are too old. Those that were sent without a delay became visible in the order of
// their offsets, so all before an old one are old. Delayed ones count from when they were due, which is not in order
// when the broker was down: each is looked at for itself.
func (r *Retention) cutByAge(t *limitedTopic) error {
	mono := r.Clock.Mono()
	if t.rules.MaxAgeMs == 0 || !r.Journal.Delay.Calm(mono) {
		return nil
	}
	oldMs := r.Journal.WallMs(mono) - int64(t.rules.MaxAgeMs)
	for i := range t.queues {
		q := &t.queues[i]
		if first, ok := r.topics.oldest[q.QueueName]; !ok || first.offset != q.begin || first.ms < oldMs {
			cut, first, err := r.oldUpTo(q, oldMs)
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

// oldUpTo is the offset behind the messages of a queue that became visible before oldMs, and the first one that did
// not.
func (r *Retention) oldUpTo(q *topicQueue, oldMs int64) (cut uint64, first visibleMessage, err error) {
	var some [consumequeue.BlockEntries]consumequeue.Entry
	cut = q.begin
	for cut < q.next && r.Context.Err() == nil {
		n, err := r.Index.Read(q.Topic, q.Queue, cut, some[:min(uint64(len(some)), q.next-cut)])
		if _, gone := errors.AsType[*consumequeue.RemovedError](err); gone || n == 0 && err == nil {
			return q.begin, first, nil // emptied or deleted meanwhile
		}
		if err != nil {
			return q.begin, first, err
		}
		old, young := r.oldIn(q.QueueName, cut, some[:n], oldMs)
		if cut += uint64(old); old < n {
			return cut, young, nil
		}
	}
	return cut, visibleMessage{}, nil
}

// oldIn is how many of the messages from offset from on, which have these index entries, became visible before oldMs,
// and the first one that did not.
func (r *Retention) oldIn(q state.QueueName, from uint64, entries []consumequeue.Entry, oldMs int64) (old int, young visibleMessage) {
	var inOrder []int
	for i := range entries {
		if entries[i].Flags&(delay.QueueEntryFlag|reindex.Lost) == 0 && entries[i].Position >= r.log.First() {
			inOrder = append(inOrder, i)
		}
	}
	isOld := func(i int) bool {
		ms, ok := r.visibleMs(state.MessageName{Topic: q.Topic, Queue: q.Queue, Offset: from + uint64(i)}, entries[i])
		if ok && ms < oldMs {
			return true
		}
		if young = (visibleMessage{from + uint64(i), ms}); !ok {
			young.ms = oldMs - 1 // it is looked at again
		}
		return false
	}
	n := len(inOrder)
	if n > 0 && !isOld(inOrder[n-1]) {
		n = sort.Search(n-1, func(k int) bool { return !isOld(inOrder[k]) })
	}
	if n > 0 {
		old = inOrder[n-1] + 1
	}
	for old < len(entries) && isOld(old) {
		old++
	}
	return old, young
}

// visibleMs is when a message became visible. ok is false when that cannot be told now.
func (r *Retention) visibleMs(m state.MessageName, entry consumequeue.Entry) (ms int64, ok bool) {
	if entry.Flags&reindex.Lost != 0 || entry.Position < r.log.First() {
		var copied bool
		r.Hold(func(tx *journal.Tx) {
			if slot, ok := tx.State.Topics.QueueSlot(m.Topic, m.Queue); ok {
				entry, copied = tx.State.Topics.CopyAt(slot, m.Offset)
			}
		})
		if !copied {
			return 0, true // nothing is there
		}
		ms, err := r.copyVisibleMs(&liveMessage{MessageName: m, entry: entry, copied: true})
		return ms, err == nil
	}
	if !reindex.Sound(r.log, entry) {
		r.Mender.Wrong(m.Topic, m.Queue)
		return 0, false
	}
	raw, err := r.readPlace(m, entry)
	if err != nil {
		return 0, false
	}
	if raw == nil {
		r.Mender.Wrong(m.Topic, m.Queue)
		return 0, false
	}
	return state.VisibleMs(raw, entry.Flags, r.Journal.Delay.AheadMs()), true
}

// cutOldCopies finds the copies below the beginning of a queue that became visible before oldMs.
func (r *Retention) cutOldCopies(q *topicQueue, oldMs int64) {
	r.eachWaiting(q.QueueName, q.begin, func(list []liveMessage) bool {
		for i := range list {
			ms, err := r.copyVisibleMs(&list[i])
			if err != nil || ms >= oldMs {
				return false
			}
			q.copies = list[i].Offset + 1
		}
		return true
	})
}

// copyVisibleMs is when a message became visible that was copied.
func (r *Retention) copyVisibleMs(m *liveMessage) (int64, error) {
	if !m.copied {
		return 0, errNoCopy
	}
	raw := make([]byte, m.entry.Size)
	if err := r.log.ReadAt(raw, m.entry.Position); err != nil {
		return 0, err
	}
	if _, _, _, err := codec.ReadRecord(raw); err != nil {
		return 0, err
	}
	return state.VisibleMs(raw, m.entry.Flags, r.Journal.Delay.AheadMs()), nil
}

var errNoCopy = errors.New("broker: the message has no copy")
