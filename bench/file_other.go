//go:build !linux

package bench

import (
	"errors"

	"golang.org/x/sys/unix"
)

// syncFilesystem flushes all file systems. Some systems do not wait for the writes to finish.
func syncFilesystem(string) error {
	unix.Sync()
	return nil
}

func storedBytes(string) (int64, error) { return 0, errors.ErrUnsupported }
