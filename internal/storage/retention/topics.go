package retention

import (
	"fmt"
	"slices"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/journal"
	"github.com/leasemq/leasemq/internal/system/background"
	"github.com/leasemq/leasemq/protocol"
)

// This file enforces the limits of topics (protocol.TopicRules). For each queue of a topic with limits, a pass finds
// the messages that exceed the age limit (topicage.go) or the size limit (topicsize.go). It removes them with
// TOPIC_RULES records (topictrim.go), whether or not the groups have finished them.
//
//   - Leased messages are first copied forward, and stay with their consumers. So do dead letters, whose lifetime is a
//     rule of their group.
//   - Ready, blocked and retrying messages that were copied out of old segments lie below the begin of their queue.
//     They are older than the rest of the queue, so they are removed first.
//   - The space of removed messages is freed only when their segments are deleted or compacted.

// limitedTopic is a copy of the state of a topic with limits, taken when its pass began.
type limitedTopic struct {
	id     uint32
	name   string
	rules  protocol.TopicRules
	queues []topicQueue
}

// topicQueue is a queue with the offsets [begin, next), and the part of it to remove. If cut is above begin, all
// messages below cut are removed. Otherwise the copies below copiesCut are.
type topicQueue struct {
	state.QueueName
	begin, next, cut uint64
	copiesCut        uint64
}

// trimOf returns the range of offsets to remove from q. ok is false if it is empty.
func (r *Retention) trimOf(q *topicQueue) (x codec.QueueTrim, ok bool) {
	end := q.copiesCut
	if q.cut > q.begin { // this includes all copies, which are older
		end = q.cut
	}
	if end == 0 {
		return x, false
	}
	from, found := r.firstBelowBegin(q.QueueName, q.begin)
	if !found {
		from = q.begin
	}
	return codec.QueueTrim{Queue: q.Queue, From: from, Begin: end}, end > from
}

// topicLimits is the state that LimitTopics keeps between passes.
type topicLimits struct {
	oldest       map[state.QueueName]visibleMessage // each queue's first message, if it had not expired
	sizes        map[state.QueueName]*queueSize
	losses       map[uint32]topicLoss // by topic id
	nextCopiesMs int64                // lease clock at which copies next count toward sizes
	trimmed      bool                 // messages were removed since the last call of noteRemoval
	nextVacateMs int64                // earliest lease clock for the next call of noteRemoval
}

// LimitTopics removes the messages that exceed the limits of their topics. A failure in one topic does not stop the
// others, and the first error is returned.
func (r *Retention) LimitTopics(run background.Run) (failed error) {
	var ids []uint32
	r.Hold(func(tx *journal.Tx) { ids = tx.State.Topics.Limited() })
	if r.topics.keepOnly(ids); len(ids) == 0 {
		return nil
	}
	slices.Sort(ids)
	nowMs := r.Journal.Lease.Now()
	countCopies := nowMs >= r.topics.nextCopiesMs
	if countCopies {
		r.topics.nextCopiesMs = nowMs + ReviewEveryMs
	}
	for _, id := range ids {
		if !run.Current() || r.Context.Err() != nil {
			return failed
		}
		if err := r.limitTopic(run, id, countCopies); err != nil && failed == nil {
			failed = fmt.Errorf("limits of topic %d: %w", id, err)
		}
	}
	if r.topics.trimmed && nowMs >= r.topics.nextVacateMs {
		r.topics.trimmed, r.topics.nextVacateMs = false, nowMs+ReviewEveryMs
		r.noteRemoval()
	}
	return failed
}

// limitTopic removes the messages that exceed the limits of one topic. If countCopies is set, the copies below the
// begins of its queues count toward its size.
func (r *Retention) limitTopic(run background.Run, id uint32, countCopies bool) error {
	t, ok := r.limitedTopic(id)
	if !ok {
		return nil
	}
	if err := r.cutByAge(t); err != nil {
		return err
	}
	if err := r.cutBySize(t, countCopies); err != nil {
		return err
	}
	var trims []codec.QueueTrim
	for i := range t.queues {
		if x, ok := r.trimOf(&t.queues[i]); ok {
			trims = append(trims, x)
		}
	}
	if len(trims) > 0 {
		r.trimTopic(run, t, trims)
	}
	return nil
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

// keepOnly discards the state of all topics except those in ids.
func (l *topicLimits) keepOnly(ids []uint32) {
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

// eachBelowBegin calls do with batches of the queue's unfinished messages below begin, in order, until do returns
// false. It omits messages that a topic's limits never remove, such as leased ones (see lease.Table.Outlasts). Each
// batch takes one hold of the journal lock, and has at most measureBatch messages per group.
func (r *Retention) eachBelowBegin(q state.QueueName, begin uint64, do func(list []liveMessage) bool) {
	for from := uint64(0); from < begin; {
		var list []liveMessage
		next := begin
		r.Hold(func(tx *journal.Tx) {
			slot, ok := tx.State.Topics.QueueSlot(q.Topic, q.Queue)
			if !ok {
				return
			}
			var offsets []uint64
			for _, sub := range tx.State.Leases.Subs.OfTopic(q.Topic) {
				if x := tx.State.Leases.Position(sub, q.Queue); x.Waiting+x.Parked == 0 {
					continue
				}
				n := 0
				tx.State.Leases.UnsettledBetween(sub, q.Queue, from, next, func(offset uint64) bool {
					if n++; n > measureBatch {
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

// firstBelowBegin returns the offset of the first message that eachBelowBegin would list.
func (r *Retention) firstBelowBegin(q state.QueueName, begin uint64) (offset uint64, ok bool) {
	r.eachBelowBegin(q, begin, func(list []liveMessage) bool {
		offset, ok = list[0].Offset, true
		return false
	})
	return offset, ok
}
