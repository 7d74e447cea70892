//go:build unix

package inspect_test

import (
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/leasemq/leasemq/internal/admin/inspect"
	"github.com/leasemq/leasemq/mmaplog"
)

// Root may lack the capability to open another user's file, so a broker must keep its lock file.
func TestBrokerThatRunsAsRootKeepsItsLockFile(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root can give a file to another user")
	}
	dir := t.TempDir()
	if err := os.Chown(dir, 54321, 54322); err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(dir, "LOCK")
	lock, err := mmaplog.OS.Lock(path)
	if err != nil {
		t.Fatal(err)
	}
	defer lock.Close()
	if info, err := os.Stat(path); err != nil || info.Sys().(*syscall.Stat_t).Uid != 0 {
		t.Errorf("the lock file does not belong to root: %v", err)
	}
}

func TestRepairByRootKeepsTheOwnerOfTheDirectory(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root can give a file to another user")
	}
	const user, group = 54321, 54322
	for name, plan := range map[string]func(*testing.T, *rig) *inspect.Plan{
		"a damaged header": func(t *testing.T, r *rig) *inspect.Plan {
			path, _ := r.segmentOf(64)
			flip(t, path, 5)
			return r.plan(0)
		},
		"a cut that replaces the oldest segment": func(t *testing.T, r *rig) *inspect.Plan {
			first, _ := r.segmentOf(64)
			remove(t, first)
			p := r.plan(segmentBytes + 64)
			p.Uncovered = false // as with a snapshot at the beginning of that segment
			return p
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, nil)
			r.fill("jobs", 3)
			r.kill()
			remove(t, r.path("LOCK"))
			forEachFile := func(do func(path string, owner *syscall.Stat_t) error) {
				if err := filepath.Walk(r.path(), func(path string, info fs.FileInfo, err error) error {
					if err != nil {
						return err
					}
					return do(path, info.Sys().(*syscall.Stat_t))
				}); err != nil {
					t.Fatal(err)
				}
			}
			forEachFile(func(path string, _ *syscall.Stat_t) error { return os.Chown(path, user, group) })

			if d := r.repair(plan(t, r)); len(d.Headings)+len(d.Moved) == 0 {
				t.Fatal("the repair has changed nothing")
			}
			forEachFile(func(path string, owner *syscall.Stat_t) error {
				if owner.Uid != user || owner.Gid != group {
					t.Errorf("%s belongs to %d:%d", path, owner.Uid, owner.Gid)
				}
				return nil
			})
		})
	}
}
