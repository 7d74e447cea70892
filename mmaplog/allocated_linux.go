package mmaplog

import (
	"errors"
	"os"
	"runtime"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/leasemq/leasemq/internal/system/filemap"
)

// This file queries the file system about the blocks that a file already has.

// fiemap and fiemapExtent are struct fiemap and struct fiemap_extent of linux/fiemap.h, which golang.org/x/sys lacks.
type fiemap struct {
	start, length                   uint64
	flags, mapped, extents, padding uint32
	extent                          [64]fiemapExtent
}

type fiemapExtent struct {
	logical, physical, length uint64
	_                         [2]uint64
	flags                     uint32
	_                         [3]uint32
}

const (
	fsIocFiemap        = 0xc020660b
	fiemapFlagSync     = 1
	fiemapExtentLast   = 1
	fiemapExtentUnsure = 2 | 4 // unknown, delayed allocation
)

// isAllocated reports whether all of [off, off+n) has disk blocks. It returns false if the file system cannot tell.
func isAllocated(f *os.File, off, n int64) bool {
	info, err := f.Stat()
	if err != nil || info.Size() < off+n {
		return false
	}
	for end := off + n; off < end; {
		m := fiemap{start: uint64(off), length: uint64(end - off), flags: fiemapFlagSync, extents: uint32(len(fiemap{}.extent))}
		_, _, errno := unix.Syscall(unix.SYS_IOCTL, f.Fd(), fsIocFiemap, uintptr(unsafe.Pointer(&m)))
		runtime.KeepAlive(f)
		if errno != 0 || m.mapped == 0 {
			return false
		}
		for _, x := range m.extent[:min(m.mapped, m.extents)] {
			if int64(x.logical) > off || x.flags&fiemapExtentUnsure != 0 {
				return false
			}
			off = int64(x.logical + x.length)
			if x.flags&fiemapExtentLast != 0 && off < end {
				return false
			}
		}
	}
	return true
}

// eachWritten calls do for each part of [off, off+n) that may have been written. The other parts are holes or were only
// allocated, so they read as zeros even after a crash.
func eachWritten(f *os.File, off, n int64, do func(off, n int64) error) error {
	for end := off + n; off < end; {
		from, err := unix.Seek(int(f.Fd()), off, unix.SEEK_DATA)
		switch {
		case errors.Is(err, unix.ENXIO): // no data follows
			return nil
		case err != nil: // SEEK_DATA is not supported: treat the rest as written
			from = off
		}
		to := end
		if err == nil {
			if to, err = unix.Seek(int(f.Fd()), from, unix.SEEK_HOLE); err != nil {
				return err
			}
		}
		runtime.KeepAlive(f)
		if to = min(to, end); from < to {
			if err := do(from, to-from); err != nil {
				return err
			}
		}
		off = max(to, from)
	}
	return nil
}

// writtenEnd returns the end of the last part of [off, end) that may have been written, or off if there is none.
func (o *osFile) writtenEnd(off, end int64) int64 {
	// SEEK_DATA counts every cached page as written, even if it was only read, so evict the pages first. Keep those
	// near off, because they may hold records that recovery has yet to rewrite.
	if from := off + scanBuffer; from < end {
		evict(o.f, from, end-from)
	}
	last := off
	if eachWritten(o.f, off, end-off, func(off, n int64) error { last = off + n; return nil }) != nil {
		return end
	}
	return last
}

// traitsOf derives the traits from the type of dir's file system, and from whether copy-on-write is disabled for new
// files in dir (chattr +C on btrfs).
func traitsOf(dir string) (t Traits) {
	var s unix.Statfs_t
	if unix.Statfs(dir, &s) != nil {
		return t
	}
	const bcachefs, zfs = 0xca451a4e, 0x2fc12fc1
	switch uint32(s.Type) {
	case unix.BTRFS_SUPER_MAGIC, bcachefs, zfs:
		t = Traits{CopiesOnWrite: true, StagedOnly: true}
	}
	d, err := os.Open(dir)
	if err != nil {
		return t
	}
	defer d.Close()
	const noCopy = 0x00800000 // FS_NOCOW_FL
	if flags, err := unix.IoctlGetUint32(int(d.Fd()), unix.FS_IOC_GETFLAGS); err == nil && flags&noCopy != 0 {
		t.CopiesOnWrite = false
	}
	return t
}

func (osFS) suitsMappings(dir string) bool {
	var s unix.Statfs_t
	if unix.Statfs(dir, &s) != nil || (s.Type != unix.EXT4_SUPER_MAGIC && s.Type != unix.XFS_SUPER_MAGIC) {
		return false
	}
	// Whole files count against a limit on virtual memory, which would leave less of it for the heap.
	var limit unix.Rlimit
	if unix.Getrlimit(unix.RLIMIT_AS, &limit) != nil || limit.Cur != unix.RLIM_INFINITY {
		return false
	}
	// A store dirties a whole page, so larger pages would multiply the bytes of a small flush.
	return pageBytes == 4<<10 && filemap.CanPopulate()
}
