package mmaplog

// writeChunk is the maximum size of one write, and thus the step in which written advances and the ring is freed.
// Writes of 128 KiB to 512 KiB were measured to be no faster.
const writeChunk = 1 << 20

// smallBatchBytes is the most that the writer flushes itself, and the size from which it does not linger. Writing so
// much takes less time than a flush, so overlapping the two would gain nothing.
const smallBatchBytes = 256 << 10

// writer is the state of the writer goroutine, which copies records from the ring to the segments. It runs concurrently
// with the flusher, and writes the next batch during a flush. It may wait for the disk, for a new segment, or for the
// unsynced bytes to fall below their limit. The ring then fills up, which the broker sees in RingFree.
type writer struct {
	l       *Log
	pos     uint64 // equals Log.written
	ringPos uint64 // equals the ring's tail
	index   uint64 // the number of feeder's segment
	feeder  feeder // nil if findFeeder must look it up
}

func (l *Log) runWriter() {
	w := writer{l: l, pos: l.written.Load()}
	for {
		if l.interlude.Load() != nil && !w.runInterlude() {
			return
		}
		target := l.appended.Load()
		if w.pos == target {
			if !w.sleep() {
				return
			}
			continue
		}
		if l.linger.wait(target - w.pos) {
			target = l.appended.Load()
		}
		if !w.step(target) {
			return
		}
		l.afterWrite()
	}
}

// afterWrite starts or schedules a flush of the written bytes. Unless the policy is SyncAlways, those bytes are now
// committed, so it also calls OnCommit.
func (l *Log) afterWrite() {
	if l.o.Policy == SyncAlways {
		l.flushOrDelegate()
		return
	}
	l.o.OnCommit()
	unsynced := int64(l.written.Load() - l.synced.Load())
	switch {
	case l.requested.Load() > l.synced.Load(), unsynced > l.unsynced.limit.Load()/4:
		l.syncNow.raise()
	case l.o.Policy == SyncInterval:
		l.syncSoon.raise()
	}
}

// flushOrDelegate starts a flush under SyncAlways, if one is due. The writer performs a small flush itself. That saves
// waking the flusher, and the records that arrive meanwhile need only one write.
func (l *Log) flushOrDelegate() {
	if l.lazy.Load() > l.synced.Load() && l.lazyArmed.CompareAndSwap(false, true) {
		l.lazyTimer.Reset(lazyFlushAfter)
	}
	switch {
	case !l.owesFlush():
	case l.appended.Load()-l.synced.Load() <= smallBatchBytes && l.tryFlushing():
		l.flushOwed()
	default:
		l.syncNow.raise()
	}
}

func (l *Log) tryFlushing() bool {
	select {
	case l.flushing <- struct{}{}:
		return true
	default:
		return false
	}
}

// step writes the next chunk below target. It returns false if the log has ended.
func (w *writer) step(target uint64) bool {
	l := w.l
	n := min(w.chunk(target), uint64(l.unsynced.limit.Load()))
	if segment := l.geo.segment(w.pos); l.geo.segment(target) > segment && !l.mayEnd(segment) {
		if endRecord := l.endRecordPosition(segment); w.pos < endRecord {
			n = min(n, endRecord-w.pos)
		} else if !w.awaitNextSegment(segment) {
			return false
		}
	}
	if !w.awaitUnsyncedLimit(n) || !w.awaitPreviousSegment() || !w.findFeeder() {
		return false
	}
	off := l.geo.offset(w.pos)
	for at, left := w.ringPos, n; left > 0; {
		piece := l.ring.piece(at, left)
		if err := l.awaitRoom(func() error { return w.feeder.write(piece, off) }); err != nil {
			l.fail(err)
			return false
		}
		at, left, off = at+uint64(len(piece)), left-uint64(len(piece)), off+int64(len(piece))
	}
	w.pos, w.ringPos = w.pos+n, w.ringPos+n
	l.stats.writes.Add(1)
	l.stats.writtenBytes.Add(int64(n))
	ended := l.geo.segment(target) > w.index && l.segmentEnd(w.index) == w.ringPos
	if ended {
		w.pos = l.geo.first(w.index + 1)
		w.feeder = nil
	}
	if !l.publishWritten(w.pos, w.ringPos) {
		return false
	}
	if ended && l.o.Policy != SyncAlways {
		l.syncNow.raise() // every policy flushes a complete segment; written must be published first
	}
	return true
}

// chunk returns the size of the next write. It ends at target or at the end of the segment's records, and is at most
// writeChunk.
func (w *writer) chunk(target uint64) uint64 {
	segment := w.l.geo.segment(w.pos)
	n := target - w.pos
	if w.l.geo.segment(target) != segment {
		n = w.l.segmentEnd(segment) - w.ringPos
	}
	return min(n, writeChunk)
}

