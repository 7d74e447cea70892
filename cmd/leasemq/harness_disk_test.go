package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"testing"

	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/mmaplog"
)

// smallDiskMiB is how much room a test has on a small disk.
const smallDiskMiB = 64

// smallDisks are file systems that differ in what "allocated" means. tmpfs lives in memory. ext4 allocates late and
// has a journal. XFS reserves free space for an allocation of blocks that are there already. btrfs copies what is
// overwritten.
var smallDisks = []diskKind{
	{name: "tmpfs"},
	{"ext4", smallDiskMiB, []string{"mkfs.ext4", "-q", "-F", "-m", "0"}},
	xfs,
	btrfs,
}

var xfs = diskKind{"xfs", 300, []string{"mkfs.xfs", "-q"}} // the least that mkfs.xfs makes

var btrfs = diskKind{"btrfs", 192, []string{"mkfs.btrfs", "-q", "-m", "single"}}

type diskKind struct {
	name     string
	imageMiB int64 // what is above smallDiskMiB is filled before the test
	mkfs     []string
}

// onSmallDisks runs a test on tmpfs and on the file system named sample, which may be empty. A long run tests all.
func onSmallDisks(t *testing.T, sample string, test func(t *testing.T, disk string)) {
	if runtime.GOOS != "linux" || os.Geteuid() != 0 {
		t.Skip("only root on Linux can mount a small file system")
	}
	for _, d := range smallDisks {
		t.Run(d.name, func(t *testing.T) {
			t.Parallel()
			if d.mkfs != nil && d.name != sample {
				testsize.NeedLong(t, "another file system covers this")
			}
			test(t, smallDisk(t, d))
		})
	}
}

// smallDisk mounts one, with room for smallDiskMiB.
func smallDisk(t *testing.T, d diskKind) string {
	t.Helper()
	if d.mkfs == nil {
		return mounted(t, "-t", "tmpfs", "-o", fmt.Sprintf("size=%dm", smallDiskMiB), "tmpfs")
	}
	testsize.NeedTime(t)
	if _, err := exec.LookPath(d.mkfs[0]); err != nil {
		t.Skipf("not tested on %s: no %s here", d.name, d.mkfs[0])
	}
	image := filepath.Join(t.TempDir(), "image")
	if err := os.WriteFile(image, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Truncate(image, d.imageMiB<<20); err != nil {
		t.Fatal(err)
	}
	if out, err := exec.Command(d.mkfs[0], append(d.mkfs[1:], image)...).CombinedOutput(); err != nil {
		t.Skipf("not tested on %s: %v\n%s", d.name, err, out)
	}
	disk := mounted(t, "-t", d.name, "-o", "loop", image)
	if free, _ := space(t, disk); free > smallDiskMiB<<20 {
		allocateFile(t, filepath.Join(disk, "others"), free-smallDiskMiB<<20)
	}
	return disk
}

// mounted mounts what is given and is gone when the test ends.
func mounted(t *testing.T, args ...string) string {
	t.Helper()
	dir := t.TempDir()
	if out, err := exec.Command("mount", append(args, dir)...).CombinedOutput(); err != nil {
		t.Skipf("not tested on %s: mount is not possible here: %v\n%s", args[1], err, out)
	}
	t.Cleanup(func() {
		// A child of a parallel test holds this process's descriptors until it calls exec.
		eventually(t, "the disk is unmounted", func() error {
			if out, err := exec.Command("umount", dir).CombinedOutput(); err != nil {
				return fmt.Errorf("umount: %w\n%s", err, out)
			}
			return nil
		})
	})
	return dir
}

func space(t *testing.T, disk string) (free, total int64) {
	t.Helper()
	free, total, err := mmaplog.OS.Space(disk)
	if err != nil {
		t.Fatal(err)
	}
	return free, total
}

// allocateFile makes a file that takes n bytes of its disk.
func allocateFile(t *testing.T, path string, n int64) {
	t.Helper()
	f, err := mmaplog.OS.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err == nil {
		err = errors.Join(f.Allocate(0, n), f.Close())
	}
	if err != nil {
		t.Fatal(err)
	}
}

// watermark is how full, in percent, the disk may be for a broker that leaves a tenth of smallDiskMiB free.
func watermark(t *testing.T, disk string) string {
	_, total := space(t, disk)
	return fmt.Sprint(100 - max(1, 10*smallDiskMiB<<20/total))
}
