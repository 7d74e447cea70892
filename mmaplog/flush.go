package mmaplog

import (
	"log/slog"
	"slices"
	"time"
)

// syncWaiter waits for a position to be synced.
type syncWaiter struct {
	pos  uint64
	done chan error // has capacity 1
}

// flush makes everything below to durable, oldest segment first, and advances synced. It returns false if the log has
// ended. Under SyncAlways the caller holds the flushing token; under other policies only the flusher calls it.
//
// Calling sync_file_range beforehand was measured to be no faster.
func (l *Log) flush(to uint64) bool {
	for from := l.synced.Load(); from < to; from = l.synced.Load() {
		index := l.geo.segment(from)
		l.segMu.Lock()
		f := l.feeders[index]
		l.segMu.Unlock()

		upTo, end := to, l.geo.offset(to)
		sealed := l.geo.segment(to) > index
		if sealed {
			upTo, end = l.geo.first(index+1), int64(l.geo.segmentBytes)
		}
		began := time.Now()
		if err := f.sync(l.geo.offset(from), end); err != nil {
			l.fail(err)
			return false
		}
		took := time.Since(began)
		l.stats.flushed(took, int64(upTo-from))
		l.unsynced.sample(int64(upTo-from), took)
		if l.o.OnFlush != nil {
			l.o.OnFlush(took, int64(upTo-from))
		}
		if !l.publishSynced(upTo) {
			return false
		}
		if sealed {
			l.retire(index, f)
		}
	}
	return true
}

// retire closes the feeder of a segment that is complete and durable.
func (l *Log) retire(index uint64, f feeder) {
	l.segMu.Lock()
	delete(l.feeders, index)
	l.segMu.Unlock()
	if err := f.close(); err != nil {
		l.o.Logger.Warn("cannot close a complete segment",
			slog.Uint64("segment", l.geo.base(index)), slog.Any("error", err))
	}
}

// runFlusher is the flusher goroutine, which makes written bytes durable.
//
// Under SyncAlways, it flushes everything written as soon as that includes a record that requests a flush. Bytes that
// are written during a flush go into the next one. Under SyncInterval, it flushes one interval after the first unsynced
// write, or earlier if many bytes have accumulated or a flush is requested. Under SyncNever, it flushes only on
// request.
func (l *Log) runFlusher() {
	timer := time.NewTimer(time.Hour)
	timer.Stop()
	for {
		select {
		case <-l.syncSoon:
			timer.Reset(l.o.Interval)
			select {
			case <-timer.C:
			case <-l.syncNow:
			case <-l.done:
				return
			}
			timer.Stop()
		case <-l.syncNow:
		case <-l.done:
			return
		}
		if l.o.Policy != SyncAlways {
			to := l.written.Load()
			if !l.flush(to) {
				return
			}
			if to < l.written.Load() && l.o.Policy == SyncInterval {
				l.syncSoon.raise()
			}
			continue
		}
		for l.owesFlush() {
			if l.flushing <- struct{}{}; !l.flushOwed() {
				return
			}
		}
	}
}

// flushOwed flushes the written bytes under SyncAlways, if a flush is due, and releases the flushing token. It returns
// false if the log has ended.
func (l *Log) flushOwed() bool {
	defer func() { <-l.flushing }()
	if !l.owesFlush() { // the previous holder of flushing has done it
		return true
	}
	l.linger.beginFlush()
	if !l.flush(l.written.Load()) {
		return false
	}
	l.o.OnCommit()
	return true
}

// flushLazy requests a flush of the lazy records when lazyTimer fires.
func (l *Log) flushLazy() {
	l.lazyArmed.Store(false)
	l.WantSync(l.lazy.Load())
}

// owesFlush reports whether a flush is due under SyncAlways: some bytes are written but not synced, and a record or a
// caller has requested a flush beyond synced.
func (l *Log) owesFlush() bool {
	synced := l.synced.Load()
	return l.written.Load() != synced && l.flushWanted() > synced
}

// flushWanted returns the position up to which records or callers have requested a flush under SyncAlways.
func (l *Log) flushWanted() uint64 {
	appended := l.appended.Load() // before quietFrom: see publishAppended
	return max(min(appended, l.quietFrom.Load()), l.requested.Load())
}

// publishWritten advances written and frees the ring below ringTail. It returns false if the log has ended.
func (l *Log) publishWritten(pos, ringTail uint64) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.ended {
		return false
	}
	if l.written.Load() == l.synced.Load() {
		l.stats.dirtySince.Store(monotonic())
	}
	l.written.Store(pos)
	l.ring.tail.Store(ringTail)
	return true
}

// publishSynced advances synced and wakes the waiters that it satisfies. It returns false if the log has ended.
func (l *Log) publishSynced(pos uint64) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.ended {
		return false
	}
	l.synced.Store(pos)
	l.stats.dirtySince.Store(monotonic()) // any remaining unsynced bytes were written during this flush
	l.progress.raise()
	l.waiters = slices.DeleteFunc(l.waiters, func(w syncWaiter) bool {
		if w.pos <= pos {
			w.done <- nil
		}
		return w.pos <= pos
	})
	return true
}

// await returns a channel that receives nil when pos is synced, or an error if that cannot happen.
func (l *Log) await(pos uint64) <-chan error {
	w := syncWaiter{pos: pos, done: make(chan error, 1)}
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case l.synced.Load() >= pos:
		w.done <- nil
	case l.ended:
		w.done <- l.endError()
	default:
		l.waiters = append(l.waiters, w)
	}
	return w.done
}

func (l *Log) endError() error {
	if err := l.Err(); err != nil {
		return err
	}
	return ErrClosed
}

// fail ends the log after a storage error. Only the first error is kept and reported.
func (l *Log) fail(err error) {
	if l.end(err, err) {
		l.o.Logger.Error("the log failed: no further writes can be made durable", slog.Any("error", err),
			slog.Uint64("written", l.Written()), slog.Uint64("synced", l.Synced()))
		l.o.OnFail(err)
	}
}

// end stops all positions from advancing, and fails the waiters with answer. failure, if not nil, becomes the result of
// Err. end returns false if the log had already ended.
func (l *Log) end(answer, failure error) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.ended {
		return false
	}
	l.ended = true
	if failure != nil {
		l.failure.Store(&failure)
	}
	for _, w := range l.waiters {
		w.done <- answer
	}
	l.waiters = nil
	close(l.done)
	return true
}

// failWaitersAbove fails the waiters for positions above pos with err. The log keeps running.
func (l *Log) failWaitersAbove(pos uint64, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.waiters = slices.DeleteFunc(l.waiters, func(w syncWaiter) bool {
		if w.pos > pos {
			w.done <- err
		}
		return w.pos > pos
	})
}
