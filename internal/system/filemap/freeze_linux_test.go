package filemap

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/internal/testing/testwait"
)

func TestProcessCanMapMemoryWhilePopulateWaitsForAFrozenFileSystem(t *testing.T) {
	testsize.NeedPrograms(t, "sh", "mkfs.ext4", "mount", "fsfreeze", "timeout", "cat")
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	image, dir := filepath.Join(t.TempDir(), "image"), t.TempDir()
	if out, err := exec.Command("sh", "-c", `mkfs.ext4 -q "$0" 8M && mount -o loop "$0" "$1"`, image, dir).CombinedOutput(); err != nil {
		t.Skipf("cannot mount a small file system: %v\n%s", err, out)
	}
	defer unix.Unmount(dir, unix.MNT_DETACH)
	f, err := os.Create(filepath.Join(dir, "file"))
	must(err)
	defer f.Close()
	must(Allocate(f, 0, pageBytes))
	m, err := Map(f)
	must(err)
	defer m.Unmap()

	// Another process thaws the file system when its input ends, or after a timeout, because this process may be stuck.
	thawed := filepath.Join(t.TempDir(), "thawed")
	thaw := exec.Command("sh", "-c", `timeout 20 cat; : >"$1"; fsfreeze -u "$0"`, dir, thawed)
	input, err := thaw.StdinPipe()
	must(err)
	must(thaw.Start())
	defer thaw.Wait()
	defer input.Close()
	must(exec.Command("fsfreeze", "-f", dir).Run())

	thread, populated := make(chan int), make(chan error, 1)
	go func() {
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		thread <- unix.Gettid()
		populated <- m.Populate(0, pageBytes)
	}()
	statPath := fmt.Sprintf("/proc/self/task/%d/stat", <-thread)
	testwait.Until(t, "Populate to wait for the file system", func() bool {
		stat, _ := os.ReadFile(statPath)
		return bytes.Contains(stat, []byte(") D "))
	})
	CanPopulate() // maps and unmaps a page
	if _, err := os.Stat(thawed); err == nil {
		t.Error("the process could not map memory until the file system was thawed")
	}
	input.Close()
	must(<-populated)
}
