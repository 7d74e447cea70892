package consumequeue

import (
	"fmt"

	"github.com/leasemq/leasemq/mmaplog"
)

// RemovedError reports that an offset is below its queue's Begin, so its entry has been discarded.
type RemovedError struct {
	Topic uint32
	Queue uint16
	Begin uint64 // first retained offset
}

func (e *RemovedError) Error() string {
	return fmt.Sprintf("consumequeue: topic %d queue %d begins at offset %d; earlier entries were removed", e.Topic, e.Queue, e.Begin)
}

// Read copies the entries of a queue from offset onward into dst, and returns their number. The number is less than
// len(dst) at the end of the queue, and 0 if the queue does not exist. Read sees every appended entry. It may block and
// must not be called under the journal lock, so it suits PEEK and tools, but not deliveries.
//
// If offset is below Begin, the error is a *RemovedError. If Begin overtakes a running call, that error comes with the
// n entries read so far. An entry that is not Written was lost from its file, and has been reported to Options.OnHole.
func (x *Index) Read(topic uint32, queue uint16, offset uint64, dst []Entry) (n int, err error) {
	for n < len(dst) {
		m, err := x.readPart(queueKey{topic, queue}, offset+uint64(n), dst[n:])
		if m == 0 || err != nil {
			return n, err
		}
		n += m
	}
	return n, nil
}

// readPart is like Read, but returns entries of one block only, either from memory or from the file.
func (x *Index) readPart(key queueKey, offset uint64, dst []Entry) (int, error) {
	x.mu.Lock()
	q := x.queues[key]
	if q == nil {
		x.mu.Unlock()
		return 0, nil
	}
	if begin := q.begin.Load(); offset < begin {
		x.mu.Unlock()
		return 0, &RemovedError{q.topic, q.queue, begin}
	}
	first := blockStart(offset)
	// Append stores an entry in its block before it advances end, so all entries below limit are complete.
	limit := min(first+BlockEntries, q.end.Load())
	if offset >= limit {
		x.mu.Unlock()
		return 0, nil
	}
	b := x.table.get(q, first)
	if b != nil && offset >= b.From {
		n := copy(dst, b.Entries[offset-first:limit-first])
		x.mu.Unlock()
		x.reportHoles(q, offset, dst[:n])
		return n, nil
	}
	if b != nil {
		limit = min(limit, b.From)
	}
	x.mu.Unlock()
	// Entries that are not in memory are in the file.
	n := min(uint64(len(dst)), limit-offset)
	if err := mmaplog.AwaitDescriptor(func() error { return x.files.read(q, offset, dst[:n]) }); err != nil {
		return 0, err
	}
	// The sweeper may have deleted the file before the read. In that case, Begin has already been raised.
	if begin := q.begin.Load(); offset < begin {
		return 0, &RemovedError{q.topic, q.queue, begin}
	}
	x.reportHoles(q, offset, dst[:n])
	return int(n), nil
}
