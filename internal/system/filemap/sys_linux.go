package filemap

import (
	"errors"
	"os"
	"runtime"

	"golang.org/x/sys/unix"
)

// SyncCoversStores says that fsync and fdatasync also flush what was stored through a mapping of the file.
const SyncCoversStores = true

// retry repeats an interrupted system call.
func retry(call func() error) error {
	for {
		if err := call(); err != unix.EINTR && err != unix.EAGAIN {
			return err
		}
	}
}

// Allocate reserves disk blocks for a range of f, without writing to it. It fails if the file system cannot do that.
func Allocate(f *os.File, off, n int64) error {
	err := retry(func() error { return unix.Fallocate(int(f.Fd()), 0, off, n) })
	runtime.KeepAlive(f)
	return err
}

// Evict removes the clean folios that lie wholly within a range of f from the page cache, unless they are mapped.
func Evict(f *os.File, off, n int64) {
	_ = unix.Fadvise(int(f.Fd()), off, n, unix.FADV_DONTNEED)
	runtime.KeepAlive(f)
}

// Populate faults in the pages of mem, which must be page-aligned. Stores to a page then take no fault until the kernel
// has written it back. A full disk or a bad sector is an error here, whereas a store would raise a signal. Kernels
// before 5.14 lack the call, so there Populate does nothing and the store takes the fault.
func Populate(mem []byte) error {
	err := retry(func() error { return unix.Madvise(mem, unix.MADV_POPULATE_WRITE) })
	if errors.Is(err, unix.EINVAL) {
		return nil
	}
	return err
}

// CanPopulate reports whether Populate has an effect on this kernel.
func CanPopulate() bool {
	page, err := unix.Mmap(-1, 0, int(pageBytes), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANON)
	if err != nil {
		return false
	}
	defer unix.Munmap(page)
	return retry(func() error { return unix.Madvise(page, unix.MADV_POPULATE_WRITE) }) == nil
}

// awaitDisk waits for everything that a fault for the store of b at off could wait for, but without locking the address
// space. It writes one byte of the first and of the last page with pwrite, which waits for a frozen file system, for the
// update of the file's times, and for the page's read or write-back. If another program has truncated the file, the last
// byte also extends it again, so that no part of the store lies beyond its end.
func (m *Mapping) awaitDisk(b []byte, off int64) error {
	last := int64(len(b)) - 1
	if off/pageBytes != (off+last)/pageBytes {
		if _, err := m.file.WriteAt(b[:1], off); err != nil {
			return err
		}
	}
	_, err := m.file.WriteAt(b[last:], off+last)
	return err
}

// omitAccessTime keeps mmap from updating the access time of f, which can wait for the journal while the address space is
// locked. It has no effect on another user's file.
func omitAccessTime(f *os.File) {
	if flags, err := unix.FcntlInt(f.Fd(), unix.F_GETFL, 0); err == nil {
		_, _ = unix.FcntlInt(f.Fd(), unix.F_SETFL, flags|unix.O_NOATIME)
	}
	runtime.KeepAlive(f)
}

func release(mem []byte) { _ = unix.Madvise(mem, unix.MADV_DONTNEED) }

// flushHandle returns the descriptor that flushMapped needs. On Linux it needs none.
func flushHandle(*os.File) (*os.File, error) { return nil, nil }

// flushMapped makes mem, a page-aligned part of a mapped file, durable. On Linux, msync is a ranged fdatasync.
func flushMapped(mem []byte, _ *os.File) error {
	return retry(func() error { return unix.Msync(mem, unix.MS_SYNC) })
}
