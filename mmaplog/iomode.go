package mmaplog

import (
	"encoding/json"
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

// preferredIO returns the mode in the options, or else the saved one, or else the default. The default is not saved, so
// it follows a directory that moves to another file system or joins a cluster.
func (l *Log) preferredIO() (mode IOMode, why string) {
	if l.o.IO != IOAuto {
		return l.o.IO, "forced"
	}
	path := filepath.Join(l.o.Dir, ioName)
	saved, err := l.readSavedIO(path)
	if err == nil {
		return saved, "saved in " + path
	}
	if !isNotExist(err) {
		l.o.Logger.Warn("cannot read the saved I/O mode: using the default", slog.String("file", path), slog.Any("error", err))
	}
	switch {
	case l.o.Replicated:
		return IOStaged, "the default for a node of a cluster"
	case l.traits.suitsMappings:
		return IOMapped, "the default for a single broker on ext4 or XFS"
	}
	return IOStaged, "the default for this file system and kernel"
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

// readSavedIO reads the mode that a release up to 0.7 chose at the directory's first start.
func (l *Log) readSavedIO(path string) (IOMode, error) {
	f, err := l.o.FS.OpenFile(path, os.O_RDONLY, 0)
	if err != nil {
		return "", err
	}
	defer f.Close()
	var saved struct {
		Mode IOMode `json:"mode"`
	}
	err = json.NewDecoder(io.NewSectionReader(f, 0, 4<<10)).Decode(&saved)
	if err == nil && saved.Mode != IOMapped && saved.Mode != IOStaged {
		err = fmt.Errorf("unknown mode %q", saved.Mode)
	}
	return saved.Mode, err
}
