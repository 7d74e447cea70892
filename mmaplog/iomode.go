package mmaplog

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
)

// chooseIO sets the I/O mode, and logs it.
func (l *Log) chooseIO() error {
	mode, why := l.preferredIO()
	if mode == IOMapped && l.traits.StagedOnly {
		if l.o.IO == IOMapped {
			l.o.Logger.Warn("using staged I/O instead of mapped: "+
				"on this file system, writes through mmap can run out of space or hang",
				slog.String("dir", l.dir))
		}
		mode, why = IOStaged, "required on this file system"
	}
	if mode == IOMapped {
		if err := l.tryMapping(); NoMapping(err) {
			if l.o.IO == IOMapped {
				return fmt.Errorf("mmaplog: the file system of %s does not support mmap (%w): use --io staged", l.dir, err)
			}
			mode, why = IOStaged, "the file system does not support mmap"
		}
	}
	l.mode, l.recovery.IO, l.recovery.IOWhy = mode, mode, why
	if mode == IOMapped {
		l.o.Logger.Info("writing through memory-mapped files", slog.String("io", string(mode)), slog.String("why", why))
	} else {
		l.o.Logger.Info("writing with system calls, without memory-mapped files", slog.String("io", string(mode)), slog.String("why", why))
	}
	return nil
}

// savedIO is the content of the file ioName.
type savedIO struct {
	Mode IOMode `json:"mode"`
	// PreferMapped overrides Mode while the directory belongs to a single broker on a system that suits mappings. Releases
	// up to 0.7, whose mapped mode is slow, ignore it.
	PreferMapped bool `json:"preferMapped"`
}

// preferredIO returns the mode in the options, or else the saved one, or else the default. Only a new directory is mapped
// by default, so that an upgrade or a restore does not change how a broker behaves on a stalled disk.
func (l *Log) preferredIO() (mode IOMode, why string) {
	if l.o.IO != IOAuto {
		return l.o.IO, "forced"
	}
	path := filepath.Join(l.o.Dir, ioName)
	saved, err := l.readSavedIO(path)
	if err != nil && !isNotExist(err) {
		l.o.Logger.Warn("cannot read the saved I/O mode: using the default", slog.String("file", path), slog.Any("error", err))
	}
	isSaved := err == nil
	switch {
	case isSaved && !saved.PreferMapped:
		return saved.Mode, "saved in " + path
	case l.o.Replicated:
		return IOStaged, "the default for a node of a cluster"
	case !suitsMappings(l.o.FS, l.dir):
		return IOStaged, "mapped is the default only with ext4 or XFS, Linux 5.14 or later, 4 KiB pages and no limit on virtual memory"
	case isSaved:
		return IOMapped, "saved in " + path
	case !l.recovery.Fresh:
		return IOStaged, "the default for an existing directory without a saved mode"
	}
	if err := l.saveIO(path, savedIO{Mode: IOStaged, PreferMapped: true}); err != nil {
		return IOStaged, "cannot save the mode: " + err.Error()
	}
	return IOMapped, "the default for a new directory of a single broker on ext4 or XFS"
}

// tryMapping briefly maps a small file, to test whether the file system supports mappings. The caller ignores other
// errors, because later operations will report them.
func (l *Log) tryMapping() error {
	path := filepath.Join(l.dir, "map"+tmpSuffix) // after a crash, the next start removes it
	f, err := l.o.FS.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	defer l.o.FS.Remove(path)
	defer f.Close()
	if err := f.Allocate(0, pageBytes); err != nil {
		return err
	}
	m, err := f.Map()
	if err != nil {
		return err
	}
	return m.Unmap()
}

func (l *Log) readSavedIO(path string) (saved savedIO, err error) {
	f, err := l.o.FS.OpenFile(path, os.O_RDONLY, 0)
	if err != nil {
		return saved, err
	}
	defer f.Close()
	err = json.NewDecoder(io.NewSectionReader(f, 0, 4<<10)).Decode(&saved)
	if err == nil && saved.Mode != IOMapped && saved.Mode != IOStaged {
		err = fmt.Errorf("unknown mode %q", saved.Mode)
	}
	return saved, err
}

func (l *Log) saveIO(path string, saved savedIO) error {
	fs, tmp := l.o.FS, path+tmpSuffix
	f, err := fs.OpenFile(tmp, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	err = json.NewEncoder(io.NewOffsetWriter(f, 0)).Encode(saved)
	if err == nil {
		err = f.Sync()
	}
	err = errors.Join(err, f.Close())
	if err == nil {
		err = fs.Rename(tmp, path)
	}
	if err != nil {
		_ = fs.Remove(tmp) // nothing reads it
		return err
	}
	return fs.SyncDir(l.o.Dir)
}
