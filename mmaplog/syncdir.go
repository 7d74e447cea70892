package mmaplog

import (
	"errors"
	"os"
	"path/filepath"
)

// SyncDir makes the entries of the directory dir durable, which is needed after creating or renaming a file in it. If
// the file system cannot sync a directory, SyncDir tries to sync the whole file system, and returns an error for which
// NoDirSync is true.
func SyncDir(dir string) error {
	d, err := os.Open(filepath.Clean(dir))
	if err != nil {
		return err
	}
	err = d.Sync()
	if NoDirSync(err) {
		if all := syncFileSystem(d); all != nil && !NoDirSync(all) {
			err = all
		}
	}
	return errors.Join(err, d.Close())
}
