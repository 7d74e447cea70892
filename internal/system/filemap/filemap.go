// Package filemap writes to files through shared memory mappings, for the log and the queue index.
//
// A page fault that waits for the disk stops the whole process. If a store takes the fault, the next garbage collection
// waits for its thread. If Populate takes it, the address space stays locked, and the Go runtime cannot map memory.
// [Mapping.Write] therefore does its waiting in ordinary system calls first (docs/decisions/019-what-is-mapped.md).
package filemap

import (
	"errors"
	"fmt"
	"io"
	"os"
	"runtime/debug"
	"time"

	mmap "github.com/edsrzf/mmap-go"
	"golang.org/x/sys/unix"
)

var pageBytes = int64(os.Getpagesize())

// Mapping is a shared, writable mapping of a whole file. Its user must store only to allocated blocks, and must not
// truncate the file while it is mapped.
//
// Unmap must not run concurrently with a store or another method.
type Mapping struct {
	mem    mmap.MMap
	file   *os.File // for Write
	handle *os.File // a descriptor for Flush on systems where msync does not reach the disk; nil on Linux
}

// Map maps f, which must be open for reading and writing. Only Write needs f to stay open.
func Map(f *os.File) (*Mapping, error) {
	handle, err := flushHandle(f)
	if err != nil {
		return nil, err
	}
	omitAccessTime(f)
	mem, err := mmap.Map(f, mmap.RDWR, 0)
	if err != nil {
		if handle != nil {
			handle.Close()
		}
		return nil, os.NewSyscallError("mmap", err)
	}
	// Read-ahead would cache the file in folios of many pages. One store dirties a whole folio, and the next flush writes
	// all of it.
	_ = unix.Madvise(mem, unix.MADV_RANDOM)
	return &Mapping{mem: mem, file: f, handle: handle}, nil
}

// Bytes returns the mapped memory.
func (m *Mapping) Bytes() []byte { return m.mem }

// pages returns the range [off, off+n) of the mapping, extended to whole pages.
func (m *Mapping) pages(off, n int64) []byte {
	from := off &^ (pageBytes - 1)
	to := min((off+n+pageBytes-1)&^(pageBytes-1), int64(len(m.mem)))
	if off < 0 || n < 0 || from > to {
		panic(fmt.Sprintf("filemap: range %d+%d of a mapping of %d bytes", off, n, len(m.mem)))
	}
	return m.mem[from:to]
}

// Populate faults in the pages of [off, off+n) with a system call, so that stores to them take no page faults.
func (m *Mapping) Populate(off, n int64) error {
	p := m.pages(off, n)
	if len(p) == 0 {
		return nil
	}
	return os.NewSyscallError("madvise", Populate(p))
}

// interruptedAfter is far more than awaitDisk takes if nothing interrupts it.
const interruptedAfter = 100 * time.Microsecond

// Write stores b at off. If the disk has stalled, it blocks only its goroutine, unless the stall reaches the file within
// the microseconds of the store itself. A flush that begins then can have that effect, so the caller should use pwrite
// while it flushes the file. After an error, it is unknown how much was written.
func (m *Mapping) Write(b []byte, off int64) error {
	n := int64(len(b))
	if off+n > int64(len(m.mem)) { // another program truncated the file before it was mapped
		return io.ErrShortWrite
	}
	if n == 0 {
		return nil
	}
	began := time.Now()
	err := m.awaitDisk(b, off)
	if err == nil && time.Since(began) > interruptedAfter { // the disk may have stalled while the thread had no CPU
		err = m.awaitDisk(b, off)
	}
	if err != nil {
		return err
	}
	if err := m.Populate(off, n); err != nil {
		return err
	}
	return Store(m.mem[off:off+n], b)
}

// Flush makes the range [off, off+n) durable. After an error, the state of those bytes is unknown. A retry proves
// nothing, because the kernel reports a failed write only once.
func (m *Mapping) Flush(off, n int64) error {
	p := m.pages(off, n)
	if len(p) == 0 {
		return nil
	}
	return os.NewSyscallError("msync", flushMapped(p, m.handle))
}

// Release removes the pages of [off, off+n) from the resident memory of the process. Their contents stay in the page
// cache, and are flushed as usual.
func (m *Mapping) Release(off, n int64) {
	if p := m.pages(off, n); len(p) > 0 {
		release(p)
	}
}

// Unmap removes the mapping. No slice of it may be used afterwards.
func (m *Mapping) Unmap() error {
	if m.mem == nil {
		return nil
	}
	if m.handle != nil {
		m.handle.Close()
	}
	return os.NewSyscallError("munmap", m.mem.Unmap())
}

var errFault = errors.New("filemap: the store caused a memory fault")

// Store copies b to dst, which is part of a mapping. If the copy faults, for example on a full or failed disk, Store
// returns an error instead of crashing, and it is unknown how much was copied.
func Store(dst, b []byte) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if r := recover(); r != nil {
			if _, isFault := r.(interface{ Addr() uintptr }); !isFault {
				panic(r)
			}
			err = errFault
		}
	}()
	copy(dst, b)
	return nil
}
