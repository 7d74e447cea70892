package consumequeue

import (
	"errors"
	"fmt"
)

// HoleError reports that the entry of an offset is missing from its file. Repair can restore it.
type HoleError struct {
	Topic  uint32
	Queue  uint16
	Offset uint64
}

func (e *HoleError) Error() string {
	return fmt.Sprintf("consumequeue: topic %d queue %d has lost the entry of offset %d", e.Topic, e.Queue, e.Offset)
}

// Search returns the first offset in [Begin, End) whose log position, according to Options.Place, is at least position.
// Those positions must increase with the offsets. It returns End if there is no such offset, 0 if the queue does not
// exist, and a *HoleError if it reads a lost entry. It may block, and must not be called under the journal lock.
//
// Search uses the Begin and End of one moment during the call. It ignores later appends, and Begin may have passed the
// result by the time it returns.
func (x *Index) Search(topic uint32, queue uint16, position uint64) (offset uint64, err error) {
	for {
		offset, err := x.search(queueKey{topic, queue}, position)
		// If Begin overtook the search, repeat it on the smaller range.
		if _, removed := errors.AsType[*RemovedError](err); !removed {
			return offset, err
		}
	}
}

func (x *Index) search(key queueKey, position uint64) (uint64, error) {
	x.mu.Lock()
	q := x.queues[key]
	x.mu.Unlock()
	if q == nil {
		return 0, nil
	}
	lo := q.begin.Load()
	hi := q.end.Load() // loaded after begin, so that hi >= lo
	if lo == hi {
		return hi, nil
	}
	// Usually position is the start of the retained log, and no entry of the queue is below it.
	if below, err := x.isBelow(key, lo, position); err != nil || !below {
		return lo, err
	}
	// The entry at lo is below position. The entry at hi is not, or did not exist when the search began. Bisect at
	// block boundaries, so that the last steps need only one read.
	for blockStart(lo) != blockStart(hi-1) {
		middle := blockStart(lo + (hi-lo)/2)
		if middle <= lo {
			middle = blockStart(hi - 1)
		}
		below, err := x.isBelow(key, middle, position)
		if err != nil {
			return 0, err
		}
		if below {
			lo = middle
		} else {
			hi = middle
		}
	}
	var rest [BlockEntries]Entry
	n, err := x.Read(key.topic, key.queue, lo+1, rest[:hi-lo-1])
	if err != nil {
		return 0, err
	}
	for i := range rest[:n] {
		e, offset := &rest[i], lo+1+uint64(i)
		if !e.Written() {
			return 0, &HoleError{key.topic, key.queue, offset}
		}
		if x.opt.Place(*e) >= position {
			return offset, nil
		}
	}
	return hi, nil
}

// isBelow reports whether the log position (Options.Place) of the entry at offset is below position.
func (x *Index) isBelow(key queueKey, offset, position uint64) (bool, error) {
	var e [1]Entry
	n, err := x.Read(key.topic, key.queue, offset, e[:])
	if err != nil || n == 0 { // n is 0 if the queue was dropped during the search
		return false, err
	}
	if !e[0].Written() {
		return false, &HoleError{key.topic, key.queue, offset}
	}
	return x.opt.Place(e[0]) < position, nil
}
