package mmaplog

import (
	"bytes"
	"io"
	"os"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/leasemq/internal/system/filemap"
)

// sizedFS is the real file system with a chosen amount of free space.
type sizedFS struct {
	FS
	free    atomic.Int64
	dirSync error
}

func (s *sizedFS) Space(string) (free, total int64, err error) { return s.free.Load(), 1 << 40, nil }

func (s *sizedFS) SyncDir(dir string) error {
	if s.dirSync != nil {
		return s.dirSync
	}
	return s.FS.SyncDir(dir)
}

const shrunkSegmentBytes = 3 * shrinkStepBytes

// withOldSegment runs a test on a fake clock, with an open log whose first segment, at path, can be deleted.
func withOldSegment(t *testing.T, test func(t *testing.T, r *rig, fs *sizedFS, path string)) {
	fs := &sizedFS{FS: OS}
	fs.free.Store(1 << 39)
	o := smallOptions(fs, IOStaged)
	o.Dir, o.SegmentBytes = t.TempDir(), shrunkSegmentBytes
	r, _ := open(t, o)
	for r.geo.segment(r.Appended()) < 1 {
		r.add(60_000)
	}
	if err := r.Close(); err != nil {
		t.Fatal(err)
	}
	synctest.Test(t, func(t *testing.T) {
		r, _, err := openOnly(t, o)
		if err != nil {
			t.Fatal(err)
		}
		defer r.Close()
		test(t, r, fs, filepath.Join(r.dir, segmentName(0)))
	})
}

func removeOldSegment(t *testing.T, r *rig) {
	t.Helper()
	if n, _, err := r.RemoveBefore(shrunkSegmentBytes); n != 1 || err != nil {
		t.Fatalf("%d segments were removed: %v", n, err)
	}
}

// expectOccupied checks the size of the deleted files that the log keeps open, and that Space counts them as free.
func expectOccupied(t *testing.T, r *rig, fs *sizedFS, want int64) {
	t.Helper()
	synctest.Wait()
	var got int64
	descriptors, _ := filepath.Glob("/proc/self/fd/*")
	for _, descriptor := range descriptors {
		if name, _ := os.Readlink(descriptor); name == filepath.Join(r.dir, segmentName(0))+" (deleted)" {
			info, err := os.Stat(descriptor)
			if err != nil {
				t.Fatal(err)
			}
			got += info.Size()
		}
	}
	if free, _, _ := r.Space(); got != want || free != fs.free.Load()+want {
		t.Fatalf("the deleted segment occupies %d bytes, and Space adds %d; want %d", got, free-fs.free.Load(), want)
	}
}

func TestDeletedSegmentIsFreedInSteps(t *testing.T) {
	withOldSegment(t, func(t *testing.T, r *rig, fs *sizedFS, path string) {
		removeOldSegment(t, r)
		if _, err := os.Stat(path); !isNotExist(err) {
			t.Fatalf("the segment still has its name: %v", err)
		}
		r.shrinker.mu.Lock()
		unshared := isUnshared(r.shrinker.files[0].file)
		r.shrinker.mu.Unlock()
		if !unshared {
			t.Skip("this file system does not reveal who uses a file")
		}
		for left := int64(shrunkSegmentBytes); left >= 0; left -= shrinkStepBytes {
			expectOccupied(t, r, fs, left)
			time.Sleep(shrinkEvery)
		}
	})
}

func TestDeletedSegmentIsFreedAtOnce(t *testing.T) {
	for name, remove := range map[string]func(t *testing.T, r *rig, fs *sizedFS){
		"on a nearly full disk": func(t *testing.T, r *rig, fs *sizedFS) {
			fs.free.Store(shrinkSpareBytes)
			removeOldSegment(t, r)
		},
		"when the disk fills up": func(t *testing.T, r *rig, fs *sizedFS) {
			removeOldSegment(t, r)
			synctest.Wait()
			fs.free.Store(0)
			time.Sleep(shrinkEvery)
		},
		"when the deletion may not be durable": func(t *testing.T, r *rig, fs *sizedFS) {
			fs.dirSync = syscall.EINVAL
			removeOldSegment(t, r)
		},
		"when the log is closed": func(t *testing.T, r *rig, _ *sizedFS) {
			removeOldSegment(t, r)
			r.Close()
		},
	} {
		t.Run(name, func(t *testing.T) {
			withOldSegment(t, func(t *testing.T, r *rig, fs *sizedFS, _ string) {
				remove(t, r, fs)
				expectOccupied(t, r, fs, 0)
			})
		})
	}
}

func TestDeletedSegmentStaysWholeForItsOtherUsers(t *testing.T) {
	must := func(t *testing.T, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	for name, use := range map[string]func(t *testing.T, r *rig, path string) (read func() ([]byte, error)){
		"a hard link": func(t *testing.T, _ *rig, path string) func() ([]byte, error) {
			link := filepath.Join(t.TempDir(), "link")
			must(t, os.Link(path, link))
			return func() ([]byte, error) { return os.ReadFile(link) }
		},
		"a copy in progress": func(t *testing.T, _ *rig, path string) func() ([]byte, error) {
			f, err := os.Open(path)
			must(t, err)
			return func() ([]byte, error) { defer f.Close(); return io.ReadAll(f) }
		},
		"a read of the log": func(t *testing.T, r *rig, _ string) func() ([]byte, error) {
			o := r.tryOpenAt(0)
			return func() ([]byte, error) {
				defer o.release()
				b := make([]byte, shrunkSegmentBytes)
				return b, o.readAt(b, 0)
			}
		},
		"a mapping without a descriptor": func(t *testing.T, _ *rig, path string) func() ([]byte, error) {
			f, err := os.OpenFile(path, os.O_RDWR, 0)
			must(t, err)
			defer f.Close()
			m, err := filemap.Map(f)
			must(t, err)
			return func() ([]byte, error) { defer m.Unmap(); return bytes.Clone(m.Bytes()), nil }
		},
	} {
		t.Run(name, func(t *testing.T) {
			withOldSegment(t, func(t *testing.T, r *rig, fs *sizedFS, path string) {
				want, err := os.ReadFile(path)
				must(t, err)
				read := use(t, r, path)
				removeOldSegment(t, r)
				time.Sleep(time.Second)
				if got, err := read(); err != nil || !bytes.Equal(got, want) {
					t.Fatalf("%d of %d bytes were read, or they have changed: %v", len(got), len(want), err)
				}
				expectOccupied(t, r, fs, 0)
			})
		})
	}
}

func TestMappedFileOnOverlayfsIsShared(t *testing.T) {
	dir := t.TempDir()
	layers := "lowerdir=" + t.TempDir() + ",upperdir=" + t.TempDir() + ",workdir=" + t.TempDir()
	if err := syscall.Mount("overlay", dir, "overlay", 0, layers); err != nil {
		t.Skipf("overlayfs cannot be mounted here: %v", err)
	}
	defer syscall.Unmount(dir, syscall.MNT_DETACH)

	path := filepath.Join(dir, "segment")
	reader, err := os.Create(path)
	if err != nil {
		t.Fatal(err)
	}
	if err := reader.Truncate(shrinkStepBytes); err != nil {
		t.Fatal(err)
	}
	mapping, err := filemap.Map(reader)
	reader.Close()
	if err != nil {
		t.Fatal(err)
	}
	defer mapping.Unmap()

	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if err := os.Remove(path); err != nil {
		t.Fatal(err)
	}
	if isUnshared(f) {
		t.Fatal("the file would be shrunk under its mapping")
	}
}
