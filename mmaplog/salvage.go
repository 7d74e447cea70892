package mmaplog

import (
	"io"
	"slices"

	"github.com/leasemq/leasemq/internal/system/readfault"
)

// zeroingFile reads the blocks that the disk has lost as zeros. A bad sector then damages only its own records, and not
// all those of a large read. It is not safe for concurrent use.
type zeroingFile struct {
	file      io.ReaderAt
	diskReads func() bool
	lost      [][2]int64 // the ranges of offsets that were read as zeros
}

func (f *zeroingFile) ReadAt(b []byte, off int64) (int, error) {
	if n, err := f.file.ReadAt(b, off); !readfault.IsMedium(err) {
		return n, err
	}
	for done := 0; done < len(b); {
		at := off + int64(done)
		block := b[done:min(done+searchBlock-int(at%searchBlock), len(b))]
		var n int
		err := readfault.Classify(func() (err error) { n, err = f.file.ReadAt(block, at); return err }, f.diskReads)
		if readfault.IsDamage(err) {
			clear(block)
			f.lost = append(f.lost, [2]int64{at, at + int64(len(block))})
		} else if n < len(block) {
			return done + n, err
		}
		done += len(block)
	}
	return len(b), nil
}

// hasLost reports whether any byte in [from, to) was unreadable. A record's checksum does not show that if the lost
// bytes were zeros.
func (f *zeroingFile) hasLost(from, to int64) bool {
	return f != nil && slices.ContainsFunc(f.lost, func(r [2]int64) bool { return r[0] < to && from < r[1] })
}

// patchedFile reads a segment's file, except for the records of which the log has a copy in memory.
type patchedFile struct {
	file   io.ReaderAt
	base   uint64
	copies *memoryCopies
}

func (f patchedFile) ReadAt(b []byte, off int64) (int, error) {
	err := f.copies.read(b, f.base+uint64(off), func(dst []byte, position uint64) error {
		if n, err := f.file.ReadAt(dst, int64(position-f.base)); n < len(dst) {
			return err
		}
		return nil
	})
	if err != nil {
		return 0, err
	}
	return len(b), nil
}

// scanOf returns a scan of an open segment that sees the copies in memory, and takes lost blocks for invalid records.
func (l *Log) scanOf(seg *openSegment) *segmentScan {
	base, disk := l.geo.base(seg.index), &zeroingFile{file: seg.file, diskReads: l.diskReads}
	return &segmentScan{file: patchedFile{disk, base, &l.copies}, disk: disk, path: seg.path, base: base, size: int64(l.geo.segmentBytes)}
}

func (s *segmentScan) readAtPosition(dst []byte, position uint64) error {
	return readFull(s.file, s.path, dst, int64(position-s.base))
}

// Salvage is like ReadFile, but saves what it can of a damaged file. The segment's header is always valid, and the
// blocks that the disk has lost are zeros, so the caller must verify the records.
func (l *Log) Salvage(dst []byte, position uint64) error {
	if err := l.checkFileRange(len(dst), position); err != nil {
		return err
	}
	seg, err := l.openAt(position)
	if err != nil {
		return err
	}
	defer seg.release()
	if err := l.scanOf(seg).readAtPosition(dst, position); err != nil {
		return err
	}
	if off := l.geo.offset(position); off < segmentHeaderBytes {
		copy(dst, l.headerOf(seg.segment)[off:])
	}
	return nil
}
