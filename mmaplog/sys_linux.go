package mmaplog

import (
	"errors"
	"os"
	"runtime"
	"time"

	"golang.org/x/sys/unix"

	"github.com/leasemq/leasemq/internal/system/filemap"
)

// This file contains the Linux-specific system calls. sys_other.go has a slower but equally safe substitute for each.
// For example, it allocates by writing zeros, and its non-blocking read always returns ErrWouldBlock.

// retry repeats an interrupted system call.
func retry(call func() error) error {
	for {
		err := call()
		if !errors.Is(err, unix.EINTR) && !errors.Is(err, unix.EAGAIN) {
			return err
		}
	}
}

// allocate reserves disk blocks for [off, off+n), and grows the file to off+n. Unwritten bytes read as zeros. A full
// XFS fails the call even if all blocks are already allocated, so allocate ignores the error in that case.
func allocate(f *os.File, off, n int64) error {
	err := filemap.Allocate(f, off, n)
	switch {
	case errors.Is(err, unix.EOPNOTSUPP), errors.Is(err, unix.ENOSYS):
		return allocateByWriting(f, off, n)
	case IsFull(err) && isAllocated(f, off, n):
		return nil
	}
	return err
}

// zeroRange makes [off, off+n) of an allocated file read as zeros, and keeps its blocks. It writes zeros instead of
// using FALLOC_FL_ZERO_RANGE, which needs free space on btrfs, and on XFS, where it first frees the blocks.
func zeroRange(f *os.File, off, n int64) error {
	return eachWritten(f, off, n, func(off, n int64) error { return writeZeroes(f, off, n) })
}

// datasync makes the file's data durable, along with the metadata needed to read it.
func datasync(f *os.File) error {
	err := retry(func() error { return unix.Fdatasync(int(f.Fd())) })
	runtime.KeepAlive(f)
	return err
}

// readNoWait reads from the page cache only, so it may read less than len(b). It returns ErrWouldBlock if the first
// byte is not cached.
func readNoWait(f *os.File, b []byte, off int64) (int, error) {
	if len(b) == 0 {
		return 0, nil
	}
	n, err := unix.Preadv2(int(f.Fd()), [][]byte{b}, off, unix.RWF_NOWAIT)
	runtime.KeepAlive(f)
	if err != nil {
		if err == unix.EAGAIN || err == unix.EOPNOTSUPP || err == unix.ENOSYS || err == unix.EINTR {
			return 0, ErrWouldBlock
		}
		return 0, err
	}
	return n, nil
}

// evict advises the kernel to drop a range from the page cache. A failure only means that the pages stay cached.
func evict(f *os.File, off, n int64) {
	_ = unix.Fadvise(int(f.Fd()), off, n, unix.FADV_DONTNEED)
	runtime.KeepAlive(f)
}

// syncFileSystem flushes the whole file system that contains f.
func syncFileSystem(f *os.File) error {
	err := retry(func() error { return unix.Syncfs(int(f.Fd())) })
	runtime.KeepAlive(f)
	return os.NewSyscallError("syncfs", err)
}

// fragmentBytes returns the unit of statfs's block counts. Bsize is the preferred transfer size, which may be larger.
func fragmentBytes(s *unix.Statfs_t) int64 {
	if s.Frsize > 0 {
		return int64(s.Frsize)
	}
	return int64(s.Bsize)
}

// sleepBriefly sleeps for less than a millisecond, which is the shortest time.Sleep of an idle process. A signal may end
// it early.
func sleepBriefly(d time.Duration) {
	t := unix.NsecToTimespec(int64(d))
	_ = unix.Nanosleep(&t, nil)
}

// isUnshared reports whether f has no name, and is the only open descriptor or mapping of its file in any process. The
// kernel grants a write lease only to such a descriptor. Where a lease proves less, isUnshared returns false.
func isUnshared(f *os.File) bool {
	var s unix.Stat_t
	if !leaseRevealsMappings(f) || unix.Fstat(int(f.Fd()), &s) != nil || s.Nlink != 0 {
		return false
	}
	if _, err := unix.FcntlInt(f.Fd(), unix.F_SETLEASE, unix.F_WRLCK); err != nil {
		return false
	}
	_, err := unix.FcntlInt(f.Fd(), unix.F_SETLEASE, unix.F_UNLCK)
	return err == nil
}

// leaseRevealsMappings reports whether the file system of f is known to refuse a write lease on a mapped file. A stacked
// one, such as overlayfs, grants it, because the mapping belongs to the file below. A network file system does not know
// the mappings of other machines.
func leaseRevealsMappings(f *os.File) bool {
	var s unix.Statfs_t
	if unix.Fstatfs(int(f.Fd()), &s) != nil {
		return false
	}
	switch uint32(s.Type) {
	case unix.EXT4_SUPER_MAGIC, unix.XFS_SUPER_MAGIC, unix.BTRFS_SUPER_MAGIC, unix.TMPFS_MAGIC:
		return true
	}
	return false
}
