// Package directio helps to read files past the page cache, which shows what the disk itself has.
package directio

import (
	"errors"
	"io/fs"
	"os"
	"syscall"
	"unsafe"
)

// Align suits the buffers, offsets and sizes of direct reads on all common disks.
const Align = 4096

// Buffer returns an aligned buffer.
func Buffer(bytes int) []byte {
	b := make([]byte, bytes+Align)
	skip := -uintptr(unsafe.Pointer(unsafe.SliceData(b))) % Align
	return b[skip:][:bytes]
}

// Open opens a file for direct reads. On a file system without direct I/O, its reads go through the page cache.
func Open[File any](open func(string, int, fs.FileMode) (File, error), name string, flag int, perm fs.FileMode) (File, error) {
	f, err := open(name, flag|direct, perm)
	if errors.Is(err, syscall.EINVAL) {
		return open(name, flag, perm)
	}
	return f, err
}

// Reread fills b from an open file again, past the page cache, and reports whether it could.
func Reread(f *os.File, b []byte, off int64) bool {
	again, err := os.OpenFile(f.Name(), os.O_RDONLY|direct, 0)
	if err != nil {
		return false
	}
	defer again.Close()
	before, err := f.Stat()
	if now, failed := again.Stat(); err != nil || failed != nil || !os.SameFile(before, now) {
		return false
	}
	skip := int(off % Align)
	blocks := Buffer((skip + len(b) + Align - 1) / Align * Align)
	n, _ := again.ReadAt(blocks, off-int64(skip)) // the last block may end early
	return n >= skip+len(b) && copy(b, blocks[skip:]) == len(b)
}
