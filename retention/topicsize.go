package retention

import (
	"container/heap"
	"errors"

	"github.com/leasemq/leasemq/codec"
	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/state"
)

// queueSize adds up the records of a queue's messages by its index: each entry is read once, and those of one block
// again when the queue begins in it.
type queueSize struct {
	begin, next uint64   // what was added up
	blocks      []uint64 // bytes of each block of offsets, from that of begin on
	bytes       uint64   // of all
}

// cutBySize finds the messages that are beyond the size of their topic: the oldest go first, in whichever queue they
// are.
func (r *Retention) cutBySize(t *limitedTopic, copies bool) error {
	most := t.rules.MaxBytes
	if most == 0 || r.log.Appended()-r.log.First() <= most {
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
		if err := r.addUp(q, size); err != nil {
			return err
		}
		total += size.bytes
		messages += size.next - size.begin
	}
	if copies {
		for i := range t.queues {
			total += r.cutCopies(&t.queues[i], total, most, messages > 0)
		}
	}
	if total <= most {
		return nil
	}
	return r.cutOldest(t, total-most, messages)
}

// addUp brings the size of a queue up to date, as it is without what is too old.
func (r *Retention) addUp(q *topicQueue, size *queueSize) error {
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

// bytesOf adds up the records of n messages from an offset on. Without any the queue was emptied or deleted meanwhile.
func (r *Retention) bytesOf(q state.QueueName, from, end uint64) (bytes, n uint64, err error) {
	var some [consumequeue.BlockEntries]consumequeue.Entry
	read, err := r.Index.Read(q.Topic, q.Queue, from, some[:end-from])
	if _, gone := errors.AsType[*consumequeue.RemovedError](err); gone {
		return 0, 0, nil
	}
	for i := range some[:read] {
		bytes += uint64(codec.Padded(int(some[i].Size)))
	}
	return bytes, uint64(read), err
}

// cutCopies finds the copies below the beginning of a queue that are beyond the size, and tells how many bytes the
// others have. total is what the topic has without them. The last message of a topic stays.
func (r *Retention) cutCopies(q *topicQueue, total, most uint64, more bool) (bytes uint64) {
	if q.cut > q.begin {
		return 0 // all of them go
	}
	var list []liveMessage
	r.eachWaiting(q.QueueName, q.begin, func(some []liveMessage) bool {
		for _, m := range some {
			if m.Offset >= q.copies {
				list = append(list, m)
				bytes += uint64(codec.Padded(int(m.entry.Size)))
			}
		}
		return true
	})
	for i, m := range list {
		if total+bytes <= most || i == len(list)-1 && !more {
			break
		}
		q.copies = m.Offset + 1
		bytes -= uint64(codec.Padded(int(m.entry.Size)))
	}
	return bytes
}

// cutOldest finds the oldest messages of a topic that come to that many bytes, but for its last message.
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
		removed += uint64(codec.Padded(int(h.entries[0].Size)))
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

// head is the oldest message of a queue that is still to stay.
type head struct {
	queue   *topicQueue
	offset  uint64
	place   uint64
	entries []consumequeue.Entry // from offset on
}

// load reads the next entries. It is false when there are none.
func (h *head) load(r *Retention) (bool, error) {
	if h.offset >= h.queue.next {
		return false, nil
	}
	entries := make([]consumequeue.Entry, min(consumequeue.BlockEntries-h.offset%consumequeue.BlockEntries, h.queue.next-h.offset))
	n, err := r.Index.Read(h.queue.Topic, h.queue.Queue, h.offset, entries)
	if _, gone := errors.AsType[*consumequeue.RemovedError](err); gone || n == 0 {
		return false, nil
	}
	if h.entries = entries[:n]; err == nil {
		h.place = delay.PlaceOf(entries[0], r.Journal.SegmentBytes())
	}
	return true, err
}

// heads is a heap of queues, of which the first has the oldest message.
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
