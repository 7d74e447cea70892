package bench

import (
	"os"

	"golang.org/x/sys/unix"
)

// evictFromCache asks the kernel to drop a file from the page cache.
func evictFromCache(f *os.File) error { return unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED) }

// syncFilesystem flushes the whole file system that contains dir.
func syncFilesystem(dir string) error {
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer d.Close()
	return unix.Syncfs(int(d.Fd()))
}

// syncData flushes a file's data, and only the metadata that is needed to read it.
func syncData(f *os.File) error { return unix.Fdatasync(int(f.Fd())) }
