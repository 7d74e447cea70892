//go:build !linux

package bench

import "golang.org/x/sys/unix"

// syncFilesystem flushes all file systems. Some systems do not wait for the writes to finish.
func syncFilesystem(string) error {
	unix.Sync()
	return nil
}
