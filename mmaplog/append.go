package mmaplog

import (
	"encoding/binary"
	"fmt"
	"time"

	"github.com/leasemq/leasemq/codec"
)

// This file contains the appender's side of the log: the code that runs under the journal lock. It never blocks, makes
// a system call, wakes a goroutine or touches a mapped file. It panics if a precondition is violated, because that is a
// bug in the caller, and the next recovery would reject the record.

// SetEpoch sets the epoch of the following records. The caller must append the EPOCH record next.
func (l *Log) SetEpoch(epoch uint32) {
	if epoch <= l.appender.epoch {
		panic(fmt.Sprintf("mmaplog: epoch %d after epoch %d", epoch, l.appender.epoch))
	}
	l.appender.epoch = epoch
}

// MaxRecord returns the size of the largest record that can be appended, including its header.
func (l *Log) MaxRecord() int { return min(l.geo.maxRecord(), l.RingBytes()) }

// Next returns the position that a record of the given size, including its header, gets if it is appended now. If the
// record does not fit, Next first ends the current segment with a SEGMENT_END record that has h's clocks. The caller
// should then append that record or a smaller one, or the rest of the segment was wasted for nothing.
func (l *Log) Next(h *codec.Header, bytes int) uint64 {
	if bytes < codec.HeaderBytes || bytes > l.geo.maxRecord() {
		panic(fmt.Sprintf("mmaplog: record of %d bytes, the limits are %d and %d", bytes, codec.HeaderBytes, l.geo.maxRecord()))
	}
	if !l.geo.fits(l.appender.head, bytes) {
		l.endSegment(h)
	}
	return l.appender.head
}

// endSegment appends a SEGMENT_END record with h's clocks, and moves the head to the next segment.
func (l *Log) endSegment(h *codec.Header) {
	end := codec.Header{Type: codec.TypeSegmentEnd, LeaseMs: h.LeaseMs, WallMs: h.WallMs}
	l.putRecord(&end, nil, nil, nil, 0)
	l.beginSegment(l.geo.segment(l.appender.head-1) + 1)
	l.publishAppended(l.appender.quiet)
}

// Append completes the record's header, copies the record into the ring, and returns its position. The caller must have
// checked RingFree, and sets h's Type, Flags and clocks. Append sets Position, Epoch, Synced, Length and CRC.
// payloadCRC must be codec.Checksum(0, payload).
func (l *Log) Append(h *codec.Header, assigned, payload []byte, payloadCRC uint32) uint64 {
	pos := l.appendRecord(h, assigned, payload, payloadCRC)
	l.publishAppended(false)
	return pos
}

// AppendMore is like Append, but the record stays invisible to other goroutines until the next Append or Publish. Use
// it for a batch of records under one hold of the lock. Publishing a position makes the CPU wait for the stores of the
// record, which costs more than the copy itself.
func (l *Log) AppendMore(h *codec.Header, assigned, payload []byte, payloadCRC uint32) uint64 {
	return l.appendRecord(h, assigned, payload, payloadCRC)
}

// AppendParts is like AppendMore for a payload that consists of two parts. payloadCRC covers both.
func (l *Log) AppendParts(h *codec.Header, assigned, payload, tail []byte, payloadCRC uint32) uint64 {
	pos := l.Next(h, codec.HeaderBytes+len(assigned)+len(payload)+len(tail))
	l.putRecord(h, assigned, payload, tail, payloadCRC)
	return pos
}

// Publish makes the records of AppendMore visible to other goroutines.
func (l *Log) Publish() {
	if l.appender.head != l.appended.Load() { // otherwise it would request a flush for quiet records
		l.publishAppended(false)
	}
}

// AppendQuiet is like Append, but requests no flush. Use it for a record that no answer waits for. The record is
// written, and is flushed with the next record that requests a flush, or by WantSync.
func (l *Log) AppendQuiet(h *codec.Header, assigned, payload []byte, payloadCRC uint32) uint64 {
	pos := l.appendRecord(h, assigned, payload, payloadCRC)
	l.publishAppended(true)
	return pos
}

