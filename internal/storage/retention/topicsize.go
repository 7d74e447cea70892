package retention

import (
	"container/heap"
	"errors"
	"slices"

	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/internal/state"
)

// queueSize is the running total of the record sizes in a queue. It keeps a sum for each index block, so that each
// entry is read only once, except in the block that contains the queue's begin.
type queueSize struct {
	begin, next uint64   // the offsets that have been counted
	blocks      []uint64 // bytes per index block, starting with the block of begin
	bytes       uint64   // sum of blocks
}

// cutBySize marks the oldest messages of a topic, across all its queues, until the rest fit in its size limit. If
// countCopies is set, the copies below the begins of the queues count too.
func (r *Retention) cutBySize(t *limitedTopic, countCopies bool) error {
	limit := t.rules.MaxBytes
	if limit == 0 || r.log.Appended()-r.log.First() <= limit {
		return nil
	}
	var total, messages uint64
	for i := range t.queues {
		q := &t.queues[i]
		size := r.topics.sizes[q.QueueName]
		if size == nil {
			size = &queueSize{}
			r.topics.sizes[q.QueueName] = size
		}
		if err := r.updateSize(q, size); err != nil {
			return err
		}
		total += size.bytes
		messages += size.next - size.begin
	}
	if countCopies {
		for i := range t.queues {
			total += r.cutCopies(&t.queues[i], total, limit, messages > 0)
		}
	}
	if total <= limit {
		return nil
	}
	return r.cutOldest(t, total-limit, messages)
}

// updateSize brings size up to date with the offsets [q.cut, q.next), which exclude the expired messages.
func (r *Retention) updateSize(q *topicQueue, size *queueSize) error {
	begin := q.cut
	const per = consumequeue.BlockEntries
	switch {
	case begin >= size.next || begin < size.begin:
		*size = queueSize{begin: begin, next: begin}
	case begin > size.begin:
		passed := begin/per - size.begin/per
		for _, bytes := range size.blocks[:passed+1] {
			size.bytes -= bytes
		}
		size.begin, size.blocks = begin, size.blocks[passed:]
		bytes, n, err := r.bytesOf(q.QueueName, begin, min(size.next, (begin/per+1)*per))
		if err != nil || n == 0 {
			*size = queueSize{}
			return err
		}
		size.blocks[0] = bytes
		size.bytes += bytes
	}
	for size.next < q.next && r.Context.Err() == nil {
		bytes, n, err := r.bytesOf(q.QueueName, size.next, min(q.next, (size.next/per+1)*per))
		if err != nil || n == 0 {
			return err
		}
		if size.next == size.begin || size.next%per == 0 {
			size.blocks = append(size.blocks, 0)
		}
		size.blocks[len(size.blocks)-1] += bytes
		size.bytes += bytes
		size.next += n
	}
	return nil
}

// bytesOf returns the total record size and the number of the messages in [from, end), a range of at most one index
// block. n is 0 if the topic was purged or deleted.
func (r *Retention) bytesOf(q state.QueueName, from, end uint64) (bytes, n uint64, err error) {
	var entries [consumequeue.BlockEntries]consumequeue.Entry
	read, err := r.readWithoutHoles(q, from, entries[:end-from])
	if _, gone := errors.AsType[*consumequeue.RemovedError](err); gone {
		return 0, 0, nil
	}
	for i := range entries[:read] {
		bytes += uint64(logBytes(entries[i]))
	}
	return bytes, uint64(read), err
}

// readWithoutHoles is Index.Read, but fails if an entry is being repaired. Such an entry has neither a size nor a
// position, so its message would count as the oldest one.
func (r *Retention) readWithoutHoles(q state.QueueName, from uint64, entries []consumequeue.Entry) (int, error) {
	n, err := r.Index.Read(q.Topic, q.Queue, from, entries)
	if hole := slices.Index(entries[:n], consumequeue.Entry{}); hole >= 0 && err == nil {
		err = &consumequeue.HoleError{Topic: q.Topic, Queue: q.Queue, Offset: from + uint64(hole)}
	}
	return n, err
}

// cutCopies marks the oldest copies below the begin of q until the topic fits in limit, and returns the size of the
// remaining copies. total is the topic's size without q's copies. Unless hasOthers is set, the last copy stays, because
// a topic always keeps its last message.
func (r *Retention) cutCopies(q *topicQueue, total, limit uint64, hasOthers bool) (bytes uint64) {
	if q.cut > q.begin {
		return 0 // all copies are removed anyway
	}
	var list []liveMessage
	r.eachBelowBegin(q.QueueName, q.begin, func(batch []liveMessage) bool {
		for _, m := range batch {
			if m.Offset >= q.copiesCut {
				list = append(list, m)
				bytes += uint64(logBytes(m.entry))
			}
		}
		return true
	})
	for i, m := range list {
		if total+bytes <= limit || i == len(list)-1 && !hasOthers {
			break
		}
		q.copiesCut = m.Offset + 1
		bytes -= uint64(logBytes(m.entry))
	}
	return bytes
}

// cutOldest marks the oldest messages of a topic until they add up to excess bytes. messages is the topic's number of
// messages, and the last one always stays.
func (r *Retention) cutOldest(t *limitedTopic, excess, messages uint64) error {
	var heads heads
	for i := range t.queues {
		q := &t.queues[i]
		h := &head{queue: q, offset: q.cut}
		if ok, err := h.load(r); err != nil {
			return err
		} else if ok {
			heads = append(heads, h)
		}
	}
	heap.Init(&heads)
	for removed := uint64(0); removed < excess && messages > 1 && len(heads) > 0 && r.Context.Err() == nil; messages-- {
		h := heads[0]
		removed += uint64(logBytes(h.entries[0]))
		h.offset++
		h.queue.cut = h.offset
		if h.entries = h.entries[1:]; len(h.entries) == 0 {
			if ok, err := h.load(r); err != nil {
				return err
			} else if !ok {
				heap.Pop(&heads)
				continue
			}
		}
		h.place = delay.PlaceOf(h.entries[0], r.Journal.SegmentBytes())
		heap.Fix(&heads, 0)
	}
	return nil
}

// head is the oldest message of a queue that is not marked for removal.
type head struct {
	queue   *topicQueue
	offset  uint64
	place   uint64
	entries []consumequeue.Entry // the index entries from offset onward
}

// load reads the index entries from h.offset to the end of their block. It returns false if there are none.
func (h *head) load(r *Retention) (bool, error) {
	if h.offset >= h.queue.next {
		return false, nil
	}
	entries := make([]consumequeue.Entry, min(consumequeue.BlockEntries-h.offset%consumequeue.BlockEntries, h.queue.next-h.offset))
	n, err := r.readWithoutHoles(h.queue.QueueName, h.offset, entries)
	if _, gone := errors.AsType[*consumequeue.RemovedError](err); gone || n == 0 {
		return false, nil
	}
	if h.entries = entries[:n]; err == nil {
		h.place = delay.PlaceOf(entries[0], r.Journal.SegmentBytes())
	}
	return true, err
}

// heads is a min-heap of the queues' oldest messages, ordered by log position.
type heads []*head

func (h heads) Len() int           { return len(h) }
func (h heads) Less(i, j int) bool { return h[i].place < h[j].place }
func (h heads) Swap(i, j int)      { h[i], h[j] = h[j], h[i] }
func (h *heads) Push(x any)        { *h = append(*h, x.(*head)) }
func (h *heads) Pop() any {
	last := (*h)[len(*h)-1]
	*h = (*h)[:len(*h)-1]
	return last
}
