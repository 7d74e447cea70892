package mmaplog

import (
	"errors"
	"io"
	"io/fs"
	"log/slog"
	"sync/atomic"
	"syscall"
	"time"
)

const (
	// descriptorWait is how long one operation waits for a free descriptor before it fails.
	descriptorWait  = 5 * time.Second
	descriptorFirst = 5 * time.Millisecond // the first pause; it doubles
	descriptorMost  = 250 * time.Millisecond
)

// tolerantFS keeps apart from the failures of a disk what is none.
type tolerantFS struct {
	FS
	logger *slog.Logger
	short  atomic.Bool // a want of descriptors was logged, and is not over
	noSync atomic.Bool // it was logged that directories cannot be synced
}

// Tolerant is fs with two errors taken for what they are; each is logged once:
//
//   - While no file can be opened for want of a descriptor, operations wait for some seconds, and then fail with what the system says. That passes
//     when somebody closes something.
//   - A file system that cannot sync directories makes names durable in its own time, and SyncDir succeeds there.
func Tolerant(fs FS, logger *slog.Logger) FS {
	if _, ok := fs.(*tolerantFS); ok {
		return fs
	}
	return &tolerantFS{FS: fs, logger: logger}
}

// noDescriptor tells that something was not done because no file could be opened. No flush has such an error, so
// whatever gave it can be repeated.
func noDescriptor(err error) bool {
	return errors.Is(err, syscall.EMFILE) || errors.Is(err, syscall.ENFILE)
}

// AwaitDescriptor calls do, which opens a file, again while it fails for want of a free descriptor, for some seconds
// at most.
func AwaitDescriptor(do func() error) error {
	err := do()
	pause := descriptorFirst
	for began := time.Now(); noDescriptor(err) && time.Since(began) < descriptorWait; err = do() {
		time.Sleep(pause)
		pause = min(2*pause, descriptorMost)
	}
	return err
}

// NoDirSync tells that SyncDir failed because the file system has no such operation, and not because something was
// lost.
func NoDirSync(err error) bool {
	return errors.Is(err, syscall.EINVAL) || errors.Is(err, syscall.ENOTSUP) || errors.Is(err, syscall.ENOSYS)
}

func (p *tolerantFS) wait(do func() error) error {
	err := do()
	if noDescriptor(err) {
		if !p.short.Swap(true) {
			p.logger.Warn("no file can be opened, because too many are open: waiting", slog.Any("error", err))
		}
		err = AwaitDescriptor(do)
	}
	if !noDescriptor(err) && p.short.Load() && p.short.Swap(false) {
		p.logger.Info("files can be opened again")
	}
	return err
}

func (p *tolerantFS) OpenFile(name string, flag int, perm fs.FileMode) (f File, err error) {
	err = p.wait(func() error { f, err = p.FS.OpenFile(name, flag, perm); return err })
	return f, err
}

func (p *tolerantFS) ReadDir(dir string) (names []string, err error) {
	err = p.wait(func() error { names, err = p.FS.ReadDir(dir); return err })
	return names, err
}

func (p *tolerantFS) SyncDir(dir string) error {
	err := p.wait(func() error { return p.FS.SyncDir(dir) })
	if !NoDirSync(err) {
		return err
	}
	if !p.noSync.Swap(true) {
		p.logger.Warn("this file system cannot sync directories: "+
			"a power loss can lose newly created files and their messages; "+
			"a crash of the process loses nothing", slog.String("dir", dir), slog.Any("error", err))
	}
	return nil
}

func (p *tolerantFS) Lock(name string) (lock io.Closer, err error) {
	err = p.wait(func() error { lock, err = p.FS.Lock(name); return err })
	return lock, err
}

// Traits are those of the file system behind it.
func (p *tolerantFS) Traits(dir string) Traits { return findTraits(p.FS, dir) }