const lazyFlushAfter = 20 * time.Millisecond

// AppendLazy is like AppendQuiet, but limits how long the record stays unflushed. Under SyncAlways, its flush begins at
// most 20 ms after it was written.
func (l *Log) AppendLazy(h *codec.Header, assigned, payload []byte, payloadCRC uint32) uint64 {
	pos := l.appendRecord(h, assigned, payload, payloadCRC)
	l.lazy.Store(l.appender.head)
	l.publishAppended(true)
	return pos
}

func (l *Log) appendRecord(h *codec.Header, assigned, payload []byte, payloadCRC uint32) uint64 {
	pos := l.Next(h, codec.HeaderBytes+len(assigned)+len(payload))
	l.putRecord(h, assigned, payload, nil, payloadCRC)
	return pos
}

// putRecord completes the record's header and copies the record to the head of the ring, which must have room for it.
func (l *Log) putRecord(h *codec.Header, assigned, payload, tail []byte, payloadCRC uint32) {
	s := &l.appender
	n := codec.HeaderBytes + len(assigned) + len(payload) + len(tail)
	padded := codec.Padded(n)
	end := s.ringHead + uint64(padded)
	switch {
	case s.closed:
		panic("mmaplog: append to a closed log")
	case h.LeaseMs < s.leaseMs:
		panic(fmt.Sprintf("mmaplog: lease clock %d ms after %d ms", h.LeaseMs, s.leaseMs))
	case end > l.ring.tail.Load()+uint64(l.ring.usable()):
		panic(fmt.Sprintf("mmaplog: record of %d bytes, the ring has %d free", n, l.RingFree()))
	}
	h.Length = uint32(n)
	h.Position = s.head
	h.Epoch = s.epoch
	h.Synced = l.synced.Load()
	h.CRC = 0
	h.Put(s.scratch[:])
	h.CRC = codec.Checksum(codec.Checksum(payloadCRC, assigned), s.scratch[:])
	binary.LittleEndian.PutUint32(s.scratch[4:], h.CRC)

	var padding [codec.Align]byte
	l.ring.reserve(end)
	l.ring.put(s.ringHead, s.scratch[:], assigned, payload, tail, padding[:padded-n])

	s.ringHead = end
	s.head += uint64(padded)
	s.leaseMs, s.wallMs = h.LeaseMs, h.WallMs
	s.last, s.lastCRC = h.Position, h.CRC
}

// Last returns the position and checksum of the newest record, which may be a SEGMENT_END record, or zeros if the log
// is empty. A From consists of these values and Appended. Only the appender may call Last; it is valid from Open on.
func (l *Log) Last() (position uint64, crc uint32) { return l.appender.last, l.appender.lastCRC }

// publishAppended makes the appended records visible to other goroutines. It stores quietFrom before appended, and
// flushWanted loads them in the opposite order, so a record that requests a flush is never mistaken for a quiet one.
func (l *Log) publishAppended(quiet bool) {
	s := &l.appender
	if quiet = quiet || l.o.Replicated; quiet != s.quiet {
		s.quiet = quiet
		if quiet {
			l.quietFrom.Store(l.appended.Load())
		} else {
			l.quietFrom.Store(noQuiet)
		}
	}
	l.appended.Store(s.head)
}

// beginSegment moves the head to the start of a segment, and stores the segment's entry in ringDeltas. The entry is
// thus set before any position in that segment is published.
func (l *Log) beginSegment(segment uint64) {
	// The slot that is reused must belong to a segment that has been written completely.
	if oldest := l.geo.segment(l.written.Load()); segment >= oldest+uint64(len(l.ringDeltas))-1 {
		panic(fmt.Sprintf("mmaplog: segments %d to %d are in the ring at once", oldest, segment))
	}
	s := &l.appender
	s.head = l.geo.first(segment)
	l.ringDeltas[l.deltaSlot(segment)].Store(s.head - s.ringHead)
}

