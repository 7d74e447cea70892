package mmaplog

import (
	"errors"
	"os"
)

// ErrWouldBlock is returned by a non-blocking read whose data is not in the page cache.
var ErrWouldBlock = errors.New("mmaplog: the read would wait for the disk")

// zeroChunk is the buffer size of writeZeroes.
const zeroChunk = 256 << 10

// writeZeroes overwrites [off, off+n) with zeroes.
func writeZeroes(f *os.File, off, n int64) error {
	zeroes := make([]byte, min(n, zeroChunk))
	for n > 0 {
		k, err := f.WriteAt(zeroes[:min(n, int64(len(zeroes)))], off)
		if err != nil {
			return err
		}
		off, n = off+int64(k), n-int64(k)
	}
	return nil
}

// allocateByWriting allocates [off, off+n) on systems that lack fallocate. The existing part of the file may have
// holes, so it reads that part and writes it back. It fills the rest with zeros.
func allocateByWriting(f *os.File, off, n int64) error {
	info, err := f.Stat()
	if err != nil {
		return err
	}
	end := min(off+n, info.Size())
	buf := make([]byte, min(n, zeroChunk))
	for off < end {
		k, err := f.ReadAt(buf[:min(end-off, int64(len(buf)))], off)
		if k == 0 {
			return err
		}
		if _, err := f.WriteAt(buf[:k], off); err != nil {
			return err
		}
		off, n = off+int64(k), n-int64(k)
	}
	return writeZeroes(f, off, n)
}
