package mmaplog

import (
	"bytes"
	"errors"
	"io"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/leasemq/leasemq/codec"
)

const sparseSegmentBytes = 128 << 20

// killedLog is a log on the disk with one record in a large segment, and the file of that.
func killedLog(t *testing.T, mode IOMode) (Options, *os.File, kept) {
	o := smallOptions(OS, mode)
	o.Dir, o.SegmentBytes = t.TempDir(), sparseSegmentBytes
	r, _ := open(t, o)
	record := r.add(100)
	r.commitAll()
	r.Abort()
	f, err := os.OpenFile(filepath.Join(r.dir, segmentName(0)), os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { f.Close() })
	return o, f, record
}

func TestAStartLeavesAloneWhatWasOnlyAllocated(t *testing.T) {
	eachIO(t, func(t *testing.T, mode IOMode) {
		o, f, _ := killedLog(t, mode)
		written := func() (all int64) {
			if err := eachWritten(f, 0, sparseSegmentBytes, func(_, n int64) error { all += n; return nil }); err != nil {
				t.Fatal(err)
			}
			return all
		}
		var fs unix.Statfs_t
		if err := unix.Statfs(o.Dir, &fs); err != nil {
			t.Fatal(err)
		}
		if written() > sparseSegmentBytes/4 || fs.Type == unix.TMPFS_MAGIC { // tmpfs counts what was read as written
			t.Skip("this file system does not tell what was only allocated")
		}
		if _, err := io.Copy(io.Discard, f); err != nil { // as a check of the log does, or a copy
			t.Fatal(err)
		}
		r, k := open(t, o)
		defer r.Close()
		if n := written(); n > sparseSegmentBytes/2 || len(k.own()) != 1 {
			t.Errorf("%d bytes of the segment are written after a start with %d records", n, len(k.own()))
		}
	})
}

func TestAPromiseIsFoundBehindWhatWasOnlyAllocated(t *testing.T) {
	for _, onDisk := range []bool{false, true} {
		const at = sparseSegmentBytes - 3<<20 - 8
		o, f, record := killedLog(t, IOStaged)
		far := bytes.Clone(record.raw)
		reseal(far, func(h *codec.Header) { h.Position, h.Synced = at, at })
		if _, err := f.WriteAt(far, at); err != nil {
			t.Fatal(err)
		}
		if onDisk {
			if err := f.Sync(); err != nil {
				t.Fatal(err)
			}
			evict(f, 0, sparseSegmentBytes)
		}
		_, _, err := tryOpen(t, o)
		if damage, ok := errors.AsType[*DamageError](err); !ok || damage.Promise != at {
			t.Fatalf("on the disk: %t: %v", onDisk, err)
		}
	}
}
