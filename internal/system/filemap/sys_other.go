//go:build !linux

package filemap

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"
)

// SyncCoversStores is false, because POSIX requires msync for what was stored through a mapping.
const SyncCoversStores = false

// Allocate returns errors.ErrUnsupported.
func Allocate(*os.File, int64, int64) error { return errors.ErrUnsupported }

// Evict does nothing.
func Evict(*os.File, int64, int64) {}

// Populate does nothing, so stores take the page faults.
func Populate([]byte) error { return nil }

func (*Mapping) awaitDisk([]byte, int64) error { return nil }

func omitAccessTime(*os.File) {}

func release([]byte) {}

// flushHandle duplicates the descriptor of a mapped file, because msync alone does not reach the disk on these systems.
func flushHandle(f *os.File) (*os.File, error) {
	fd, err := unix.Dup(int(f.Fd()))
	if err != nil {
		return nil, os.NewSyscallError("dup", err)
	}
	return os.NewFile(uintptr(fd), f.Name()), nil
}

// flushMapped writes the pages to the file, and then syncs the file.
func flushMapped(mem []byte, handle *os.File) error {
	if err := unix.Msync(mem, unix.MS_SYNC); err != nil {
		return err
	}
	return handle.Sync()
}
