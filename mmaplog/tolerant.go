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
	descriptorWait       = 5 * time.Second
	firstDescriptorPause = 5 * time.Millisecond // the first pause; it doubles
	maxDescriptorPause   = 250 * time.Millisecond
)

// tolerantFS is the FS that Tolerant returns.
type tolerantFS struct {
	FS
	logger *slog.Logger
	short  atomic.Bool // a shortage of descriptors has been logged and has not ended
	noSync atomic.Bool // the lack of directory syncs has been logged
}

// Tolerant wraps fs to handle two errors that do not indicate a failing disk. It logs each of them once.
//
//   - If no descriptor is free, an operation retries for a few seconds, in case another file is closed. It then returns
//     the system's error.
//   - If the file system cannot sync directories, SyncDir succeeds. Such a file system makes names durable on its own
//     schedule.
func Tolerant(fs FS, logger *slog.Logger) FS {
	if _, ok := fs.(*tolerantFS); ok {
		return fs
	}
	return &tolerantFS{FS: fs, logger: logger}
}

// noDescriptor reports whether err means that no file descriptor was free. A flush never fails in this way, so the
// operation is safe to repeat.
func noDescriptor(err error) bool {
	return errors.Is(err, syscall.EMFILE) || errors.Is(err, syscall.ENFILE)
}

// AwaitDescriptor calls do, which opens a file. It retries for up to five seconds while no descriptor is free.
func AwaitDescriptor(do func() error) error {
	err := do()
	pause := firstDescriptorPause
	for began := time.Now(); noDescriptor(err) && time.Since(began) < descriptorWait; err = do() {
		time.Sleep(pause)
		pause = min(2*pause, maxDescriptorPause)
	}
	return err
}

// NoDirSync reports whether an error of SyncDir means that the file system cannot sync directories. Such an error does
// not mean that data was lost.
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

// syncsDirectories reports whether every SyncDir of fs that succeeded has made its directory durable.
func syncsDirectories(fs FS) bool {
	p, ok := fs.(*tolerantFS)
	return !ok || !p.noSync.Load()
}

func (p *tolerantFS) Lock(name string) (lock io.Closer, err error) {
	err = p.wait(func() error { lock, err = p.FS.Lock(name); return err })
	return lock, err
}

// Traits returns the traits of the wrapped file system.
func (p *tolerantFS) Traits(dir string) Traits { return findTraits(p.FS, dir) }

func (p *tolerantFS) suitsMappings(dir string) bool { return suitsMappings(p.FS, dir) }
