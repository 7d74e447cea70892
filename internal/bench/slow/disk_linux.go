package slow

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

const (
	blkioRoot = "/sys/fs/cgroup/blkio"
	// exitPatience is how long the last programs may take to leave the cgroup.
	exitPatience = 30 * time.Second
)

// limitDisk moves the calling thread to a new cgroup, which limits its reads and writes on the disk of dir. The limit
// covers what a flush writes, but not what the kernel writes back on its own.
func (m *Machine) limitDisk(dir string, mbPerSecond int) error {
	disk, err := diskOf(dir)
	if err != nil {
		return err
	}
	group, err := os.MkdirTemp(blkioRoot, "leasemq-bench-")
	if err != nil {
		return err
	}
	m.cleanups = append(m.cleanups, func() error { return removeCgroup(group) })
	limit := fmt.Appendf(nil, "%s %d", disk, int64(mbPerSecond)*1e6)
	return errors.Join(
		os.WriteFile(filepath.Join(group, "blkio.throttle.write_bps_device"), limit, 0),
		os.WriteFile(filepath.Join(group, "blkio.throttle.read_bps_device"), limit, 0),
		os.WriteFile(filepath.Join(group, "tasks"), []byte(strconv.Itoa(unix.Gettid())), 0))
}

// diskOf returns the major and minor number of the whole disk that holds dir. A cgroup cannot limit a partition.
func diskOf(dir string) (string, error) {
	var stat unix.Stat_t
	if err := unix.Stat(dir, &stat); err != nil {
		return "", fmt.Errorf("%s: %w", dir, err)
	}
	number := uint64(stat.Dev)
	device, err := filepath.EvalSymlinks(fmt.Sprintf("/sys/dev/block/%d:%d", unix.Major(number), unix.Minor(number)))
	if err != nil {
		return "", fmt.Errorf("%s is not on a block device: %w", dir, err)
	}
	if _, err := os.Stat(filepath.Join(device, "partition")); err == nil {
		device = filepath.Dir(device)
	}
	numbers, err := os.ReadFile(filepath.Join(device, "dev"))
	return strings.TrimSpace(string(numbers)), err
}

func removeCgroup(group string) error {
	for began := time.Now(); ; time.Sleep(10 * time.Millisecond) {
		if err := os.Remove(group); !errors.Is(err, unix.EBUSY) || time.Since(began) > exitPatience {
			return err
		}
	}
}
