package filemap

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/internal/testing/testwait"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// mountExt4 returns a new file system on a loop device, whose image lies in the directory below.
func mountExt4(t *testing.T, below, size string) string {
	testsize.NeedPrograms(t, "sh", "mkfs.ext4", "mount", "fsfreeze", "timeout", "cat")
	dir := t.TempDir()
	const script = `mkfs.ext4 -q -E lazy_itable_init=0 "$0" $1 && mount -o loop,strictatime "$0" "$2"`
	if out, err := exec.Command("sh", "-c", script, filepath.Join(below, "image"), size, dir).CombinedOutput(); err != nil {
		t.Skipf("cannot mount a small file system: %v\n%s", err, out)
	}
	t.Cleanup(func() { unix.Unmount(dir, unix.MNT_DETACH) })
	return dir
}

func allocatedFile(t *testing.T, dir string) *os.File {
	f, err := os.Create(filepath.Join(dir, "file"))
	must(t, err)
	t.Cleanup(func() { f.Close() })
	must(t, Allocate(f, 0, pageBytes))
	return f
}

// frozen is a frozen file system. Another process thaws it, after a timeout at the latest, because this one may be stuck.
type frozen struct {
	thaw       func()
	thawedPath string // exists after the thaw
}

func freeze(t *testing.T, dir string) frozen {
	thawedPath := filepath.Join(t.TempDir(), "thawed")
	cmd := exec.Command("sh", "-c", `timeout 20 cat; : >"$1"; fsfreeze -u "$0"`, dir, thawedPath)
	input, err := cmd.StdinPipe()
	must(t, err)
	must(t, cmd.Start())
	thaw := func() { input.Close(); cmd.Wait() }
	t.Cleanup(thaw)
	must(t, exec.Command("fsfreeze", "-f", dir).Run())
	return frozen{thaw, thawedPath}
}

// wantOnlyItsGoroutineBlocked runs call until it waits for the disk or returns, and checks that the process can still map
// memory and collect garbage. It then thaws the file system.
func (f frozen) wantOnlyItsGoroutineBlocked(t *testing.T, call func() error) {
	thread, result := make(chan int), make(chan error, 1)
	go func() {
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		thread <- unix.Gettid()
		result <- call()
	}()
	statPath := fmt.Sprintf("/proc/self/task/%d/stat", <-thread)
	testwait.Until(t, "the call to wait or to return", func() bool {
		stat, _ := os.ReadFile(statPath)
		return len(result) > 0 || bytes.Contains(stat, []byte(") D "))
	})
	CanPopulate() // maps and unmaps a page
	runtime.GC()
	if _, err := os.Stat(f.thawedPath); err == nil {
		t.Error("the process was blocked until the file system was thawed")
	}
	f.thaw()
	must(t, <-result)
}

// stallCommit stalls the device of f, whose image lies in the file system below, while the journal commits f's inode.
func stallCommit(t *testing.T, f *os.File, below string) frozen {
	var stat unix.Stat_t
	must(t, unix.Fstat(int(f.Fd()), &stat))
	inflightPath := fmt.Sprintf("/sys/dev/block/%d:%d/inflight", unix.Major(uint64(stat.Dev)), unix.Minor(uint64(stat.Dev)))
	if _, err := os.Stat(inflightPath); err != nil {
		t.Skip(err)
	}
	must(t, unix.Syncfs(int(f.Fd())))
	stalled := freeze(t, below)
	must(t, f.Chmod(0o600))
	go f.Sync()
	testwait.Until(t, "the commit to reach the device", func() bool {
		readsAndWrites, err := os.ReadFile(inflightPath)
		must(t, err)
		return strings.Fields(string(readsAndWrites))[1] != "0"
	})
	var began, now unix.Timespec
	must(t, unix.ClockGettime(unix.CLOCK_REALTIME, &began))
	testwait.Until(t, "the clock of file times to tick", func() bool {
		must(t, unix.ClockGettime(unix.CLOCK_REALTIME_COARSE, &now))
		return now.Nano() > began.Nano()
	})
	return stalled
}

func mapFile(t *testing.T, f *os.File) *Mapping {
	m, err := Map(f)
	must(t, err)
	t.Cleanup(func() { m.Unmap() })
	return m
}

func TestWriteToAFrozenFileSystemBlocksOnlyItsGoroutine(t *testing.T) {
	dir := mountExt4(t, t.TempDir(), "8M")
	m := mapFile(t, allocatedFile(t, dir))
	freeze(t, dir).wantOnlyItsGoroutineBlocked(t, func() error { return m.Write([]byte("job"), 0) })
}

func TestWriteToAStalledDeviceBlocksOnlyItsGoroutine(t *testing.T) {
	below := mountExt4(t, t.TempDir(), "16M")
	f := allocatedFile(t, mountExt4(t, below, "8M"))
	m := mapFile(t, f)
	stallCommit(t, f, below).wantOnlyItsGoroutineBlocked(t, func() error { return m.Write([]byte("job"), 0) })
	if !bytes.HasPrefix(m.Bytes(), []byte("job")) {
		t.Errorf("the file begins with %q", m.Bytes()[:3])
	}
}

func TestMapOnAStalledDeviceDoesNotBlockTheProcess(t *testing.T) {
	below := mountExt4(t, t.TempDir(), "16M")
	f := allocatedFile(t, mountExt4(t, below, "8M"))
	stallCommit(t, f, below).wantOnlyItsGoroutineBlocked(t, func() error {
		m, err := Map(f)
		if err != nil {
			return err
		}
		return m.Unmap()
	})
}

func TestWriteToATruncatedFileIsNotLost(t *testing.T) {
	f, err := os.Create(filepath.Join(t.TempDir(), "file"))
	must(t, err)
	defer f.Close()
	must(t, f.Truncate(pageBytes))
	m := mapFile(t, f)
	must(t, f.Truncate(0))
	must(t, m.Write([]byte("job"), 0))
	if got, err := os.ReadFile(f.Name()); string(got) != "job" {
		t.Errorf("the file holds %q (error: %v)", got, err)
	}
}