func (l *Log) deltaSlot(segment uint64) uint64 { return segment & uint64(len(l.ringDeltas)-1) }

// ringPosition translates a log position to a ring position. It returns false if pos is known to have left the ring.
func (l *Log) ringPosition(pos uint64) (uint64, bool) {
	if pos < l.endAtOpen {
		return 0, false
	}
	segment := l.geo.segment(pos)
	delta := l.ringDeltas[l.deltaSlot(segment)].Load()
	// The entry is valid unless the slot may have been reused. The appender reuses it for a later segment only after it
	// has published a position in the segment just before that one.
	if l.geo.segment(l.appended.Load())+1 >= segment+uint64(len(l.ringDeltas)) {
		return 0, false
	}
	return pos - delta, true
}

// RingBytes returns how many bytes of records fit into the empty ring.
func (l *Log) RingBytes() int { return l.ring.usable() - int(l.slack) }

// RingFree returns how many bytes of records, including padding, can be appended now. The space for SEGMENT_END records
// is already subtracted. Any goroutine may call it. For the appender, the result shrinks only through its own appends.
func (l *Log) RingFree() int {
	for tail := l.ring.tail.Load(); ; { // load the tail first, so that it is not beyond the head
		if head, ok := l.ringPosition(l.appended.Load()); ok { // retry if the slot was reused meanwhile
			return max(0, l.RingBytes()-int(head-tail))
		}
	}
}

// DiskFree returns how many bytes can be appended before the allocated segments are full. A record that does not fit
// into a segment leaves the rest of that segment unused, so callers that need a guarantee must allow for the largest
// record. Any goroutine may call it.
func (l *Log) DiskFree() int64 {
	head, segments := l.appended.Load(), l.prepared.Load()
	segment := l.geo.segment(head)
	if segment >= segments {
		return 0
	}
	size := int64(l.geo.segmentBytes)
	free := max(0, size-endBytes-l.geo.offset(head))
	return free + int64(segments-1-segment)*(size-segmentHeaderBytes-endBytes)
}

// AllocatedEnd returns the position at which the allocated segments end. Any goroutine may call it.
func (l *Log) AllocatedEnd() uint64 { return l.geo.base(l.prepared.Load()) }

// DiskFull reports whether the allocation of the next segment has failed. The log retries it in the background.
func (l *Log) DiskFull() bool { return l.full.Load() }

// Kick wakes the log's goroutines to process the appended records. Call it after releasing the journal lock. If they
// are already awake, it costs only a few atomic loads.
func (l *Log) Kick() {
	l.wakeWriter()
	l.prepareForAppends()
}

// KickBeforeSync is like Kick, for a caller that will soon request a flush of the appended records. If they are few, it
// leaves them to that request, so that they need only one write. Call Kick before waiting for room in the ring.
func (l *Log) KickBeforeSync() {
	if written := l.written.Load(); l.appended.Load()-written >= smallBatchBytes/2 {
		l.wakeWriter()
	}
	l.prepareForAppends()
}

func (l *Log) prepareForAppends() {
	if l.ring.wantsFill(l.ring.reserved.Load(), l.ring.ahead) {
		l.fillRing.raise()
	}
	if l.appended.Load() >= l.prepareAt.Load() {
		l.prepare.raise()
	}
}

// WantSync requests a flush up to pos, because an answer waits for it. Only quiet records under SyncAlways need this.
func (l *Log) WantSync(pos uint64) {
	if l.o.Policy != SyncAlways {
		return
	}
	l.demandSync(pos)
	l.wakeWriter()
}

func (l *Log) wakeWriter() {
	if l.asleep.Load() && l.asleep.CompareAndSwap(true, false) {
		l.wake.raise()
	}
}
