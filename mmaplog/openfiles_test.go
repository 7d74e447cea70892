package mmaplog

import (
	"bytes"
	"context"
	"errors"
	"io/fs"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/leasemq/leasemq/internal/testing/testsize"
)

// countedFS counts the files that are open.
type countedFS struct {
	FS
	open, most atomic.Int64
}

type countedFile struct {
	File
	fs     *countedFS
	closed atomic.Bool
}

func (c *countedFS) OpenFile(name string, flag int, perm fs.FileMode) (File, error) {
	f, err := c.FS.OpenFile(name, flag, perm)
	if err != nil {
		return nil, err
	}
	for n := c.open.Add(1); ; {
		if most := c.most.Load(); n <= most || c.most.CompareAndSwap(most, n) {
			return &countedFile{File: f, fs: c}, nil
		}
	}
}

func (f *countedFile) Close() error {
	if !f.closed.Swap(true) {
		f.fs.open.Add(-1)
	}
	return f.File.Close()
}

// A log of any length needs few descriptors: while it is written, read at many places at once, recovered, and read
// without a broker.
func TestFewFilesAreOpen(t *testing.T) {
	eachIO(t, func(t *testing.T, mode IOMode) {
		const segments, kept = 300, 10
		disk := newMemFS()
		counted := &countedFS{FS: disk}
		o := smallOptions(counted, mode)
		o.OpenSegments = kept
		atMost := func(when string, most int64) {
			t.Helper()
			if n := counted.most.Load(); n > most {
				t.Errorf("%s: %d files were open", when, n)
			}
		}
		closed := func(when string) {
			t.Helper()
			if n := counted.open.Load(); n != 0 {
				t.Errorf("%s: %d files are open", when, n)
			}
			counted.most.Store(0)
		}
		// Given a log of many segments,
		r, _ := open(t, o)
		for r.geo.segment(r.appender.head) < segments {
			r.add(30_000)
		}
		r.commitAll()
		// when readers read everywhere,
		var readers sync.WaitGroup
		for i := range 4 {
			readers.Go(func() {
				rnd := rand.New(rand.NewPCG(1, uint64(i)))
				for range testsize.Choose(500, 500, 3000) {
					k := r.appended[rnd.IntN(len(r.appended))]
					got := make([]byte, len(k.raw))
					ok, err := r.TryRead(got, k.header.Position)
					if err == nil && !ok {
						err = r.ReadAt(got, k.header.Position)
					}
					if err != nil || !bytes.Equal(got, k.raw) {
						t.Errorf("read of %d: %v", k.header.Position, err)
						return
					}
				}
			})
		}
		readers.Wait()
		if err := r.Scan(context.Background(), r.First(), r.Appended(), ignoreRecord); err != nil {
			t.Error(err)
		}
		// then few files are open; likewise when it starts again,
		atMost("written and read", kept+20)
		if err := r.Close(); err != nil {
			t.Fatal(err)
		}
		closed("after Close")
		again, k := open(t, o)
		sameRecords(t, k.own(), r.appended)
		atMost("recovered", 20)
		again.Abort()
		closed("after Abort")
		// and for a reader without a broker.
		if tail, _ := readAll(t, counted, 0); !(tail.Damage == nil && tail.Records >= int64(len(r.appended))) {
			t.Errorf("%+v", tail)
		}
		atMost("read offline", maxKeptFiles+5)
		closed("after a Reader")
	})
}

// When no file can be opened for want of a descriptor the log waits: it starts late, reads late, and does not fail.
func TestNoDescriptorIsFree(t *testing.T) {
	eachIO(t, func(t *testing.T, mode IOMode) {
		disk := newMemFS()
		var refused atomic.Int64
		refuse := func(n int64, ops ...string) {
			refused.Store(0)
			disk.SetFault(func(op, _ string) error {
				for _, some := range ops {
					if op == some && refused.Add(1) <= n {
						return &fs.PathError{Op: "open", Path: "x", Err: syscall.EMFILE}
					}
				}
				return nil
			})
		}
		all := []string{"open", "openread", "syncdir"}
		refuse(3, all...)
		r, _ := open(t, smallOptions(disk, mode))
		for range 3 { // each of the operations that make a segment is refused once
			refuse(4, all...)
			for n := r.prepared.Load(); r.prepared.Load() < n+3; {
				r.add(20_000)
			}
			r.commitAll()
		}
		if err := r.Err(); err != nil {
			t.Fatal(err)
		}
		if err := r.Close(); err != nil {
			t.Fatal(err)
		}
		refuse(3, all...)
		again, k := open(t, smallOptions(disk, mode))
		defer again.Abort()
		sameRecords(t, k.own(), r.appended)
		refuse(3, "openread")
		first := r.appended[0]
		got := make([]byte, len(first.raw))
		if ok, err := again.TryRead(got, first.header.Position); ok || err != nil {
			t.Errorf("a read of what is not open: %v, %v", ok, err)
		}
		if err := again.ReadAt(got, first.header.Position); err != nil || !bytes.Equal(got, first.raw) {
			t.Errorf("a read while no descriptor is free: %v", err)
		}
		if refused.Load() <= 3 {
			t.Errorf("opened at attempt %d", refused.Load())
		}
	})
}

// A read that finds no descriptor ends when the broker stops, and says nothing about the record.
func TestStopWhileNoDescriptorIsFree(t *testing.T) { synctest.Test(t, testStopWhileNoDescriptorIsFree) }

func testStopWhileNoDescriptorIsFree(t *testing.T) {
	disk := newMemFS()
	r, _ := open(t, smallOptions(disk, IOStaged))
	for range 5 {
		r.add(30_000)
	}
	if err := r.Close(); err != nil {
		t.Fatal(err)
	}
	again, _ := open(t, smallOptions(disk, IOStaged))
	defer again.Abort()
	disk.SetFault(func(op, _ string) error {
		if op == "openread" {
			return syscall.ENFILE
		}
		return nil
	})
	again.StopWaiting()
	if err := again.ReadAt(make([]byte, 8), r.appended[0].header.Position); !errors.Is(err, ErrClosed) {
		t.Errorf("read: %v", err)
	}
}
