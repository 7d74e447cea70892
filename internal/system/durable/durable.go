// Package durable creates small files and directories that survive a power loss.
package durable

import (
	"cmp"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/leasemq/leasemq/internal/system/fileowner"
	"github.com/leasemq/leasemq/mmaplog"
)

// WriteFile creates or replaces a file that only its owner can read. After a crash, the file is either unchanged or
// complete, and a file with the suffix ".tmp" may remain beside it.
func WriteFile(path string, content []byte) error { return WriteFileMode(path, content, 0o600) }

// WriteFileMode is WriteFile for a file with the given permissions.
func WriteFileMode(path string, content []byte, mode fs.FileMode) error {
	tmp := path + ".tmp"
	if err := os.Remove(tmp); err != nil && !errors.Is(err, fs.ErrNotExist) { // it would keep its permissions
		return err
	}
	f, err := os.OpenFile(tmp, os.O_CREATE|os.O_EXCL|os.O_WRONLY, mode)
	if err != nil {
		return err
	}
	if _, err = f.Write(content); err == nil {
		err = f.Sync()
	}
	if err = cmp.Or(err, f.Close()); err == nil {
		err = os.Rename(tmp, path)
	}
	if err != nil {
		os.Remove(tmp)
		return err
	}
	return SyncDir(filepath.Dir(path))
}

// EnsureFile creates an empty file, unless the file exists. It then keeps its content. If root creates the file,
// it goes to the owner of its directory where possible.
func EnsureFile(path string) error {
	if _, err := os.Stat(path); err == nil {
		return nil
	}
	if err := WriteFile(path, nil); err != nil {
		return err
	}
	_ = fileowner.Inherit(path) // an empty file serves its purpose even if it is unreadable
	return nil
}

// MkdirAll creates a directory that only its owner can enter, and any missing parents. It flushes the name of each
// directory that it creates.
func MkdirAll(dir string) error {
	dir = filepath.Clean(dir)
	parent := filepath.Dir(dir)
	if _, err := os.Stat(dir); !errors.Is(err, fs.ErrNotExist) || parent == dir {
		return os.MkdirAll(dir, 0o700) // it reports a path that is not a directory
	}
	if err := MkdirAll(parent); err != nil {
		return err
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	if err := SyncDir(parent); !errors.Is(err, fs.ErrPermission) { // a directory can be writable but not readable
		return err
	}
	return nil
}

// SyncDir flushes the names in a directory. If the file system cannot do that, SyncDir flushes the whole file system
// instead.
func SyncDir(dir string) error {
	if err := syncDir(dir); !mmaplog.NoDirSync(err) {
		return err
	}
	return nil
}

// syncDir is a variable so that tests can see which directories are flushed.
var syncDir = mmaplog.SyncDir
