package retention

import (
	"fmt"
	"slices"

	"github.com/leasemq/leasemq/background"
	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/journal"
	"github.com/leasemq/leasemq/protocol"
	"github.com/leasemq/leasemq/state"
)

// Limits of topics (protocol.TopicRules). A pass finds for each queue of a topic with limits how far its messages are
// too old, or beyond the size, and removes them with TOPIC_RULES records, whether groups have settled them or not.
//
//   - What a consumer holds at that moment is copied to the end of the log before, and stays with its holder. Dead
//     letters are kept the same way: their group says for how long.
//   - Messages that wait for a group and were copied out of old segments lie below the beginning of their queue. They
//     are older than the rest of it, and go first.
//   - The space of removed messages is free when their segments go: see sparse.go.
//
// topicage.go finds what is too old, topicsize.go what is beyond the size, topictrim.go removes it.

// limitedTopic is a topic with limits, as it was when a pass began.
type limitedTopic struct {
	id     uint32
	name   string
	rules  protocol.TopicRules
	queues []topicQueue
}

// topicQueue is one queue of it, from begin up to next, and what is to be removed: the messages below cut, or, where
// that is begin, the waiting copies below copies.
type topicQueue struct {
	state.QueueName
	begin, next, cut uint64
	copies           uint64
}

// trim is what is to be removed of a queue; ok is false when nothing is.
func (r *Retention) trim(q *topicQueue) (x codec.QueueTrim, ok bool) {
	end := q.copies
	if q.cut > q.begin { // all copies are older
		end = q.cut
	}
	if end == 0 {
		return x, false
	}
	from, waits := r.firstWaiting(q.QueueName, q.begin)
	if !waits {
		from = q.begin
	}
	return codec.QueueTrim{Queue: q.Queue, From: from, Begin: end}, end > from
}

// topicLimits is what the passes remember.
type topicLimits struct {
	oldest  map[state.QueueName]visibleMessage // of each queue, when it was too young
	sizes   map[state.QueueName]*queueSize
	losses  map[uint32]topicLoss // by topic
	copyMs  int64                // when copies are looked at again
	trimmed bool                 // messages were removed since old segments were looked at
	lookMs  int64                // when these are looked at again for that
}

// LimitTopics removes the messages that are beyond the limits of their topics. What fails of one topic does not keep
// the others; the error is the first.
func (r *Retention) LimitTopics(run background.Run) (failed error) {
	var ids []uint32
	r.Hold(func(tx *journal.Tx) { ids = tx.State.Topics.Limited() })
	if r.topics.forget(ids); len(ids) == 0 || !r.Journal.Supports(journal.FormatRules) {
		return nil
	}
	slices.Sort(ids)
	nowMs := r.Journal.Lease.Now()
	copies := nowMs >= r.topics.copyMs
	if copies {
		r.topics.copyMs = nowMs + ReviewEveryMs
	}
	for _, id := range ids {
		if !run.Current() || r.Context.Err() != nil {
			return failed
		}
		if err := r.limitTopic(run, id, copies); err != nil && failed == nil {
			failed = fmt.Errorf("limits of topic %d: %w", id, err)
		}
	}
	if r.topics.trimmed && nowMs >= r.topics.lookMs {
		r.topics.trimmed, r.topics.lookMs = false, nowMs+ReviewEveryMs
		r.Vacate()
	}
	return failed
}

// limitTopic removes what is beyond the limits of one topic. copies: those that wait count for its size.
func (r *Retention) limitTopic(run background.Run, id uint32, copies bool) error {
	t, ok := r.limitedTopic(id)
	if !ok {
		return nil
	}
	if err := r.cutByAge(t); err != nil {
		return err
	}
	if err := r.cutBySize(t, copies); err != nil {
		return err
	}
	var trims []codec.QueueTrim
	for i := range t.queues {
		if x, ok := r.trim(&t.queues[i]); ok {
			trims = append(trims, x)
		}
	}
	if len(trims) == 0 {
		return nil
	}
	return r.trimTopic(run, t, trims)
}

func (r *Retention) limitedTopic(id uint32) (t *limitedTopic, ok bool) {
	r.Hold(func(tx *journal.Tx) {
		topics := tx.State.Topics
		slot, known := topics.WithID(id)
		if !known {
			return
		}
		t, ok = &limitedTopic{id: id, name: topics.Name(slot), rules: topics.At(slot).Rules}, true
		for i, q := range topics.QueuesOf(slot) {
			x := topics.Queue(q)
			t.queues = append(t.queues, topicQueue{
				QueueName: state.QueueName{Topic: id, Queue: uint16(i)}, begin: x.Begin, next: x.Next, cut: x.Begin,
			})
		}
	})
	return t, ok
}

// forget drops what is remembered of topics that have no limits any more.
func (l *topicLimits) forget(ids []uint32) {
	if l.oldest == nil {
		l.oldest, l.sizes, l.losses = map[state.QueueName]visibleMessage{}, map[state.QueueName]*queueSize{}, map[uint32]topicLoss{}
	}
	if len(l.oldest)+len(l.sizes)+len(l.losses) == 0 {
		return
	}
	limited := make(map[uint32]bool, len(ids))
	for _, id := range ids {
		limited[id] = true
	}
	for q := range l.oldest {
		if !limited[q.Topic] {
			delete(l.oldest, q)
		}
	}
	for q := range l.sizes {
		if !limited[q.Topic] {
			delete(l.sizes, q)
		}
	}
	for id := range l.losses {
		if !limited[id] {
			delete(l.losses, id)
		}
	}
}

// eachWaiting gives the messages below begin that wait for a group, in order, some for each hold of the lock, until do
// returns false. It lists at most measureSlice at a time.
func (r *Retention) eachWaiting(q state.QueueName, begin uint64, do func(list []liveMessage) bool) {
	for from := uint64(0); from < begin; {
		var list []liveMessage
		next := begin
		r.Hold(func(tx *journal.Tx) {
			slot, ok := tx.State.Topics.QueueSlot(q.Topic, q.Queue)
			if !ok {
				return
			}
			var offsets []uint64
			for _, sub := range tx.State.Leases.SubsOf(q.Topic) {
				if x := tx.State.Leases.Position(sub, q.Queue); x.Waiting+x.Parked == 0 {
					continue
				}
				n := 0
				tx.State.Leases.UnsettledBetween(sub, q.Queue, from, next, func(offset uint64) bool {
					if n++; n > measureSlice {
						next = offset
						return false
					}
					if !tx.State.Leases.Outlasts(sub, q.Queue, offset) {
						offsets = append(offsets, offset)
					}
					return true
				})
			}
			slices.Sort(offsets)
			for _, offset := range slices.Compact(offsets) {
				if offset >= next {
					break
				}
				m := liveMessage{MessageName: state.MessageName{Topic: q.Topic, Queue: q.Queue, Offset: offset}}
				m.entry, m.copied = tx.State.Topics.CopyAt(slot, offset)
				list = append(list, m)
			}
		})
		if from = next; len(list) > 0 && !do(list) {
			return
		}
	}
}

// firstWaiting is the first message below begin that waits for a group.
func (r *Retention) firstWaiting(q state.QueueName, begin uint64) (offset uint64, ok bool) {
	r.eachWaiting(q, begin, func(list []liveMessage) bool {
		offset, ok = list[0].Offset, true
		return false
	})
	return offset, ok
}
