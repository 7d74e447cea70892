package mmaplog

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/leasemq/leasemq/internal/system/directio"
	"github.com/leasemq/leasemq/internal/system/filemap"
	"github.com/leasemq/leasemq/internal/system/fileowner"
	"github.com/leasemq/leasemq/internal/system/readfault"
)

// osFS is the operating system's file system.
type osFS struct{}

// OS is the operating system's file system. Tests wrap it to inject failures.
var OS FS = osFS{}

func (osFS) MkdirAll(dir string) error { return os.MkdirAll(dir, 0o700) }

func (osFS) ReadDir(dir string) ([]string, error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	names := make([]string, len(entries))
	for i, e := range entries {
		names[i] = e.Name()
	}
	return names, nil
}

func (osFS) OpenFile(name string, flag int, perm fs.FileMode) (File, error) {
	f, err := os.OpenFile(name, flag, perm)
	if err != nil {
		return nil, err
	}
	return &osFile{f: f}, nil
}

func (osFS) Rename(from, to string) error { return os.Rename(from, to) }
func (osFS) Remove(name string) error     { return os.Remove(name) }
func (osFS) SyncDir(dir string) error     { return SyncDir(dir) }

// Traits returns the traits of the file system that contains dir.
func (osFS) Traits(dir string) Traits { return traitsOf(dir) }

func (osFS) Space(dir string) (free, total int64, err error) {
	var s unix.Statfs_t
	if err := unix.Statfs(dir, &s); err != nil {
		return 0, 0, &fs.PathError{Op: "statfs", Path: dir, Err: err}
	}
	free, total = spaceOf(&s)
	return free, total, nil
}

func spaceOf(s *unix.Statfs_t) (free, total int64) {
	unit := fragmentBytes(s)
	return int64(s.Bavail) * unit, int64(s.Blocks) * unit
}

// LockedError means that another process has locked the data directory.
type LockedError struct {
	Dir string
	PID int // 0 if the lock file contains no pid
}

func (e *LockedError) Error() string {
	pid := "pid unknown"
	if e.PID != 0 {
		pid = "pid " + strconv.Itoa(e.PID)
	}
	return fmt.Sprintf("data directory %s is in use by another leasemq broker (%s)", e.Dir, pid)
}

// Lock locks the file with flock, which the kernel releases however the process ends. The pid in the file is used only
// for the error message.
func (osFS) Lock(name string) (io.Closer, error) {
	f, err := os.OpenFile(name, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	if err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		held, _ := io.ReadAll(io.LimitReader(f, 32))
		f.Close()
		if errors.Is(err, unix.EWOULDBLOCK) {
			pid, _ := strconv.Atoi(strings.TrimSpace(string(held)))
			return nil, &LockedError{PID: pid}
		}
		return nil, &fs.PathError{Op: "flock", Path: name, Err: err}
	}
	pid := strconv.Itoa(os.Getpid()) + "\n"
	err = f.Truncate(0)
	if err == nil {
		_, err = f.WriteAt([]byte(pid), 0)
	}
	if err != nil && !IsShortage(err) { // a full disk must not keep the broker from starting
		f.Close()
		return nil, err
	}
	return fileLock{f}, nil
}

// inheritingFS is OS for a repair. The files that root creates in it go to the owner of their directory. A
// repair must also work where root cannot change owners, so that failure is ignored.
type inheritingFS struct{ osFS }

func (o inheritingFS) OpenFile(name string, flag int, perm fs.FileMode) (File, error) {
	f, err := o.osFS.OpenFile(name, flag, perm)
	if err == nil && flag&os.O_CREATE != 0 {
		_ = fileowner.Inherit(name)
	}
	return f, err
}

func (o inheritingFS) Lock(name string) (io.Closer, error) {
	lock, err := o.osFS.Lock(name)
	if err == nil {
		_ = fileowner.Inherit(name)
	}
	return lock, err
}

// fileLock is a file with an flock.
type fileLock struct{ f *os.File }

// Close unlocks explicitly, because a child process shares the lock between its fork and its exec.
func (l fileLock) Close() error {
	_ = unix.Flock(int(l.f.Fd()), unix.LOCK_UN) // closing unlocks too
	return l.f.Close()
}

// osFile is a File of osFS. It holds the *os.File rather than the raw descriptor. Otherwise the finalizer of the
// *os.File would close the descriptor, and its number could be reused, for example for a socket.
type osFile struct{ f *os.File }

var _ File = (*osFile)(nil)

// ReadAt fails only if the range itself is unreadable. The page cache reads in units of up to megabytes, and fails all
// reads of a unit that has one bad sector.
func (o *osFile) ReadAt(b []byte, off int64) (int, error) {
	n, err := o.f.ReadAt(b, off)
	if readfault.IsMedium(err) && directio.Reread(o.f, b[n:], off+int64(n)) {
		return len(b), nil
	}
	return n, err
}

func (o *osFile) WriteAt(b []byte, off int64) (int, error)    { return o.f.WriteAt(b, off) }
func (o *osFile) ReadNoWait(b []byte, off int64) (int, error) { return readNoWait(o.f, b, off) }
func (o *osFile) Evict(off, n int64)                          { evict(o.f, off, n) }
func (o *osFile) Close() error                                { return o.f.Close() }
func (o *osFile) Sync() error                                 { return o.f.Sync() }
func (o *osFile) Datasync() error                             { return o.wrap("fdatasync", datasync(o.f)) }
func (o *osFile) Allocate(off, n int64) error                 { return o.wrap("allocate", allocate(o.f, off, n)) }
func (o *osFile) ZeroRange(off, n int64) error {
	return o.wrap("zero", zeroRange(o.f, off, n))
}

func (o *osFile) Size() (int64, error) {
	info, err := o.f.Stat()
	if err != nil {
		return 0, err
	}
	return info.Size(), nil
}

func (o *osFile) Map() (Mapping, error) {
	m, err := filemap.Map(o.f)
	if err != nil {
		return nil, o.wrap("map", err)
	}
	return m, nil
}

func (o *osFile) wrap(op string, err error) error {
	if err == nil {
		return nil
	}
	return &fs.PathError{Op: op, Path: o.f.Name(), Err: err}
}
