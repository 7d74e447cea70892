package broker

import (
	"io"
	"io/fs"
	"log/slog"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/leasemq/leasemq/mmaplog"
	"github.com/leasemq/leasemq/protocol"
)

// unsyncedFS is the machine's file system without its flushes: in most tests nothing crashes, and they would mostly
// wait for the disk.
type unsyncedFS struct{ mmaplog.FS }

func (unsyncedFS) SyncDir(string) error { return nil }

func (f unsyncedFS) Traits(dir string) mmaplog.Traits {
	if x, ok := f.FS.(interface{ Traits(string) mmaplog.Traits }); ok {
		return x.Traits(dir)
	}
	return mmaplog.Traits{}
}

func (f unsyncedFS) OpenFile(name string, flag int, perm fs.FileMode) (mmaplog.File, error) {
	file, err := f.FS.OpenFile(name, flag, perm)
	if err != nil {
		return nil, err
	}
	return unsyncedFile{file}, nil
}

type unsyncedFile struct{ mmaplog.File }

func (unsyncedFile) Sync() error     { return nil }
func (unsyncedFile) Datasync() error { return nil }

// ReadNoWait reads as if the file were in the page cache, whichever file system holds it.
func (f unsyncedFile) ReadNoWait(b []byte, off int64) (int, error) {
	n, err := f.ReadAt(b, off)
	if err == io.EOF {
		err = nil
	}
	return n, err
}

// countdown is how many operations go well before one fails; 0: all do.
type countdown struct{ atomic.Int64 }

func (c *countdown) hit() bool {
	for {
		n := c.Load()
		if n <= 0 {
			return false
		}
		if c.CompareAndSwap(n, n-1) {
			if n == 1 {
				c.Store(-1)
			}
			return n == 1
		}
	}
}

// faultFS is the machine's file system, whose log files fail on request.
type faultFS struct {
	mmaplog.FS
	flush  atomic.Bool  // flushes give EIO
	full   atomic.Bool  // allocations give ENOSPC
	broken atomic.Int64 // reads of this byte of the first segment give EIO; 0: none
	hold   sync.RWMutex // flushes wait while it is held
}

func (f *faultFS) OpenFile(name string, flag int, perm fs.FileMode) (mmaplog.File, error) {
	file, err := f.FS.OpenFile(name, flag, perm)
	if err != nil {
		return nil, err
	}
	return &faultFile{file, f, filepath.Base(name) == filepath.Base(mmaplog.SegmentPath("", 0))}, nil
}

type faultFile struct {
	mmaplog.File
	fs      *faultFS
	isFirst bool
}

func (f *faultFile) ReadAt(b []byte, off int64) (int, error) {
	if at := f.fs.broken.Load(); f.isFirst && at > 0 && off <= at && at < off+int64(len(b)) {
		return 0, syscall.EIO
	}
	return f.File.ReadAt(b, off)
}

func (f *faultFile) ReadNoWait(b []byte, off int64) (int, error) {
	return 0, mmaplog.ErrWouldBlock // everything that is not in the ring is a worker's
}

func (f *faultFile) Datasync() error {
	f.fs.hold.RLock()
	defer f.fs.hold.RUnlock()
	if f.fs.flush.Load() {
		return syscall.EIO
	}
	return f.File.Datasync()
}

func (f *faultFile) Sync() error {
	if f.fs.flush.Load() {
		return syscall.EIO
	}
	return f.File.Sync()
}

func (f *faultFile) Allocate(off, n int64) error {
	if f.fs.full.Load() {
		return syscall.ENOSPC
	}
	return f.File.Allocate(off, n)
}

// stallFS is a file system whose writes wait while stall is held.
type stallFS struct {
	mmaplog.FS
	stall sync.RWMutex
}

func (f *stallFS) OpenFile(name string, flag int, perm fs.FileMode) (mmaplog.File, error) {
	file, err := f.FS.OpenFile(name, flag, perm)
	if err != nil {
		return nil, err
	}
	return &stallFile{file, f}, nil
}

type stallFile struct {
	mmaplog.File
	fs *stallFS
}

func (f *stallFile) WriteAt(b []byte, off int64) (int, error) {
	f.fs.stall.RLock()
	defer f.fs.stall.RUnlock()
	return f.File.WriteAt(b, off)
}

// blindFS does not give back what the files of the delay index hold.
type blindFS struct {
	mmaplog.FS
	blind atomic.Bool
}

func (f *blindFS) OpenFile(name string, flag int, perm fs.FileMode) (mmaplog.File, error) {
	file, err := f.FS.OpenFile(name, flag, perm)
	if err != nil || !strings.HasSuffix(name, ".run") {
		return file, err
	}
	return &blindFile{file, f}, nil
}

type blindFile struct {
	mmaplog.File
	fs *blindFS
}

func (f *blindFile) ReadAt(b []byte, off int64) (int, error) {
	if f.fs.blind.Load() && off > 0 { // the head can be read
		return 0, syscall.EIO
	}
	return f.File.ReadAt(b, off)
}

