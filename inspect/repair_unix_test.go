//go:build unix

package inspect_test

import (
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/leasemq/leasemq/inspect"
)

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
