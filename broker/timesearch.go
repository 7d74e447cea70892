package broker

import (
	"slices"
	"sort"

	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/state"
)

// From a time to an offset. Messages without a delay lie in the order of their times. A delayed one counts by when it
// was due, and lies behind later ones if it became visible late: that it is too early says nothing of those before it.

// searchTime gives for each queue of a topic the offset of the first message that was visible at a time or later. It reads
// the log. The result is void when the engine's context has ended.
func (e *Engine) searchTime(topic uint32, spans []queueSpan, ms int64) []uint64 {
	starts := make([]uint64, len(spans))
	for q, span := range spans {
		starts[q] = e.searchQueue(topic, uint16(q), span, ms)
	}
	return starts
}

// searchQueue narrows by segments, then by messages without a delay, and reads each of the delayed ones that are left. Of
// messages whose time is not known a group rather gets too many.
func (e *Engine) searchQueue(topic uint32, q uint16, span queueSpan, ms int64) uint64 {
	first := span.begin + uint64(sort.Search(int(span.next-span.begin), func(i int) bool { // what lies before it is too early
		return !e.segmentEndedBefore(topic, q, span.begin+uint64(i), ms)
	}))
	end := span.next
	for from := first; from < end; {
		behind := from + (end-from)/2 + 1
		switch at, sentMs, ok := e.lastUndelayed(topic, q, from, behind); {
		case !ok:
			from = behind
		case sentMs < ms:
			first, from = at+1, behind
		default:
			end = at
		}
	}
	for at := first; at < end && e.ctx.Err() == nil; at++ {
		switch visibleMs, known := e.visibleSince(state.MessageName{Topic: topic, Queue: q, Offset: at}); {
		case known && visibleMs >= ms:
			return first
		case known:
			first = at + 1
		}
	}
	return first
}

// segmentEndedBefore tells whether a message got its offset in a segment that is known to have ended before a time.
func (e *Engine) segmentEndedBefore(topic uint32, q uint16, offset uint64, ms int64) bool {
	var one [1]consumequeue.Entry
	if n, err := e.index.Read(topic, q, offset, one[:]); err != nil || n == 0 || !one[0].Written() || e.ctx.Err() != nil {
		return false
	}
	h, err := e.log.ReadHeader(e.log.SegmentEnd(delay.PlaceOf(one[0], e.journal.SegmentBytes())) + mmaplog.FirstPosition)
	return err == nil && h.WallMs < ms
}

// lastUndelayed finds the last message from first up to end that was sent without a delay, and its time.
func (e *Engine) lastUndelayed(topic uint32, q uint16, first, end uint64) (offset uint64, ms int64, ok bool) {
	var some [consumequeue.BlockEntries]consumequeue.Entry
	for end > first && e.ctx.Err() == nil {
		from := max(first, (end-1)/consumequeue.BlockEntries*consumequeue.BlockEntries)
		n, err := e.index.Read(topic, q, from, some[:end-from])
		if err != nil {
			break
		}
		for i, entry := range slices.Backward(some[:n]) {
			if entry.Flags&delay.QueueEntryFlag != 0 {
				continue
			}
			offset = from + uint64(i)
			if ms, ok = e.visibleSince(state.MessageName{Topic: topic, Queue: q, Offset: offset}); ok {
				return offset, ms, true
			}
		}
		end = from
	}
	return 0, 0, false
}

// searchCopies moves the start that searchQueue has found to what a subscription has not settled below the beginning of
// the queue, if some of that is late enough. Each is read: the entry of a copy does not tell whether it was delayed.
func (e *Engine) searchCopies(sub *lease.Sub, q uint16, begin, start uint64, ms int64) uint64 {
	var first uint64 // what lies before it is too early
	for from := first; e.ctx.Err() == nil; {
		some := e.someUnsettled(sub.ID, q, from, begin)
		if len(some) == 0 {
			break
		}
		for _, at := range some {
			from = at + 1
			switch visibleMs, known := e.visibleSince(state.MessageName{Topic: sub.Topic, Queue: q, Offset: at}); {
			case known && visibleMs >= ms:
				return first
			case known:
				first = from
			}
		}
	}
	if start > begin {
		return start
	}
	return first
}

// unsettledSlice is how many offsets one hold of the section looks up.
const unsettledSlice = 1024

// someUnsettled is the first offsets from from up to end that a subscription knows and has not settled.
func (e *Engine) someUnsettled(subID uint32, q uint16, from, end uint64) (offsets []uint64) {
	sec := e.enter()
	defer sec.leave()
	if slot, ok := sec.State.Leases.SlotOf(subID); ok {
		sec.State.Leases.UnsettledBetween(slot, q, from, end, func(offset uint64) bool {
			offsets = append(offsets, offset)
			return len(offsets) < unsettledSlice
		})
	}
	return offsets
}

// visibleSince reads since when a message is visible, by the delay clock. It is false for one that is gone or damaged.
func (e *Engine) visibleSince(name state.MessageName) (ms int64, ok bool) {
	m := waitingMessage{MessageName: name}
	if ms, ok = e.readVisibleMs(&m); ok {
		return ms, true
	}
	if m.entry, ok = e.copyOf(name.Topic, name.Queue, name.Offset); !ok {
		return 0, false
	}
	return e.readVisibleMs(&m)
}
