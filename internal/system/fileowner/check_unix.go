//go:build unix

package fileowner

import (
	"fmt"
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"
)

// HiddenFrom reports whether the owner of a data directory, who runs its broker, lacks permission to read file. It also
// returns the directory's owner and group. It checks only when root runs the command, since root can read the file
// regardless.
func HiddenFrom(dataDir, file string) (owner, group string, hidden bool) {
	dir, errDir := os.Stat(dataDir)
	info, err := os.Stat(file)
	if errDir != nil || err != nil || os.Geteuid() != 0 {
		return "", "", false
	}
	has, hasFile := dir.Sys().(*syscall.Stat_t), info.Sys().(*syscall.Stat_t)
	if has.Uid == 0 {
		return "", "", false
	}
	owner, group = strconv.Itoa(int(has.Uid)), strconv.Itoa(int(has.Gid))
	groups := []string{group}
	if u, err := user.LookupId(owner); err == nil {
		owner = u.Username
		if all, err := u.GroupIds(); err == nil {
			groups = append(groups, all...)
		}
	}
	if g, err := user.LookupGroupId(group); err == nil {
		group = g.Name
	}
	readable := os.FileMode(0o004)
	switch {
	case hasFile.Uid == has.Uid:
		readable = 0o400
	case slices.Contains(groups, strconv.Itoa(int(hasFile.Gid))):
		readable = 0o040
	}
	return owner, group, info.Mode().Perm()&readable == 0
}

// RefuseRoot returns an error if root is about to write in the data directory of another user, whose broker could not
// open the files that root creates. A lock file that belongs to root shows that root is the directory's usual user.
func RefuseRoot(dataDir string) error {
	info, err := os.Stat(filepath.Join(dataDir, "LOCK"))
	if err != nil {
		info, err = os.Stat(dataDir)
	}
	if err != nil || os.Geteuid() != 0 || info.Sys().(*syscall.Stat_t).Uid == 0 {
		return nil
	}
	owner := strconv.Itoa(int(info.Sys().(*syscall.Stat_t).Uid))
	sudoUser := "'#" + owner + "'"
	if u, err := user.LookupId(owner); err == nil {
		owner, sudoUser = u.Username, u.Username
	}
	return fmt.Errorf("--data %s belongs to the user %s, who could not open the files that root creates. "+
		"Put sudo -u %s before this command, or give the directory to root with chown -R", dataDir, owner, sudoUser)
}

// IsForeignVolume reports whether dir is a mount point that the user of this process does not own.
func IsForeignVolume(dir string) bool {
	var own, parent syscall.Stat_t
	if syscall.Stat(dir, &own) != nil || syscall.Stat(dir+"/..", &parent) != nil {
		return false
	}
	return own.Dev != parent.Dev && int(own.Uid) != os.Geteuid()
}
