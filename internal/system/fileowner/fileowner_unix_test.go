//go:build unix

package fileowner

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

func TestInheritChangesOnlyTheFilesOfRoot(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root can give a file to another user")
	}
	const owner, other = 54321, 54322
	data := t.TempDir()
	dir := filepath.Join(data, "restored")
	ofRoot, ofOther, link := filepath.Join(dir, "a"), filepath.Join(dir, "b"), filepath.Join(dir, "link")
	outside := t.TempDir()
	if err := errors.Join(os.Chown(data, owner, owner), os.Mkdir(dir, 0o700), os.WriteFile(ofRoot, nil, 0o600),
		os.WriteFile(ofOther, nil, 0o600), os.Chown(ofOther, other, other), os.Symlink(outside, link), Inherit(dir)); err != nil {
		t.Fatal(err)
	}
	for path, want := range map[string]uint32{dir: owner, ofRoot: owner, ofOther: other, outside: 0} {
		var got syscall.Stat_t
		if err := syscall.Stat(path, &got); err != nil || got.Uid != want {
			t.Errorf("%s belongs to %d, want %d (%v)", path, got.Uid, want, err)
		}
	}
}