// segmentEnd returns the ring position at which the records of a segment end. The segment must have been ended.
func (l *Log) segmentEnd(segment uint64) uint64 {
	next := segment + 1
	return l.geo.first(next) - l.ringDeltas[l.deltaSlot(next)].Load()
}

// endRecordPosition returns the position of the SEGMENT_END record of a segment. That record must be in the ring.
func (l *Log) endRecordPosition(segment uint64) uint64 {
	return l.segmentEnd(segment) - endBytes + l.ringDeltas[l.deltaSlot(segment)].Load()
}

// mayEnd reports whether the SEGMENT_END record of a segment may be written. The next segment must be durable first, so
// that recovery can conclude from a complete last segment that a file was lost. A single broker draws no such
// conclusion, and does not wait on a full disk, where it may have to flush the record before it can free space.
func (l *Log) mayEnd(segment uint64) bool {
	return l.prepared.Load() > segment+1 || !l.o.Replicated && l.full.Load()
}

// awaitNextSegment flushes the written records, and waits until mayEnd is true. It returns false if the log has ended.
func (w *writer) awaitNextSegment(segment uint64) bool {
	l := w.l
	l.stats.segmentWaits.Add(1)
	l.demandSync(w.pos)
	return l.awaitProgress(func() bool { l.prepare.raise(); return l.mayEnd(segment) })
}

// writableEnd returns the position up to which a full disk lets the appended records be written. Nothing may be
// appended during the call.
func (l *Log) writableEnd() uint64 {
	next := l.prepared.Load()
	if l.o.Replicated && l.geo.segment(l.appended.Load()) >= next {
		return l.endRecordPosition(next - 1)
	}
	return l.geo.first(next)
}

// awaitUnsyncedLimit waits until n more bytes can be written without exceeding the limit on unsynced bytes. It returns
// false if the log has ended.
func (w *writer) awaitUnsyncedLimit(n uint64) bool {
	l := w.l
	over := func() bool {
		unsynced := w.pos - l.synced.Load()
		return unsynced > 0 && unsynced+n > uint64(l.unsynced.limit.Load()) // the limit may have fallen below n
	}
	if !over() {
		return true
	}
	l.stats.boundWaits.Add(1)
	return l.awaitProgress(func() bool { l.demandSync(w.pos); return !over() })
}

// awaitPreviousSegment waits, under SyncAlways and at the start of a segment, until the previous segment is durable. It
// returns false if the log has ended.
func (w *writer) awaitPreviousSegment() bool {
	l := w.l
	if w.feeder != nil || l.o.Policy != SyncAlways {
		return true
	}
	first := l.geo.first(l.geo.segment(w.pos))
	return l.awaitProgress(func() bool { l.demandSync(first); return l.synced.Load() >= first })
}

// demandSync requests a flush of everything below pos, including quiet records.
func (l *Log) demandSync(pos uint64) {
	storeMax(&l.requested, pos)
	// If the bytes are not written yet, the writer will see the request: it loads requested after it advances written.
	if l.o.Policy != SyncAlways || l.written.Load() >= pos {
		l.syncNow.raise()
	}
}

// findFeeder sets w.feeder for the segment at w.pos, and waits for that segment to be created if necessary. It returns
// false if the log has ended.
func (w *writer) findFeeder() bool {
	l := w.l
	if w.feeder != nil {
		return true
	}
	w.index = l.geo.segment(w.pos)
	found := func() bool {
		l.segMu.Lock()
		defer l.segMu.Unlock()
		w.feeder = l.feeders[w.index]
		return w.feeder != nil
	}
	if found() {
		return true
	}
	l.stats.segmentWaits.Add(1)
	return l.awaitProgress(func() bool { l.prepare.raise(); return found() })
}

// awaitProgress waits until cond is true. It checks again whenever Log.progress is raised. It returns false if the log
// has ended.
func (l *Log) awaitProgress(cond func() bool) bool {
	for !cond() {
		select {
		case <-l.progress:
		case <-l.done:
			return false
		}
	}
	return true
}

// sleep waits for a Kick, and returns false if the log has ended. No wake-up is lost: sleep sets asleep before it
// checks appended for the last time, and Kick checks asleep after appended has advanced.
func (w *writer) sleep() bool {
	l := w.l
	l.asleep.Store(true)
	if w.pos < l.appended.Load() && l.asleep.CompareAndSwap(true, false) {
		return true
	}
	select { // a concurrent Kick has cleared asleep and raised wake
	case <-l.wake:
		return true
	case <-l.done:
		return false
	}
}

// runRingFiller is the goroutine that populates the ring's memory ahead of its head, during the first lap.
func (l *Log) runRingFiller() {
	for l.ring.filled.Load() < l.ring.size {
		select {
		case <-l.fillRing:
			l.ring.fill(l.ring.reserved.Load(), l.ring.ahead)
		case <-l.done:
			return
		}
	}
}
