package slowread

import (
	"bytes"
	"errors"
	"io"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/leasemq/leasemq/internal/testing/testsize"
	"github.com/leasemq/leasemq/mmaplog"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// coldFile returns a file that was flushed and evicted from the page cache.
func coldFile(t *testing.T, size int) (path string, content []byte) {
	path, content = filepath.Join(t.TempDir(), "file"), make([]byte, size)
	for i := range content {
		content[i] = byte(i * i >> 7)
	}
	f, err := mmaplog.OS.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	must(t, err)
	defer f.Close()
	_, err = f.WriteAt(content, 0)
	must(t, errors.Join(err, f.Sync()))
	f.Evict(0, 0)
	return path, content
}

func cachedPages(t *testing.T, path string, size int) int {
	f, err := os.Open(path)
	must(t, err)
	defer f.Close()
	mem, err := unix.Mmap(int(f.Fd()), 0, size, unix.PROT_READ, unix.MAP_SHARED)
	must(t, err)
	defer unix.Munmap(mem)
	pages := make([]byte, size/os.Getpagesize())
	_, _, errno := unix.Syscall(unix.SYS_MINCORE, uintptr(unsafe.Pointer(&mem[0])), uintptr(size), uintptr(unsafe.Pointer(&pages[0])))
	if errno != 0 {
		t.Skip(errno)
	}
	return len(pages) - bytes.Count(pages, []byte{0})
}

func TestReadsAnyRange(t *testing.T) {
	const size = 300_001
	path, content := coldFile(t, size)
	rnd := testsize.Rand(t)
	synctest.Test(t, func(t *testing.T) {
		f, err := New(t.Context(), mmaplog.OS).OpenFile(path, os.O_RDONLY, 0)
		must(t, err)
		defer f.Close()
		for range 50 {
			off, b := rnd.IntN(size+10), make([]byte, 1+rnd.IntN(1<<rnd.IntN(19)))
			want := content[min(off, size):min(off+len(b), size)]
			if n, err := f.ReadAt(b, int64(off)); !bytes.Equal(b[:n], want) || (err == io.EOF) != (n < len(b)) {
				t.Fatalf("a read of %d bytes at %d returns %d bytes and %v", len(b), off, n, err)
			}
		}
	})
}

func TestReadsSlowlyAndCachesNothing(t *testing.T) {
	path, _ := coldFile(t, BytesPerSecond)
	if cachedPages(t, path, BytesPerSecond) > 0 {
		t.Skip("this file system keeps its files in memory")
	}
	synctest.Test(t, func(t *testing.T) {
		f, err := New(t.Context(), mmaplog.OS).OpenFile(path, os.O_RDONLY, 0)
		must(t, err)
		defer f.Close()
		began := time.Now()
		_, err = f.ReadAt(make([]byte, BytesPerSecond), 0)
		must(t, err)
		if took, cached := time.Since(began), cachedPages(t, path, BytesPerSecond); took != time.Second || cached > 0 {
			t.Errorf("the read took %v and left %d pages in the cache", took, cached)
		}
	})
}
