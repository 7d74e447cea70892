//go:build unix

package fileowner

import (
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
)

// Inherit gives path, and everything below it, the owner and the group of its parent directory. It does so only if the
// process runs as root, and only for files that belong to root.
func Inherit(path string) error {
	if os.Geteuid() != 0 {
		return nil
	}
	parent, err := os.Stat(filepath.Dir(path))
	if err != nil {
		return err
	}
	owner := parent.Sys().(*syscall.Stat_t)
	return filepath.Walk(path, func(path string, info fs.FileInfo, err error) error {
		if err != nil || info.Sys().(*syscall.Stat_t).Uid != 0 {
			return err
		}
		return os.Lchown(path, int(owner.Uid), int(owner.Gid))
	})
}
