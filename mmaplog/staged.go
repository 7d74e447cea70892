package mmaplog

import (
	"fmt"
	"io"
)

// stagedFeeder writes a segment with pwrite and flushes it with fdatasync. It keeps one descriptor open from before the
// first write until after the last flush, because the kernel reports a failed write-back only once, to the descriptors
// that were open at the time.
type stagedFeeder struct {
	file File
	path string
	size int64

	zeroesAhead bool  // see zeroAhead
	smallWrites int   // the number of consecutive small writes
	zeroed      int64 // the offset up to which zeroAhead has written
}

var _ feeder = (*stagedFeeder)(nil)

const (
	smallWriteBytes = 16 << 10
	zeroAfterWrites = 8
	zeroAheadBytes  = 1 << 20
)

var zeroes [zeroAheadBytes]byte

func (s *stagedFeeder) write(b []byte, off int64) error {
	if err := s.writeAt(b, off); err != nil {
		return err
	}
	return s.zeroAhead(len(b), off+int64(len(b)), zeroAheadBytes)
}

// zeroAhead is called after a write of n bytes that ends at end. During a run of small writes, it writes zeros to the
// blocks that follow. The first flush of an allocated block must also update the file system's metadata to mark the
// block as used. That second disk request is a large part of a small write's latency, so zeroAhead lets one flush pay
// it for many blocks. Each of its writes has at most pieceBytes.
func (s *stagedFeeder) zeroAhead(n int, end, pieceBytes int64) error {
	if s.smallWrites++; n > smallWriteBytes {
		s.smallWrites = 0
	}
	if !s.zeroesAhead || s.smallWrites < zeroAfterWrites || end <= s.zeroed || end == s.size {
		return nil
	}
	s.zeroed = min((end+zeroAheadBytes)/pageBytes*pageBytes, s.size)
	for from := end; from < s.zeroed; {
		to := min(from-from%pageBytes+pieceBytes, s.zeroed)
		if err := s.writeAt(zeroes[:to-from], from); err != nil {
			return err
		}
		from = to
	}
	return nil
}

func (s *stagedFeeder) writeAt(b []byte, off int64) error {
	n, err := s.file.WriteAt(b, off)
	if err == nil && n < len(b) {
		err = io.ErrShortWrite
	}
	if err != nil {
		return fmt.Errorf("mmaplog: write %s at %d: %w", s.path, off, withoutPath(err))
	}
	return nil
}

func (s *stagedFeeder) sync(from, to int64) error {
	if err := s.file.Datasync(); err != nil {
		return fmt.Errorf("mmaplog: flush %s, bytes %d to %d: %w", s.path, from, to, withoutPath(err))
	}
	return nil
}

func (s *stagedFeeder) close() error { return s.file.Close() }
