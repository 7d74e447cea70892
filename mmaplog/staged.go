package mmaplog

import (
	"fmt"
	"io"
)

// stagedFeeder writes a segment with pwrite and syncs it with fdatasync, through one descriptor that is
// open from before the first write to after the last sync: a failed write-back is reported once, to the
// descriptors that were open when it failed.
type stagedFeeder struct {
	file File
	path string
	size int64

	zeroesAhead bool  // see zeroAhead
	smallWrites int   // in a row
	zeroed      int64 // the offset up to which zeroAhead has written
}

var _ feeder = (*stagedFeeder)(nil)

const (
	smallWriteBytes = 16 << 10
	zeroAfterWrites = 8
	zeroAheadBytes  = 256 << 10
)

var zeroes [zeroAheadBytes]byte

func (s *stagedFeeder) write(b []byte, off int64) error {
	if err := s.writeAt(b, off); err != nil || !s.zeroesAhead {
		return err
	}
	return s.zeroAhead(len(b), off+int64(len(b)))
}

// zeroAhead writes zeroes behind a write of n bytes while writes are small. The first flush of an allocated block must
// also store the file system's note that the block is now in use. For a small write that second request to the disk is
// a large part of the latency, so one flush pays it for many blocks.
func (s *stagedFeeder) zeroAhead(n int, end int64) error {
	if s.smallWrites++; n > smallWriteBytes {
		s.smallWrites = 0
	}
	if s.smallWrites < zeroAfterWrites || end <= s.zeroed || end == s.size {
		return nil
	}
	s.zeroed = min((end+zeroAheadBytes)/pageBytes*pageBytes, s.size)
	return s.writeAt(zeroes[:s.zeroed-end], end)
}

func (s *stagedFeeder) writeAt(b []byte, off int64) error {
	n, err := s.file.WriteAt(b, off)
	if err == nil && n < len(b) {
		err = io.ErrShortWrite
	}
	if err != nil {
		return fmt.Errorf("mmaplog: write %s at %d: %w", s.path, off, bare(err))
	}
	return nil
}

func (s *stagedFeeder) sync(from, to int64) error {
	if err := s.file.Datasync(); err != nil {
		return fmt.Errorf("mmaplog: flush %s, bytes %d to %d: %w", s.path, from, to, bare(err))
	}
	return nil
}

func (s *stagedFeeder) ahead(int64) (int64, error) { return 0, nil }
func (s *stagedFeeder) readied() int64             { return s.size }
func (s *stagedFeeder) close() error               { return s.file.Close() }
