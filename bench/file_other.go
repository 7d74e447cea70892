//go:build !linux

package bench

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"
)

// evictFromCache is supported only on Linux.
func evictFromCache(*os.File) error { return errors.ErrUnsupported }

// syncFilesystem flushes all file systems. Some systems do not wait for the writes to finish.
func syncFilesystem(string) error {
	unix.Sync()
	return nil
}

// syncData flushes a file.
func syncData(f *os.File) error { return f.Sync() }
