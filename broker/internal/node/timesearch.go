package node

import (
	"errors"
	"slices"
	"sort"

	"github.com/leasemq/leasemq/consumequeue"
	"github.com/leasemq/leasemq/delay"
	"github.com/leasemq/leasemq/internal/state"
	"github.com/leasemq/leasemq/internal/storage/stored"
	"github.com/leasemq/leasemq/lease"
	"github.com/leasemq/leasemq/mmaplog"
)

// Messages without a delay are ordered by time within a queue. A delayed message counts by its due time, but can follow
// newer messages if it was delivered late. Its time therefore says nothing about the messages before it.

// SearchTime returns, for each queue of a topic, the offset of the first message that became visible at ms or later. It
// reads the log and must be called without the lock. The result is invalid if Ctx has ended. The request must be refused
// with the error if the result depends on a message that cannot be read now.
func (rd *Reader) SearchTime(topic uint32, spans []QueueSpan, ms int64) ([]uint64, error) {
	starts := make([]uint64, len(spans))
	for q, span := range spans {
		var err error
		if starts[q], err = rd.searchQueue(topic, uint16(q), span, ms); err != nil {
			return nil, Unreadable(state.MessageName{Queue: uint16(q), Offset: starts[q]}, err)
		}
	}
	return starts, nil
}

// DeletedBefore takes a result of SearchTime, and returns 0 if the queues have every message since ms. Otherwise it
// returns the wall time from which they do. The times of deleted messages are unknown, so that is an upper bound. It
// takes the lock.
func (rd *Reader) DeletedBefore(topic uint32, spans []QueueSpan, starts []uint64, ms int64) (wallMs uint64) {
	if ms <= rd.DelayMs(1) { // such a time stands for the oldest stored message
		return 0
	}
	removedMs, untilMs := rd.removedUntilMs(topic), ms
	for q, span := range spans {
		if span.Begin == 0 || starts[q] > span.Begin || removedMs <= untilMs {
			continue
		}
		queueMs := removedMs
		if _, firstMs, ok := rd.lastUndelayed(topic, uint16(q), span.Begin, min(span.Begin+1, span.Next)); ok {
			queueMs = min(queueMs, firstMs)
		}
		untilMs = max(untilMs, queueMs)
	}
	if untilMs == ms {
		return 0
	}
	return uint64(rd.Delay.ShownMs(untilMs))
}

// removedUntilMs returns a time on the delay clock after which no message of a topic has been deleted. It takes the lock.
func (rd *Reader) removedUntilMs(topic uint32) (ms int64) {
	rd.Lock()
	logStart, nowMs := rd.State.Topics.LogStart(), rd.StampMs()
	if slot, ok := rd.State.Topics.WithID(topic); ok {
		ms = rd.State.Topics.At(slot).RemovedMs
	}
	rd.Unlock()
	if logStart == 0 {
		return ms
	}
	h, err := rd.Log.ReadHeader(rd.Log.SegmentEnd(logStart-1) + mmaplog.FirstPosition)
	if err != nil { // retention has just deleted that segment too
		return nowMs
	}
	return max(ms, h.WallMs)
}

// searchQueue narrows the range by segments, then by messages without a delay, and then reads each remaining delayed
// message. A message whose time is unknown is included rather than skipped. later is set if the message at first
// cannot be read now.
func (rd *Reader) searchQueue(topic uint32, q uint16, span QueueSpan, ms int64) (first uint64, later error) {
	// All messages before first are too old.
	first = span.Begin + uint64(sort.Search(int(span.Next-span.Begin), func(i int) bool {
		return !rd.segmentEndedBefore(topic, q, span.Begin+uint64(i), ms)
	}))
	end := span.Next
	for from := first; from < end; {
		behind := from + (end-from)/2 + 1
		switch at, sentMs, ok := rd.lastUndelayed(topic, q, from, behind); {
		case !ok:
			from = behind
		case sentMs < ms:
			first, from = at+1, behind
		default:
			end = at
		}
	}
	for at := first; at < end && rd.Ctx.Err() == nil; at++ {
		head, err := rd.Messages.Head(state.MessageName{Topic: topic, Queue: q, Offset: at}, consumequeue.Entry{}, state.VisibleBytes)
		switch {
		case err == nil && head.VisibleMs(rd.Delay.AheadMs()) >= ms:
			return first, later
		case err == nil:
			first, later = at+1, nil
		case at == first && errors.Is(err, stored.ErrLater):
			later = err
		}
	}
	return first, later
}