// sickFS has no page cache, so a worker reads every message that has left the log's buffer.
type sickFS struct {
	mmaplog.FS
	// beforeRead is called with the log positions [from, to) of each read, and may block it or make it fail.
	beforeRead atomic.Pointer[func(from, to uint64) error]
}

type sickFile struct {
	mmaplog.File
	fs   *sickFS
	base uint64
}

func (f *sickFS) OpenFile(name string, flag int, perm fs.FileMode) (mmaplog.File, error) {
	file, err := f.FS.OpenFile(name, flag, perm)
	if err != nil || !strings.HasSuffix(name, ".log") {
		return file, err
	}
	x := &sickFile{File: file, fs: f}
	for x.base < 100*sickSegmentBytes && !strings.HasSuffix(name, mmaplog.SegmentPath("", x.base)) {
		x.base += sickSegmentBytes
	}
	return x, nil
}

const sickSegmentBytes = 64 << 10

func (f *sickFS) set(beforeRead func(from, to uint64) error) { f.beforeRead.Store(&beforeRead) }
func (f *sickFS) heal()                                      { f.beforeRead.Store(nil) }

func (f *sickFile) ReadAt(b []byte, off int64) (int, error) {
	if before := f.fs.beforeRead.Load(); before != nil {
		if err := (*before)(f.base+uint64(off), f.base+uint64(off)+uint64(len(b))); err != nil {
			return 0, err
		}
	}
	return f.File.ReadAt(b, off)
}

func (f *sickFile) ReadNoWait([]byte, int64) (int, error) { return 0, mmaplog.ErrWouldBlock }

func newSickRig(t *testing.T, logger *slog.Logger) (*rig, *sickFS) {
	disk := &sickFS{FS: unsyncedFS{mmaplog.OS}}
	r := newRig(t, func(o *Options) { o.Internal.FS, o.SegmentBytes, o.Logger = disk, sickSegmentBytes, logger })
	t.Cleanup(disk.heal)
	return r, disk
}

// noReserve is a file system on which nothing can be held for a full disk.
type noReserve struct{ mmaplog.FS }

func (d noReserve) MkdirAll(dir string) error {
	if filepath.Base(dir) == "reserve" {
		return syscall.ENOSPC
	}
	return d.FS.MkdirAll(dir)
}

// fullUntilGiven is a file system that has room for a snapshot only when some of the reserve has been given back.
type fullUntilGiven struct {
	mmaplog.FS
	now atomic.Bool
}

func (d *fullUntilGiven) OpenFile(name string, flag int, perm fs.FileMode) (mmaplog.File, error) {
	if d.now.Load() && strings.HasSuffix(name, ".snap.tmp") {
		return nil, syscall.ENOSPC
	}
	return d.FS.OpenFile(name, flag, perm)
}

func (d *fullUntilGiven) Remove(name string) error {
	if filepath.Base(filepath.Dir(name)) == "reserve" {
		d.now.Store(false)
	}
	return d.FS.Remove(name)
}

// smallDisk is the machine's file system, with as much space as a test says.
type smallDisk struct {
	mmaplog.FS
	free, total atomic.Int64
}

func newSmallDisk(files mmaplog.FS, free, total int64) *smallDisk {
	d := &smallDisk{FS: files}
	d.free.Store(free)
	d.total.Store(total)
	return d
}

// onHalfFullDisk starts a broker with a watermark of 90 % on a disk of 1,000 segments, of which 500 are free.
func onHalfFullDisk(t *testing.T, files mmaplog.FS, segmentBytes int64) (*rig, *smallDisk) {
	disk := newSmallDisk(files, 500*segmentBytes, 1000*segmentBytes)
	return newRig(t, func(o *Options) { o.Internal.FS, o.Watermark, o.SegmentBytes = disk, 90, segmentBytes }), disk
}

// onFullDisk has a session hold so many messages, and sends to "other" until that is refused.
func onFullDisk(t *testing.T, held, size int) (r *rig, c *conn, s uint64, receipts [][]byte) {
	disk := &faultFS{FS: unsyncedFS{mmaplog.OS}}
	r = newRig(t, func(o *Options) { o.Internal.FS, o.SegmentBytes, o.Internal.Verify = disk, 256<<10, false })
	c, s = r.keyed(protocol.GroupRules{InvisibleMs: 3_600_000})
	for range held {
		c.sendBodies("jobs", strings.Repeat("x", size))
	}
	_, receipts = c.take(s, held)
	c.createTopic("other", 256)
	r.ahead()
	disk.full.Store(true)
	t.Cleanup(func() { disk.full.Store(false) })
	send := &protocol.SendRequest{Topic: "other", Queue: protocol.AnyQueue, Messages: slices.Repeat([][]byte{encoded(t, "x")}, 20)}
	c.sendUntilRefused(send)
	return r, c, s, receipts
}
