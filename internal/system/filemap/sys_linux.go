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

// awaitThaw waits while the file system of f is frozen, as it is for a volume snapshot. Populate would wait too, but with
// the address space locked, which stops the Go runtime as soon as it maps memory. An empty write holds no such lock, and
// the kernel freezes writes before it freezes page faults. A freeze that begins after this call can still block Populate.
// No data depends on this wait.
func awaitThaw(f *os.File) {
	_, _ = unix.Pwrite(int(f.Fd()), nil, 0)
	runtime.KeepAlive(f)
}

func release(mem []byte) { _ = unix.Madvise(mem, unix.MADV_DONTNEED) }

// flushHandle returns the descriptor that flushMapped needs. On Linux it needs none.
func flushHandle(*os.File) (*os.File, error) { return nil, nil }

// flushMapped makes mem, a page-aligned part of a mapped file, durable. On Linux, msync is a ranged fdatasync.
func flushMapped(mem []byte, _ *os.File) error {
	return retry(func() error { return unix.Msync(mem, unix.MS_SYNC) })
}