// segmentEndedBefore reports whether a message got its offset in a segment that is known to have ended before ms.
func (rd *Reader) segmentEndedBefore(topic uint32, q uint16, offset uint64, ms int64) bool {
	var one [1]consumequeue.Entry
	if n, err := rd.Index.Read(topic, q, offset, one[:]); err != nil || n == 0 || !one[0].Written() || rd.Ctx.Err() != nil {
		return false
	}
	h, err := rd.Log.ReadHeader(rd.Log.SegmentEnd(delay.PlaceOf(one[0], rd.Journal.SegmentBytes())) + mmaplog.FirstPosition)
	return err == nil && h.WallMs < ms
}

// lastUndelayed returns the offset and time of the last message in [first, end) that was sent without a delay.
func (rd *Reader) lastUndelayed(topic uint32, q uint16, first, end uint64) (offset uint64, ms int64, ok bool) {
	var some [consumequeue.BlockEntries]consumequeue.Entry
	for end > first && rd.Ctx.Err() == nil {
		from := max(first, (end-1)/consumequeue.BlockEntries*consumequeue.BlockEntries)
		n, err := rd.Index.Read(topic, q, from, some[:end-from])
		if err != nil {
			break
		}
		for i, entry := range slices.Backward(some[:n]) {
			if entry.Flags&delay.QueueEntryFlag != 0 {
				continue
			}
			offset = from + uint64(i)
			if ms, ok = rd.visibleSince(state.MessageName{Topic: topic, Queue: q, Offset: offset}); ok {
				return offset, ms, true
			}
		}
		end = from
	}
	return 0, 0, false
}

// SearchCopies extends a result of SearchTime to the unsettled messages of a subscription that precede the beginning of
// the queue. It reads each of them, because the entry of a copy does not say whether the message was delayed. It takes
// the lock.
func (rd *Reader) SearchCopies(sub *lease.Sub, q uint16, begin, start uint64, ms int64) uint64 {
	var first uint64 // all messages before first are too old
	for from := first; rd.Ctx.Err() == nil; {
		some := rd.someUnsettled(sub.ID, q, from, begin)
		if len(some) == 0 {
			break
		}
		for _, at := range some {
			from = at + 1
			switch visibleMs, known := rd.visibleSince(state.MessageName{Topic: sub.Topic, Queue: q, Offset: at}); {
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

// unsettledSlice is how many offsets one hold of the lock looks up.
const unsettledSlice = 1024

// someUnsettled returns up to unsettledSlice unsettled offsets of a subscription in [from, end). It takes the lock.
func (rd *Reader) someUnsettled(subID uint32, q uint16, from, end uint64) (offsets []uint64) {
	rd.Lock()
	defer rd.Unlock()
	if slot, ok := rd.State.Leases.Subs.SlotOf(subID); ok {
		rd.State.Leases.UnsettledBetween(slot, q, from, end, func(offset uint64) bool {
			offsets = append(offsets, offset)
			return len(offsets) < unsettledSlice
		})
	}
	return offsets
}

// visibleSince is ReadVisibleMs for a message whose index entry is not known.
func (rd *Reader) visibleSince(name state.MessageName) (ms int64, ok bool) {
	return rd.ReadVisibleMs(&WaitingMessage{MessageName: name})
}
