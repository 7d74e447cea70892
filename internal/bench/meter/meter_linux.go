// Package meter counts, from outside a server, the bytes that it stores and the bytes that cross its network.
package meter

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

const sectorBytes = 512

// StoredBytes returns the size of the sectors under dir that hold anything but zeros. The sizes of the files would
// include the space that a server has only reserved. The server may keep running.
func StoredBytes(dir string) (sum int64, err error) {
	buffer := make([]byte, 1<<20)
	err = filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err == nil && entry.Type().IsRegular() {
			var n int64
			n, err = usedBytes(path, buffer)
			sum += n
		}
		if path != dir && errors.Is(err, fs.ErrNotExist) { // the server has just removed it
			return nil
		}
		return err
	})
	return sum, err
}

func usedBytes(path string, buffer []byte) (sum int64, err error) {
	f, err := os.Open(path)
	if err != nil {
		return 0, err
	}
	defer f.Close()
	// Reading ahead would turn the reserved space into data for SEEK_DATA.
	if err := unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_RANDOM); err != nil {
		return 0, err
	}
	var zeros [sectorBytes]byte
	for offset := int64(0); ; offset += int64(len(buffer)) {
		offset, err = f.Seek(offset, unix.SEEK_DATA)
		if errors.Is(err, unix.ENXIO) { // no data follows
			return sum, nil
		}
		if err != nil {
			return 0, err
		}
		n, err := f.ReadAt(buffer, offset)
		if err != nil && err != io.EOF {
			return 0, err
		}
		for sector := range slices.Chunk(buffer[:n], sectorBytes) {
			if !bytes.Equal(sector, zeros[:len(sector)]) {
				sum += sectorBytes
			}
		}
	}
}

// WireBytes returns the bytes, with their headers, that all interfaces of the calling thread's network namespace have
// sent. It describes a benchmark only if the benchmark has a namespace to itself.
func WireBytes() (sum int64, err error) {
	const path, sentBytesColumn = "/proc/thread-self/net/dev", 8
	table, err := os.ReadFile(path)
	if err != nil {
		return 0, err
	}
	for line := range strings.Lines(string(table)) {
		if _, counters, isInterface := strings.Cut(line, ":"); isInterface {
			n, err := strconv.ParseInt(strings.Fields(counters)[sentBytesColumn], 10, 64)
			if err != nil {
				return 0, fmt.Errorf("%s: %w", path, err)
			}
			sum += n
		}
	}
	return sum, nil
}
