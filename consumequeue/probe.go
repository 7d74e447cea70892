package consumequeue

import (
	"bytes"
	"errors"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/leasemq/leasemq/internal/storage/indexsum"
	"github.com/leasemq/leasemq/mmaplog"
)

// probe inspects index files during recovery, one at a time and read-only. There may be tens of thousands of nearly
// empty files, so it asks the file system where the data is before it reads, caches the last block, and makes raw
// system calls to avoid the overhead of os.File.
type probe struct {
	fd   int
	path string
	size int64

	block int64 // number of the block in buf, or -1
	buf   [BlockBytes]byte

	scratch [storeBytes]byte // buffer for large reads and directory listings
}

func (p *probe) open(path string) error {
	fd, err := openDescriptor(path, unix.O_RDONLY|unix.O_CLOEXEC)
	if err != nil {
		return &os.PathError{Op: "open", Path: path, Err: err}
	}
	var stat unix.Stat_t
	if err := unix.Fstat(fd, &stat); err != nil {
		unix.Close(fd)
		return &os.PathError{Op: "stat", Path: path, Err: err}
	}
	dontReadAhead(fd)
	p.fd, p.path, p.size, p.block = fd, path, stat.Size, -1
	return nil
}

func (p *probe) close() { unix.Close(p.fd) }

// read returns a block of the file. Bytes past the end of the file are zero.
func (p *probe) read(block int64) ([]byte, error) {
	if p.block == block {
		return p.buf[:], nil
	}
	p.block = -1
	if err := p.readAt(p.buf[:], block*BlockBytes); err != nil {
		return nil, err
	}
	p.block = block
	return p.buf[:], nil
}

func (p *probe) readAt(b []byte, off int64) error {
	for len(b) > 0 {
		n, err := retryOnEINTR(func() (int, error) { return unix.Pread(p.fd, b, off) })
		if err != nil {
			return &os.PathError{Op: "read", Path: p.path, Err: err}
		}
		if n == 0 {
			clear(b) // end of file
			return nil
		}
		b, off = b[n:], off+int64(n)
	}
	return nil
}

// written reports whether the file has an entry at the given index.
func (p *probe) written(index int64) (bool, error) {
	b, err := p.read(index / BlockEntries)
	if err != nil {
		return false, err
	}
	var e [1]Entry
	decodeEntries(e[:], b[index%BlockEntries*EntryBytes:])
	return e[0].Written(), nil
}

// hasSum reports whether the file has a checksum for the entry at the given index.
func (p *probe) hasSum(index int64) (bool, error) {
	sum := p.scratch[:indexsum.Bytes]
	err := p.readAt(sum, indexsum.At(uint64(index)))
	return err == nil && !isZero(sum), err
}

// firstMissing looks for a missing entry in the non-empty range [from, to) of indexes in the file. It finds entries
// that are past the end of the file, in the first hole of the sparse file, or zero in the range's last block. It does
// not read the other blocks. An entry at either end of the range also counts as missing if it has no checksum.
func (p *probe) firstMissing(from, to int64) (index int64, missing bool, err error) {
	if end := p.size / EntryBytes; end < to {
		return max(end, from), true, nil
	}
	last := (to - 1) / BlockEntries * BlockEntries
	if from < last {
		// A file system that does not track holes reports the whole file as data.
		if at, err := unix.Seek(p.fd, from*EntryBytes, unix.SEEK_HOLE); err == nil && at < last*EntryBytes {
			// The reported hole may be a dirty page that has no disk block yet, so read it.
			if ok, err := p.written(at / EntryBytes); err != nil || !ok {
				return at / EntryBytes, true, err
			}
		}
	}
	for index := max(from, last); index < to; index++ {
		if ok, err := p.written(index); err != nil || !ok {
			return index, true, err
		}
	}
	for _, index := range [...]int64{from, to - 1} {
		if ok, err := p.hasSum(index); !ok {
			return index, true, err
		}
	}
	return 0, false, nil
}

// hasDataFrom reports whether the file has a non-zero byte between the entry at index and FileBytes.
func (p *probe) hasDataFrom(index int64) (bool, error) {
	off := index * EntryBytes
	if off%BlockBytes != 0 {
		// The range starts in the middle of a block.
		b, err := p.read(off / BlockBytes)
		if err != nil || !isZero(b[off%BlockBytes:]) {
			return err == nil, err
		}
		off = (off/BlockBytes + 1) * BlockBytes
	}
	// The rest of the file is usually a hole.
	for off < FileBytes {
		at, err := unix.Seek(p.fd, off, unix.SEEK_DATA)
		if errors.Is(err, unix.ENXIO) {
			return false, nil
		}
		if err == nil {
			off = at // if the file system does not support SEEK_DATA, read everything
		}
		if off >= FileBytes {
			return false, nil
		}
		b := p.scratch[:min(storeBytes, FileBytes-off)]
		if err := p.readAt(b, off); err != nil || !isZero(b) {
			return err == nil, err
		}
		off += int64(len(b))
	}
	return false, nil
}

// isZero reports whether all bytes of b are zero. Comparing b with itself, shifted by one, is faster than a loop.
func isZero(b []byte) bool {
	return len(b) == 0 || b[0] == 0 && bytes.Equal(b[:len(b)-1], b[1:])
}

// names returns the sorted names in a directory.
func (p *probe) names(dir string) ([]string, error) {
	fd, err := openDescriptor(dir, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC)
	if err != nil {
		return nil, &os.PathError{Op: "open", Path: dir, Err: err}
	}
	defer unix.Close(fd)
	var names []string
	for {
		n, err := retryOnEINTR(func() (int, error) { return unix.ReadDirent(fd, p.scratch[:]) })
		if err != nil {
			return nil, &os.PathError{Op: "read", Path: dir, Err: err}
		}
		if n <= 0 {
			slices.Sort(names)
			return names, nil
		}
		_, _, names = unix.ParseDirent(p.scratch[:n], -1, names)
	}
}

func openDescriptor(path string, flags int) (fd int, err error) {
	err = mmaplog.AwaitDescriptor(func() (err error) {
		fd, err = retryOnEINTR(func() (int, error) { return unix.Open(path, flags, 0) })
		return err
	})
	return fd, err
}

func retryOnEINTR(call func() (int, error)) (int, error) {
	for {
		if n, err := call(); err != unix.EINTR {
			return n, err
		}
	}
}
