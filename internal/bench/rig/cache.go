package rig

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
)

// DropCache evicts the files in dir, and no others, from the page cache. It returns the method that it used.
func DropCache(dir string) (how string, err error) {
	err = filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err == nil && d.Type().IsRegular() {
			err = flushAndEvict(path)
		}
		if path != dir && errors.Is(err, fs.ErrNotExist) { // a running broker has removed the file
			return nil
		}
		return err
	})
	if err != nil {
		return "", fmt.Errorf("bench: the cache cannot be dropped: %w", err)
	}
	return "cold (fadvise)", nil
}

// flushAndEvict flushes the file first, because the kernel does not evict dirty pages.
func flushAndEvict(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	if err := SyncData(f); err != nil {
		return err
	}
	return evictFromCache(f)
}
