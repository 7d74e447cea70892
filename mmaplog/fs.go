package mmaplog

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"syscall"
)

// pageBytes is the machine's page size.
var pageBytes = int64(os.Getpagesize())

// FS is the file system interface that the log uses. OS is the real one. Tests substitute one that fails at a chosen
// operation or loses unsynced data.
type FS interface {
	MkdirAll(dir string) error
	// ReadDir returns the names in a directory.
	ReadDir(dir string) ([]string, error)
	OpenFile(name string, flag int, perm fs.FileMode) (File, error)
	Rename(from, to string) error
	Remove(name string) error
	// SyncDir makes the directory's entries durable.
	SyncDir(dir string) error
	// Space returns the available and total bytes of the file system that contains dir.
	Space(dir string) (free, total int64, err error)
	// Lock locks a file against other processes until the result is closed. It returns a *LockedError if another
	// process holds the lock.
	Lock(name string) (io.Closer, error)
}

// File is an open file. ReadAt, WriteAt, ReadNoWait and Datasync may run concurrently. Close must not run concurrently
// with any other method.
type File interface {
	io.ReaderAt
	io.WriterAt
	io.Closer
	// ReadNoWait reads only cached data, so it may read less than len(b). It returns ErrWouldBlock if the first byte is
	// not cached.
	ReadNoWait(b []byte, off int64) (int, error)
	Size() (int64, error)
	// Allocate reserves disk blocks for a range, and grows the file if necessary. New bytes read as zeros.
	Allocate(off, n int64) error
	// ZeroRange makes an allocated range read as zeros.
	ZeroRange(off, n int64) error
	// Sync makes the data and all metadata durable. Datasync covers only the metadata needed to read the data.
	Sync() error
	Datasync() error
	// Evict advises that a range will not be read soon, so that its durable pages can leave the page cache.
	Evict(off, n int64)
	// Map maps the whole file for reading and writing. The mapping outlives the File.
	Map() (Mapping, error)
}

// Mapping is a shared, writable mapping of a whole file. The log populates a range before it stores to it, and stores
// only to allocated blocks. It also writes to a mapped file with File.WriteAt.
type Mapping interface {
	Bytes() []byte
	Populate(off, n int64) error
	Flush(off, n int64) error
	Unmap() error
}

// Traits describe the ways in which a file system breaks the log's usual assumptions. An FS reports them through the
// optional method Traits(dir string) Traits.
type Traits struct {
	// CopiesOnWrite means that an overwrite needs new blocks, so a write to allocated space can still find the disk
	// full.
	CopiesOnWrite bool
	// StagedOnly means that segments must not be written through mappings, because a store can run out of space or
	// block for a long time.
	StagedOnly bool
}

func findTraits(fs FS, dir string) Traits {
	if fs, known := fs.(interface{ Traits(dir string) Traits }); known {
		return fs.Traits(dir)
	}
	return Traits{}
}

// suitsMappings reports whether IOMapped is known to work about as well in dir as IOStaged.
func suitsMappings(fs FS, dir string) bool {
	known, ok := fs.(interface{ suitsMappings(dir string) bool })
	return ok && known.suitsMappings(dir)
}

// isNotExist reports whether err means that the file does not exist.
func isNotExist(err error) bool { return errors.Is(err, fs.ErrNotExist) }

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

// IsFull reports whether an error means that the disk, or a quota, has no room.
func IsFull(err error) bool { return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) }

// IsShortage reports whether err means a temporary lack of disk space, descriptors or memory, rather than a broken
// disk.
func IsShortage(err error) bool {
	for _, e := range []error{syscall.ENOSPC, syscall.EDQUOT, syscall.EMFILE, syscall.ENFILE, syscall.ENOMEM} {
		if errors.Is(err, e) {
			return true
		}
	}
	return false
}
