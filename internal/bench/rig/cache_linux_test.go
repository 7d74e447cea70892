package rig

import (
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"
)

func TestDropCacheEvictsOnlyItsOwnFiles(t *testing.T) {
	write := func() *os.File {
		f, err := os.Create(filepath.Join(t.TempDir(), "file"))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { f.Close() })
		if _, err := f.Write(make([]byte, 1<<20)); err != nil {
			t.Fatal(err)
		}
		return f
	}
	cachedPages := func(f *os.File) uint64 {
		var stat unix.Cachestat_t
		if err := unix.Cachestat(uint(f.Fd()), &unix.CachestatRange{}, &stat, 0); err != nil {
			t.Skipf("cachestat needs Linux 6.5: %v", err)
		}
		return stat.Cache
	}
	own, other := write(), write()
	dir := filepath.Dir(own.Name())
	var system unix.Statfs_t
	if err := unix.Statfs(dir, &system); err != nil {
		t.Fatal(err)
	}
	if cachedPages(own) == 0 || system.Type == unix.TMPFS_MAGIC {
		t.Skip("this file system has no page cache that can be evicted")
	}
	if _, err := DropCache(dir); err != nil {
		t.Fatal(err)
	}
	if cachedPages(own) != 0 || cachedPages(other) == 0 {
		t.Errorf("%d pages of its own file and %d of another file are cached", cachedPages(own), cachedPages(other))
	}
}
