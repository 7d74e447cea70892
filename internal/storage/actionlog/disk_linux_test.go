package actionlog

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"
)

// TestDiskWithoutSpace: an entry that did not fit whole leaves nothing in the file, and is written when there is space.
func TestDiskWithoutSpace(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root can mount a small file system")
	}
	disk := t.TempDir()
	if out, err := exec.Command("mount", "-t", "tmpfs", "-o", "size=64k", "tmpfs", disk).CombinedOutput(); err != nil {
		t.Skipf("mount is not possible here: %v\n%s", err, out)
	}
	t.Cleanup(func() {
		if out, err := exec.Command("umount", disk).CombinedOutput(); err != nil {
			t.Errorf("umount: %v\n%s", err, out)
		}
	})
	synctest.Test(t, func(t *testing.T) {
		l := open(t, Options{Dir: filepath.Join(disk, "actions")})
		l.Note(release(0, 0))
		time.Sleep(time.Second)
		others := filepath.Join(disk, "others")
		if err := os.WriteFile(others, make([]byte, 1<<20), 0o600); err == nil {
			t.Fatal("the disk is not full")
		}
		const entries = 100 // more than the rest of the file's last block holds
		for i := range entries {
			l.Note(release(uint64(i+1), i+1))
		}
		time.Sleep(time.Second)
		text, err := os.ReadFile(fileName(l.o.Dir, 1))
		if err != nil || bytes.Count(text, []byte("\n")) != 1 || text[len(text)-1] != '\n' {
			t.Errorf("%v; on a full disk the file has %d bytes", err, len(text))
		}
		if got, damaged := all(t, l, Filter{}, 1000); len(got) != entries+1 || damaged != 0 {
			t.Errorf("on a full disk: %d entries, %d damaged", len(got), damaged)
		}
		if err := os.Remove(others); err != nil {
			t.Fatal(err)
		}
		time.Sleep(retryAfter + time.Second)
		if got, damaged := all(t, l, Filter{}, 1000); len(got) != entries+1 || damaged != 0 || l.Written() != entries+1 || l.Lost() != 0 {
			t.Errorf("with space: %d entries, %d damaged, %d written, %d lost", len(got), damaged, l.Written(), l.Lost())
		}
	})
}
