package bench

import (
	"os"

	"golang.org/x/sys/unix"

	"github.com/leasemq/leasemq/internal/bench/meter"
)

// syncFilesystem flushes the whole file system that contains dir.
func syncFilesystem(dir string) error {
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer d.Close()
	return unix.Syncfs(int(d.Fd()))
}

// storedBytes returns the space that the data under dir takes, without what is only reserved.
func storedBytes(dir string) (int64, error) { return meter.StoredBytes(dir) }
