package mmaplog

import (
	"errors"
	"fmt"
	"os"
	"syscall"

	mmap "github.com/edsrzf/mmap-go"
)

// pageBytes is the machine's page size, which is the granularity of Populate and Flush.
var pageBytes = int64(os.Getpagesize())

// mapping is a shared, writable mapping of a whole file. Its users must maintain these invariants:
//
//  1. Stores go only to blocks that Allocate has reserved, so a store cannot find the disk full. It can still fail with
//     an I/O error.
//  2. The file is never truncated while it is mapped.
//  3. No writable descriptor of the file is kept, so that a stray write to a reused descriptor number cannot reach the
//     log.
//
// Populate, Flush and stores may run concurrently. Unmap must not run concurrently with any of them.
type mapping struct {
	mem    mmap.MMap
	handle *os.File // a descriptor for Flush on systems where msync does not reach the disk; nil on Linux
}

func mapFile(f *os.File) (*mapping, error) {
	handle, err := flushHandle(f)
	if err != nil {
		return nil, err
	}
	mem, err := mmap.Map(f, mmap.RDWR, 0)
	if err != nil {
		if handle != nil {
			handle.Close()
		}
		return nil, os.NewSyscallError("mmap", err)
	}
	return &mapping{mem: mem, handle: handle}, nil
}

// NoMapping reports whether err means that the file system does not support shared, writable mappings.
func NoMapping(err error) bool {
	call, ok := errors.AsType[*os.SyscallError](err)
	if !ok || call.Syscall != "mmap" {
		return false
	}
	for _, e := range []syscall.Errno{syscall.ENODEV, syscall.EINVAL, syscall.ENOTSUP, syscall.ENOSYS} {
		if errors.Is(call, e) {
			return true
		}
	}
	return false
}

// Bytes returns the mapped memory.
func (m *mapping) Bytes() []byte { return m.mem }

// pages returns the range [off, off+n) of the mapping, extended to whole pages.
func (m *mapping) pages(off, n int64) []byte {
	from := off &^ (pageBytes - 1)
	to := min((off+n+pageBytes-1)&^(pageBytes-1), int64(len(m.mem)))
	if off < 0 || n < 0 || from > to {
		panic(fmt.Sprintf("mmaplog: range %d+%d of a mapping of %d bytes", off, n, len(m.mem)))
	}
	return m.mem[from:to]
}

// Populate faults in the pages of [off, off+n) with a system call, so that stores to them take no page faults.
func (m *mapping) Populate(off, n int64) error {
	p := m.pages(off, n)
	if len(p) == 0 {
		return nil
	}
	return os.NewSyscallError("madvise", populate(p))
}

// Flush makes the range [off, off+n) durable. After an error, the state of those bytes is unknown. A retry proves
// nothing, because the kernel reports a failed write only once.
func (m *mapping) Flush(off, n int64) error {
	p := m.pages(off, n)
	if len(p) == 0 {
		return nil
	}
	return os.NewSyscallError("msync", flushMapped(p, m.handle))
}

// Unmap removes the mapping. No slice of it may be used afterwards.
func (m *mapping) Unmap() error {
	if m.mem == nil {
		return nil
	}
	if m.handle != nil {
		m.handle.Close()
	}
	return os.NewSyscallError("munmap", m.mem.Unmap())
}
