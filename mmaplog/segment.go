package mmaplog

import (
	"errors"
	"fmt"
	"io/fs"
)

// readAt fills dst from the file, and may wait for the disk.
func (s *openSegment) readAt(dst []byte, off int64) error { return readFull(s.file, s.path, dst, off) }

// readNoWait fills dst from the page cache. It returns false if part of the range is not cached.
func (s *openSegment) readNoWait(dst []byte, off int64) (bool, error) {
	for len(dst) > 0 {
		n, err := s.file.ReadNoWait(dst, off)
		switch {
		case err == ErrWouldBlock || (err == nil && n == 0):
			return false, nil
		case err != nil:
			return false, fmt.Errorf("mmaplog: read %s at %d: %w", s.path, off, err)
		}
		dst, off = dst[n:], off+int64(n)
	}
	return true, nil
}

// segmentTable lists the readable segments in order. It is immutable: a change replaces the whole table.
type segmentTable struct {
	first uint64 // the number of the oldest segment
	list  []*segment
}

func (t *segmentTable) end() uint64 { return t.first + uint64(len(t.list)) }

// A feeder writes and flushes one segment file. It has one implementation for each I/O mode, and the same tests run on
// both.
//
//   - write stores bytes in the file, so that readers see them and they survive a crash of the process. It may block.
//   - sync makes the bytes in [from, to) durable. It may flush other bytes too.
//   - After either has failed, nothing more may be written or synced.
//
// The writer calls write. The flushing goroutine calls sync, concurrently with write, and calls close once the writer has
// left the segment.
type feeder interface {
	write(b []byte, off int64) error
	sync(from, to int64) error
	close() error
}

// newFeeder returns a feeder for an allocated segment file. It takes ownership of f.
func (l *Log) newFeeder(f File, path string, size int64) (feeder, error) {
	zeroesAhead := l.o.Policy == SyncAlways && !l.traits.CopiesOnWrite
	staged := &stagedFeeder{file: f, path: path, size: size, zeroesAhead: zeroesAhead}
	if l.mode == IOMapped {
		return newMappedFeeder(staged, &l.stats)
	}
	return staged, nil
}

// withoutPath removes the file name from err. An open file reports the name under which it was opened, which for a new
// segment is the temporary name.
func withoutPath(err error) error {
	if p, ok := errors.AsType[*fs.PathError](err); ok {
		return fmt.Errorf("%s: %w", p.Op, p.Err)
	}
	return err
}
