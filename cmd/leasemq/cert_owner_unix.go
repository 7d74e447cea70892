//go:build unix

package main

import (
	"os"
	"syscall"
)

// shareWithGroup durably lets the group of dir read file, if root runs the command and the group is not root's. The
// broker belongs to the group of its configuration directory, so it can then read a key that root creates there.
func shareWithGroup(dir, file string) error {
	info, err := os.Stat(dir)
	if err != nil || os.Geteuid() != 0 {
		return err
	}
	has := info.Sys().(*syscall.Stat_t)
	if has.Gid == 0 {
		return nil
	}
	f, err := os.Open(file)
	if err != nil {
		return err
	}
	defer f.Close()
	if err := f.Chown(-1, int(has.Gid)); err != nil {
		return err
	}
	if err := f.Chmod(0o640); err != nil {
		return err
	}
	return f.Sync()
}
