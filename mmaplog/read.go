package mmaplog

import (
	"errors"
	"fmt"

	"github.com/leasemq/leasemq/internal/system/readfault"
)

// ErrRemoved is wrapped by the error of a read from a segment that was deleted.
var ErrRemoved = errors.New("mmaplog: no longer in the log")

func removed(pos, first uint64) error {
	return fmt.Errorf("%w: position %d; the log begins at %d", ErrRemoved, pos, first)
}

// TryRead fills dst with the log's bytes from pos on, using only the ring and the page cache. It returns false if it
// would have to wait for the disk; use ReadAt then. The range must lie within one segment and end at or below Appended.
// The error wraps ErrRemoved if the segment was deleted.
func (l *Log) TryRead(dst []byte, pos uint64) (bool, error) {
	return l.read(dst, pos, l.readCached)
}

// ReadAt is like TryRead, but waits for the disk if necessary.
func (l *Log) ReadAt(dst []byte, pos uint64) error {
	_, err := l.read(dst, pos, l.readFile)
	return err
}

// Buffered reports whether the bytes from pos on are in the ring, where reading them takes no system call. Any append
// may change that.
func (l *Log) Buffered(pos uint64) bool {
	at, ok := l.ringPosition(pos)
	return ok && l.ring.holds(at)
}

// SameSegment reports whether two positions lie in the same segment, so that one read can cover both.
func (l *Log) SameSegment(a, b uint64) bool {
	return a-uint64(l.geo.offset(a)) == b-uint64(l.geo.offset(b)) // offset usually needs no division
}

// read fills dst from the ring where possible, and calls file for the rest. file receives only ranges below Written.
func (l *Log) read(dst []byte, pos uint64, file func(dst []byte, pos uint64) (bool, error)) (bool, error) {
	if len(dst) == 0 {
		return true, nil
	}
	end := pos + uint64(len(dst))
	if end > l.appended.Load() || l.geo.segment(pos) != l.geo.segment(end-1) {
		return false, &RecordError{File: l.dir, Offset: l.geo.offset(pos), Position: pos, What: fmt.Sprintf(
			"the positions %d to %d must lie in one segment and below %d", pos, end, l.appended.Load())}
	}
	if t := l.segments.Load(); l.geo.segment(pos) < t.first {
		return false, removed(pos, l.geo.first(t.first)) // even if the ring still has the bytes
	}
	for len(dst) > 0 {
		if at, ok := l.ringPosition(pos); ok && l.ring.get(dst, at) {
			return true, nil
		}
		// The first byte has left the ring, so it has been written. The end of the range may not have been.
		written := l.written.Load()
		if written <= pos {
			return false, fmt.Errorf("mmaplog: position %d is neither in the ring nor written (%d)", pos, written)
		}
		n := min(uint64(len(dst)), written-pos)
		ok, err := file(dst[:n], pos)
		if !ok || err != nil {
			return false, err
		}
		dst, pos = dst[n:], pos+n
	}
	return true, nil
}

// readCached reads from the page cache. It returns false if the segment is not open or the range is not fully cached.
func (l *Log) readCached(dst []byte, pos uint64) (bool, error) {
	s, err := l.segmentAt(pos)
	if err != nil {
		return false, err
	}
	o := s.acquire()
	if o == nil {
		return false, nil
	}
	defer o.release()
	if _, replaced := l.copies.first(pos, len(dst)); replaced {
		return false, nil
	}
	return o.readNoWait(dst, l.geo.offset(pos))
}

// readFile reads from the segment file or from the copies in memory, and may wait for the disk.
func (l *Log) readFile(dst []byte, pos uint64) (bool, error) {
	err := l.copies.read(dst, pos, l.readDisk)
	return err == nil, err
}

func (l *Log) readDisk(dst []byte, pos uint64) error {
	o, err := l.openAt(pos)
	if err != nil {
		return err
	}
	defer o.release()
	return readfault.Classify(func() error { return o.readAt(dst, l.geo.offset(pos)) }, l.diskReads)
}

// segmentAt returns the segment that contains pos, which must have been written.
func (l *Log) segmentAt(pos uint64) (*segment, error) {
	index, t := l.geo.segment(pos), l.segments.Load()
	switch {
	case index < t.first:
		return nil, removed(pos, l.geo.first(t.first))
	case index >= t.end():
		return nil, ErrClosed
	}
	return t.list[index-t.first], nil
}

// openAt returns the open segment that contains pos, which must have been written. The caller must release it. openAt
// may wait for the disk. It also waits for a free descriptor, until StopWaiting is called, so that a temporary shortage
// does not make a message look damaged.
func (l *Log) openAt(pos uint64) (*openSegment, error) {
	for {
		s, err := l.segmentAt(pos)
		if err != nil {
			return nil, err
		}
		if o := s.acquire(); o != nil {
			return o, nil
		}
		o, err := l.openFiles.open(l.o.FS, s)
		switch {
		case o != nil:
			return o, nil
		case err == nil: // the segment was just deleted, which segmentAt will report
		case !noDescriptor(err):
			if _, gone := l.segmentAt(pos); gone != nil {
				return nil, gone
			}
			return nil, fmt.Errorf("mmaplog: %w", err)
		case l.stopWaiting.Load():
			return nil, ErrClosed
		}
	}
}

// StopWaiting makes reads that are waiting for a free descriptor fail with ErrClosed. Call it during shutdown, before
// waiting for the goroutines that read.
func (l *Log) StopWaiting() { l.stopWaiting.Store(true) }
